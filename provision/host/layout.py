"""Naming conventions for the paths, programs, users and systemd unit on a host."""

from __future__ import annotations

from provision.agent.shared_names import ON_DISK
from provision.connect.placement import MARK
from provision.host.redis_users import USERS
from provision.inventory.schema import Host, Inventory

#: The program that starts and stops extra workers on hosts that allow scaling.
SCALER = "scaler"


def program_names(inventory: Inventory, host: Host) -> list[str]:
    """Return the supervisorctl names of the programs that should always be running on a host."""
    own = [program.name for program in inventory.programs_of(host)]
    if not inventory.cluster.counting:
        return own
    names = ["redis"] if host in inventory.redis_hosts else []
    names += ["sentinel"] if inventory.redis.replication == "wait" else []
    names += ["driver"] if host in inventory.origins else []
    names += ["commands"]
    names += ["repair"] if host in inventory.repairing else []
    names += [SCALER] if scales(inventory, host) else []
    names += [f"workers:worker-{number}" for number in range(inventory.workers.per_host)]
    return names + own


def scales(inventory: Inventory, host: Host) -> bool:
    """Return True if the host's driver can request extra workers."""
    workers = inventory.workers
    return host in inventory.origins and workers.max_per_host > workers.per_host


def cuts_folder(folder: str) -> str:
    """Return the directory used to simulate network partitions without a firewall."""
    return f"{folder}/run/cuts"


def program_folder(folder: str, name: str) -> str:
    """Return a user program's writable working directory."""
    return f"{folder}/programs/{name}"


def start_files(folder: str, name: str) -> tuple[str, str]:
    """Return the paths of a program's start script and file archive."""
    return f"{folder}/etc/{name}.sh", f"{folder}/etc/{name}.tar"


def check_script(folder: str, name: str) -> str:
    """Return the path of the script that runs a program's `ready = "run:..."` check."""
    return f"{folder}/etc/{name}.ready.sh"


def state_folder(folder: str, name: str) -> str:
    """Return a program's state directory.

    It records which files were installed and whether the program's `init` command has run.
    """
    return f"{program_folder(folder, name)}.state"


def packages_link(folder: str, name: str) -> str:
    """Return the path of the symlink to a program's virtual environment."""
    return f"{folder}/etc/{name}.env"


def managed_paths(inventory: Inventory, host: Host) -> list[str]:
    """Return all paths whose content, owner or mode is managed by provisioning."""
    folder, cluster = inventory.folder(host), inventory.cluster_folder(host)
    etc = (
        *("redis.conf", "users.acl", "wc.json", "programs.conf", "supervisord.conf", ROSTER),
        *("servers.json", "sentinel.conf", "sentinel.acl"),
    )
    inside = (
        *("etc", "etc/secrets", "log", "run", "redis", "sentinel", "jobs", "crash", "env"),
        "programs",
        *(f"disk/{name}" for name in ON_DISK),
    )
    programs = [program.name for program in inventory.programs_of(host)]
    return [
        host.data,
        cluster,
        f"{cluster}/{MARK}",
        f"{cluster}/env",
        folder,
        f"{folder}/{MARK}",
        *(f"{folder}/{name}" for name in inside),
        *(f"{folder}/etc/{name}" for name in etc),
        *(secret_path(folder, user) for user in (*USERS, CREDENTIALS)),
        *tls_paths(folder),
        *(path for name in programs for path in start_files(folder, name)),
        *(
            path(folder, name)
            for name in programs
            for path in (program_folder, state_folder, check_script, packages_link)
        ),
        unit_path(inventory.cluster.name),
    ]


#: The file in etc/ that lists the cluster's hosts. Hosts that were removed from the inventory stay
#: listed until they are destroyed.
ROSTER = "hosts.json"


#: The file in etc/secrets/ that holds object store credentials.
CREDENTIALS = "credentials"


def secret_path(folder: str, user: str) -> str:
    """Return the path of a secret. A password file is named after its Redis user."""
    return f"{folder}/etc/secrets/{user}"


#: The private keys in etc/secrets/. The client and server keys differ only in their owner.
CA_KEY, CLIENT_KEY, SERVER_KEY = "ca.key", "client.key", "server.key"


def tls_folder(folder: str) -> str:
    return f"{folder}/etc/tls"


def tls_files(folder: str, key: str = CLIENT_KEY) -> dict[str, str]:
    """Return the paths that a program needs for TLS, in the format of the JSON config files."""
    return {
        "ca": f"{tls_folder(folder)}/ca.crt",
        "certificate": f"{tls_folder(folder)}/host.crt",
        "key": secret_path(folder, key),
    }


def tls_paths(folder: str) -> list[str]:
    """Return all paths that exist only while TLS is on."""
    keys = (secret_path(folder, name) for name in (SERVER_KEY, CA_KEY))
    return [tls_folder(folder), *tls_files(folder).values(), *keys]


def user_comment(cluster: str) -> str:
    """Return the passwd comment that marks a system user as belonging to the cluster."""
    return f"faultline cluster {cluster}"


def unit_name(cluster: str) -> str:
    return f"faultline-{cluster}.service"


def unit_path(cluster: str) -> str:
    return f"/etc/systemd/system/{unit_name(cluster)}"
