"""Naming conventions for the paths, programs, users and systemd unit on a host."""

from __future__ import annotations

from faultline_migrations import FORMAT_FILE
from provision.agent.protocol import ON_DISK
from provision.connect.placement import MARK
from provision.connect.rosters import ROSTER
from provision.host.redis_users import USERS
from provision.inventory.schema import Host, Inventory
from provision.software import raft

#: The program that starts and stops extra workers on hosts that allow scaling.
SCALER = "scaler"

#: The archive in etc/ that holds a student's solution.
SOLUTION = "solution.files"
#: The file in etc/secrets/ that holds object store credentials.
CREDENTIALS = "credentials"
#: The private keys in etc/secrets/. The client and server keys differ only in their owner.
CA_KEY = "ca.key"
CLIENT_KEY = "client.key"
SERVER_KEY = "server.key"

#: The directories and links that provisioning manages in a host's directory.
MANAGED_FOLDERS = (
    "etc",
    "etc/secrets",
    "log",
    "run",
    "redis",
    "sentinel",
    "jobs",
    "crash",
    "commands",
    "env",
    "programs",
    *(f"disk/{name}" for name in ON_DISK),
)
#: The names in a host's directory that the user's steps must leave alone.
RESERVED_NAMES = (*MANAGED_FOLDERS, ".", "disk", "disk.img", "solution", MARK, FORMAT_FILE)
#: The files that provisioning manages in etc/, apart from those of the user's programs.
MANAGED_FILES = (
    "redis.conf",
    "users.acl",
    "wc.json",
    "programs.conf",
    "supervisord.conf",
    ROSTER,
    "servers.json",
    "sentinel.conf",
    "sentinel.acl",
    SOLUTION,
    raft.SERVER,
    raft.MODULE,
)


def program_names(inventory: Inventory, host: Host) -> list[str]:
    """Return the supervisorctl names of the programs that should always be running on a host."""
    user_programs = [program.name for program in inventory.programs_of(host)]
    return word_count_programs(inventory, host) + user_programs


def word_count_programs(inventory: Inventory, host: Host) -> list[str]:
    """Return the supervisorctl names of the word count's programs on a host."""
    if not inventory.cluster.counting:
        return []

    is_needed = {
        "redis": host in inventory.redis_hosts,
        "sentinel": inventory.redis.replication == "wait",
        "driver": host in inventory.origins,
        "commands": True,
        "repair": host in inventory.repairing or host in inventory.saving,
        SCALER: scales(inventory, host),
    }
    daemons = [name for name in is_needed if is_needed[name]]

    worker_count = inventory.workers_of(host).per_host
    workers = [f"workers:worker-{number}" for number in range(worker_count)]
    return daemons + workers


def readiness_checks(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the readiness checks for a host's user programs, in `AwaitReady` format.

    That format includes the host's address, so "tcp:8080" becomes "tcp:198.18.0.1:8080".
    """
    checks = {}
    for program in inventory.programs_of(host):
        kind, _, target = program.on(host.name).ready.partition(":")
        if kind in ("tcp", "http"):
            checks[program.name] = f"{kind}:{host.address}:{target}"
        else:
            # The remaining kinds need no target. "" means that the program has no check, and
            # "run" uses a script that is already on the host.
            checks[program.name] = kind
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
        #: Where its files are written before they move to the working directory.
        self.inbox = f"{self.work}.inbox"
        #: The script that starts the program.
        self.start = f"{folder}/etc/{name}.sh"
        #: The script that sets its environment variables, which may be secret.
        self.variables = f"{folder}/etc/{name}.variables.sh"
        #: The originals of the program's files, and its `init` command.
        self.shipment = f"{folder}/etc/{name}.shipment"
        #: The script that runs the program's `ready = "run:..."` check.
        self.check = f"{folder}/etc/{name}.ready.sh"
        #: The script that runs its arguments in the program's directory and environment.
        self.runner = f"{folder}/etc/{name}.exec.sh"
        #: The symlink to the program's virtual environment.
        self.packages = f"{folder}/etc/{name}.env"

    @property
    def all(self) -> list[str]:
        return list(vars(self).values())


def managed_paths(inventory: Inventory, host: Host) -> list[str]:
    """Return all paths whose content, owner or mode is managed by provisioning."""
    cluster_folder = inventory.cluster_folder(host)
    folder = inventory.folder(host)

    paths = [host.data, f"{host.data}/{MARK}"]
    paths += [cluster_folder, f"{cluster_folder}/{MARK}", f"{cluster_folder}/env"]
    paths += [folder, f"{folder}/{MARK}", format_path(folder)]
    paths += [f"{folder}/{name}" for name in MANAGED_FOLDERS]
    paths += [f"{folder}/etc/{name}" for name in MANAGED_FILES]
    paths += [secret_path(folder, name) for name in (*USERS, CREDENTIALS)]
    paths += tls_paths(folder)

    for program in inventory.programs_of(host):
        paths += ProgramPaths(folder, program.name).all

    paths += [unit_path(inventory.cluster.name), unit_link(inventory.cluster.name)]
    return paths


def format_path(folder: str) -> str:
    """Return the path of the file that says which format a host's data is in."""
    return f"{folder}/{FORMAT_FILE}"


def secret_path(folder: str, user: str) -> str:
    """Return the path of a secret. A password file is named after its Redis user."""
    return f"{folder}/etc/secrets/{user}"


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
