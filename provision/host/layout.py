"""Names on a host: paths, programs, the users' comment, the systemd unit."""

from __future__ import annotations

from provision.agent.layout import ON_DISK
from provision.connect.placement import MARK
from provision.host.redis_users import USERS
from provision.inventory.model import Host, Inventory

#: The program that starts and stops extra workers, on the hosts that may have them.
SCALER = "scaler"


def program_names(inventory: Inventory, host: Host) -> list[str]:
    """Return the programs that always run on a host, as supervisorctl spells them."""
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
    """Return True if the host may have extra workers, which its driver requests."""
    workers = inventory.workers
    return host in inventory.origins and workers.max_per_host > workers.per_host


#: Version of the files that provision writes for hosts' programs, and of the commands that
#: controllers run there. wc/core/versions.py has the hosts' copy.
FORMAT = 1


def cuts_folder(folder: str) -> str:
    """Return the folder that lists the cuts of a host without a firewall."""
    return f"{folder}/run/cuts"


def program_folder(folder: str, name: str) -> str:
    """Return the folder in which one of the user's own programs starts and may write."""
    return f"{folder}/programs/{name}"


def start_files(folder: str, name: str) -> tuple[str, str]:
    """Return the paths of a program's start script, and of the archive with its files."""
    return f"{folder}/etc/{name}.sh", f"{folder}/etc/{name}.tar"


def check_script(folder: str, name: str) -> str:
    """Return the path of the script of a program's `ready = "run:..."`."""
    return f"{folder}/etc/{name}.ready.sh"


def state_folder(folder: str, name: str) -> str:
    """Return the folder that records which files a program got, and whether `init` is done."""
    return f"{program_folder(folder, name)}.state"


def packages_link(folder: str, name: str) -> str:
    """Return the link to the Python environment with a program's `pip` packages."""
    return f"{folder}/etc/{name}.env"


def managed_paths(inventory: Inventory, host: Host) -> list[str]:
    """Return all paths whose content, owner or mode provision controls."""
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
        *(path for name in programs for path in start_files(folder, name)),
        *(
            path(folder, name)
            for name in programs
            for path in (program_folder, state_folder, check_script, packages_link)
        ),
        unit_path(inventory.cluster.name),
    ]


#: A file below etc/ that lists the cluster's hosts, with those of earlier inventories until they
#: are destroyed.
ROSTER = "hosts.json"


#: A file below etc/secrets/ with the credentials of object stores.
CREDENTIALS = "credentials"


def secret_path(folder: str, user: str) -> str:
    """Return the path of a Redis user's password file below a host's data folder."""
    return f"{folder}/etc/secrets/{user}"


def user_comment(cluster: str) -> str:
    """Return the comment in the user database that marks a system user as the cluster's."""
    return f"faultline cluster {cluster}"


def unit_name(cluster: str) -> str:
    return f"faultline-{cluster}.service"


def unit_path(cluster: str) -> str:
    return f"/etc/systemd/system/{unit_name(cluster)}"
