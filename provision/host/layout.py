"""Naming conventions for the paths, programs, users and systemd unit on a host."""

from __future__ import annotations

from provision.agent.protocol import ON_DISK
from provision.connect.placement import MARK
from provision.connect.rosters import ROSTER
from provision.host.redis_users import USERS
from provision.inventory.schema import Host, Inventory
from provision.software import raft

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
    names += ["repair"] if host in (*inventory.repairing, *inventory.saving) else []
    names += [SCALER] if scales(inventory, host) else []
    workers = inventory.workers_of(host).per_host
    names += [f"workers:worker-{number}" for number in range(workers)]
    return names + own


def readiness_checks(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the readiness checks for a host's user programs, in `AwaitReady` format."""
    checks = {}
    for program in inventory.programs_of(host):
        kind, _, where = program.on(host.name).ready.partition(":")
        checks[program.name] = kind if kind in ("", "run") else f"{kind}:{host.address}:{where}"
    return checks


def scales(inventory: Inventory, host: Host) -> bool:
    """Return True if the host's driver can request extra workers."""
    workers = inventory.workers_of(host)
    return host in inventory.origins and workers.max_per_host > workers.per_host


def cuts_folder(folder: str) -> str:
    """Return the directory used to simulate network partitions without a firewall."""
    return f"{folder}/run/cuts"


class ProgramPaths:
    """The paths of a user program's files, on the host whose data directory is `folder`."""

    def __init__(self, folder: str, name: str) -> None:
        #: The program's writable working directory.
        self.work = f"{folder}/programs/{name}"
        #: Records which files were installed and whether the program's `init` command has run.
        self.state = f"{self.work}.state"
        #: The start script and the file archive.
        self.start, self.archive = f"{folder}/etc/{name}.sh", f"{folder}/etc/{name}.tar"
        #: The script that runs the program's `ready = "run:..."` check.
        self.check = f"{folder}/etc/{name}.ready.sh"
        #: The symlink to the program's virtual environment.
        self.packages = f"{folder}/etc/{name}.env"


def managed_paths(inventory: Inventory, host: Host) -> list[str]:
    """Return all paths whose content, owner or mode is managed by provisioning."""
    folder, cluster = inventory.folder(host), inventory.cluster_folder(host)
    etc = (
        *("redis.conf", "users.acl", "wc.json", "programs.conf", "supervisord.conf", ROSTER),
        *("servers.json", "sentinel.conf", "sentinel.acl", SOLUTION, raft.SERVER, raft.MODULE),
    )
    inside = (
        *("etc", "etc/secrets", "log", "run", "redis", "sentinel", "jobs", "crash", "env"),
        "programs",
        *(f"disk/{name}" for name in ON_DISK),
    )
    programs = [ProgramPaths(folder, program.name) for program in inventory.programs_of(host)]
    return [
        host.data,
        f"{host.data}/{MARK}",
        cluster,
        f"{cluster}/{MARK}",
        f"{cluster}/env",
        folder,
        f"{folder}/{MARK}",
        *(f"{folder}/{name}" for name in inside),
        *(f"{folder}/etc/{name}" for name in etc),
        *(secret_path(folder, user) for user in (*USERS, CREDENTIALS)),
        *tls_paths(folder),
        *(path for paths in programs for path in vars(paths).values()),
        unit_path(inventory.cluster.name),
        unit_link(inventory.cluster.name),
    ]


#: The archive in etc/ that holds a student's solution.
SOLUTION = "solution.files"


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


def unit_link(cluster: str) -> str:
    """Return the link that `systemctl enable` creates, which starts the unit at boot."""
    return f"/etc/systemd/system/multi-user.target.wants/{unit_name(cluster)}"
