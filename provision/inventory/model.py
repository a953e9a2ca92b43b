"""Load and validate `inventory.toml` before any command runs.

All errors are reported together, so the user can fix them in one pass. The resulting Inventory is
immutable.

The cluster's name appears in the names of its directories, users and namespaces. faultline only
removes resources that carry this name.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from provision.inventory.checks import check_across, resolve
from provision.inventory.credentials import read_credentials
from provision.inventory.fields import nearest, read_table
from provision.inventory.programs import UserProgram, read_programs
from provision.inventory.schema import DEFAULT_DATA, LOCAL, NETNS_HOST, SSH_HOST, SSH_ONLY, TABLES
from provision.own_namespaces import is_only_user
from provision.reporting.exit_codes import UsageError
from provision.user_files.text_file import parse_toml, read_text


class InventoryError(UsageError):
    """The inventory is invalid. `problems` contains one message per error."""

    kind = "inventory"

    def __init__(self, problems: list[str]) -> None:
        self.problems = problems
        super().__init__("\n".join(problems))


#: The number of local hosts to create if the inventory does not list any.
DEFAULT_HOSTS = 3
#: Replication modes that require a specific durability setting.
DURABILITY = {"wait": "aof", "raft": "log"}


@dataclass(frozen=True)
class ClusterSettings:
    """The [cluster] table. `disk` is a size in bytes, or 0 for no disk image.

    provision/connect/placement.py resolves `connection = "auto"` and fills in these fields:

    - `one_user`: whether all processes must run as the current user.
    - `fallback`: the reason why namespaces are unavailable.
    - `written`: the original host addresses, if they were remapped to loopback addresses.
    """

    name: str
    connection: str
    subnet: ipaddress.IPv4Network
    known_hosts: Path
    counting: bool
    ready_seconds: int
    python: str = ""
    one_user: bool = False
    fallback: str = ""
    written: tuple[str, ...] = ()
    disk: int = 0


@dataclass(frozen=True)
class RedisSettings:
    """The [redis] table.

    `compact_after` is in seconds, and `max_memory` is in bytes per server. `checkpoint_seconds` and
    `max_memory` can also be "auto".
    """

    port: int
    replication: str
    server: str
    raft_server: str
    raft_module: str
    sentinel_port: int
    durability: str
    checkpoint_seconds: int | str
    aof_fsync: str
    max_memory: int | str
    compact_after: int
    compact_bytes: int
    tls: bool = False


@dataclass(frozen=True)
class RepairSettings:
    """The [repair] table, which configures background repair. An interval of 0 disables it."""

    interval_seconds: int
    bytes_per_second: int


@dataclass(frozen=True)
class WorkerSettings:
    """The [workers] table.

    Each host normally runs `per_host` workers. A streaming job can scale up to `max_per_host`.
    """

    per_host: int
    max_per_host: int
    lease_seconds: int
    max_deliveries: int
    write_quorum: int
    user: str


@dataclass(frozen=True)
class JobSettings:
    """Default job settings.

    `split_size` is a number of bytes or "auto". `adopt_after` is in seconds.
    """

    tokenizer: str
    encoding_errors: str
    split_size: int | str
    top: int
    shared_files: bool
    adopt_after: int
    credentials: str
    input: str = ""  # unresolved, relative to the inventory's directory


@dataclass(frozen=True)
class RunSettings:
    """Where to store recorded runs and how many to keep. If `keep` is 0, all runs are kept."""

    folder: Path
    keep: int


@dataclass(frozen=True)
class Host:
    """A host in the inventory. Cluster traffic uses `address`, and SSH uses `ssh_address`.

    If `user`, `port`, `identity_file` or `proxy_command` is empty, the value from ssh_config is
    used.
    """

    name: str
    address: str
    user: str = ""
    port: int = 0
    identity_file: str = ""
    proxy_command: str = ""
    ssh_address: str = ""
    data: str = DEFAULT_DATA


@dataclass(frozen=True)
class Inventory:
    path: Path
    cluster: ClusterSettings
    redis: RedisSettings
    repair: RepairSettings
    workers: WorkerSettings
    job: JobSettings
    runs: RunSettings
    hosts: tuple[Host, ...]
    programs: tuple[UserProgram, ...] = ()

    def programs_of(self, host: Host) -> list[UserProgram]:
        """Return the user programs that run on a host."""
        return [program for program in self.programs if host.name in program.hosts]

    @property
    def redis_hosts(self) -> tuple[Host, ...]:
        """The hosts that run a Redis server.

        Normally every host runs one. With `replication = "single"`, only the first host does. The
        result is empty if word counting is disabled.
        """
        if not self.cluster.counting:
            return ()
        return self.hosts[:1] if self.redis.replication == "single" else self.hosts

    @property
    def replicas(self) -> tuple[Host, ...]:
        """The hosts after which the cluster's replicas are named.

        In `crdt` mode, every host has its own replica. The other modes have a single replica, which
        may span several servers and is named after the first host.
        """
        return self.redis_hosts if self.redis.replication == "crdt" else self.redis_hosts[:1]

    @property
    def origins(self) -> tuple[Host, ...]:
        """The hosts that run a driver. There is one driver per replica."""
        return self.replicas

    @property
    def repairing(self) -> tuple[Host, ...]:
        """The hosts that run background repair. Empty if there is only one replica."""
        on = self.repair.interval_seconds > 0 and len(self.replicas) > 1
        return self.replicas if on else ()

    def host(self, name: str) -> Host:
        """Look up a host by name. Raises KeyError with a suggestion if it is not found."""
        for host in self.hosts:
            if host.name == name:
                return host
        names = [host.name for host in self.hosts]
        raise KeyError(f'There is no host "{name}" in {self.path}. {nearest(name, names)}')

    def credentials(self) -> bytes:
        """Return the `[job] credentials` file as NAME=VALUE lines, or b"" if there is no file."""
        return read_credentials(self.job.credentials).encode() if self.job.credentials else b""

    def cluster_folder(self, host: Host) -> str:
        return f"{host.data}/{self.cluster.name}"

    def folder(self, host: Host) -> str:
        """Return the host's data directory.

        It contains etc/, log/, run/, redis/, jobs/, crash/ and env.
        """
        return f"{self.cluster_folder(host)}/{host.name}"

    def namespace(self, host: Host) -> str:
        return f"fl-{self.cluster.name}-{host.name}"

    @property
    def switch_namespace(self) -> str:
        return f"fl-{self.cluster.name}-switch"

    @property
    def worker_user(self) -> str:
        return self.workers.user or self._user(f"fl-{self.cluster.name}")

    @property
    def redis_user(self) -> str:
        return self._user(f"fl-{self.cluster.name}-redis")

    def _user(self, name: str) -> str:
        """Return `name`, or "root" if this cluster cannot create system users."""
        in_own_namespaces = self.cluster.connection == "netns" and is_only_user()
        return "root" if self.cluster.one_user or in_own_namespaces else name


def load(path: str | Path) -> Inventory:
    """Load and validate an inventory. Raises InventoryError listing every problem found."""
    path = Path(path)
    try:
        document = parse_toml(read_text(path), str(path))
    except FileNotFoundError:
        raise InventoryError(
            [f"{path} does not exist. Choose an inventory with --inventory or FAULTLINE_INVENTORY."]
        ) from None
    except OSError as error:
        raise InventoryError([f"Cannot read {path}: {error.strerror}"]) from None
    except UsageError as error:
        raise InventoryError([str(error)]) from None
    problems: list[str] = []
    tables = _read_tables(document, problems)
    hosts = _read_hosts(document, tables["cluster"], problems)
    counting = tables["cluster"].get("counting", True)
    programs = read_programs(document.get("programs", []), hosts, problems, counting=counting)
    if not (counting or document.get("programs")):
        problems.append(
            "[cluster] counting = false leaves nothing to run. Add a [[programs]] table."
        )
    check_across(tables, hosts, path.parent, problems)
    if problems:
        raise InventoryError([f"{path}: {problem}" for problem in problems])
    return _build(path, tables, hosts, programs)


def _read_tables(document: dict[str, Any], problems: list[str]) -> dict[str, dict[str, Any]]:
    names = [*TABLES, "hosts", "programs"]
    problems.extend(
        f"Unknown table [{key}]. {nearest(key, names)}" for key in document if key not in names
    )
    return {
        name: read_table(f"[{name}]", document.get(name, {}), table, problems)
        for name, table in TABLES.items()
    }


def _read_hosts(
    document: dict[str, Any], cluster: dict[str, Any], problems: list[str]
) -> list[dict[str, Any]]:
    connection, hosts = cluster.get("connection"), document.get("hosts")
    if (wanted := cluster.pop("hosts", None)) and (
        reason := _host_count_error(wanted, cluster, hosts)
    ):
        problems.append(f"[cluster] hosts = {wanted}: {reason}")
        if hosts is None:
            return []
    if hosts is None and connection in LOCAL and "subnet" in cluster:
        numbers = range(1, (wanted or DEFAULT_HOSTS) + 1)
        subnet = cluster["subnet"]
        hosts = [{"name": f"h{number}", "address": str(subnet[number])} for number in numbers]
    if not isinstance(hosts, list) or not hosts:
        problems.append("No hosts are defined. Add at least one [[hosts]] table.")
        return []
    values = []
    for number, table in enumerate(hosts, start=1):
        label = table.get("name", number) if isinstance(table, dict) else number
        where = f"[[hosts]] {label}:"
        if connection in LOCAL and isinstance(table, dict):
            for key in sorted(SSH_ONLY.keys() & table.keys()):
                problems.append(f'{where} {key} can only be used with connection = "ssh".')
            table = {key: value for key, value in table.items() if key not in SSH_ONLY}  # noqa: PLW2901
        fields = NETNS_HOST if connection in LOCAL else SSH_HOST
        values.append(read_table(where, table, fields, problems))
    return values


def _host_count_error(wanted: int, cluster: dict[str, Any], listed: object) -> str:
    """Validate the `[cluster] hosts` count. Return an error message, or "" if it is valid."""
    if cluster.get("connection") == "ssh":
        return "Each SSH host needs its own [[hosts]] table. Remove this setting."
    if listed is not None:
        return "A host count cannot be combined with [[hosts]] tables. Remove one or the other."
    # The network, broadcast and switch addresses are reserved.
    if (subnet := cluster.get("subnet")) and wanted > (room := subnet.num_addresses - 3):
        return f"The subnet {subnet} only has room for {room} hosts. Choose a larger subnet."
    return ""


def _build(
    path: Path,
    tables: dict[str, dict[str, Any]],
    hosts: list[dict[str, Any]],
    programs: tuple[UserProgram, ...],
) -> Inventory:
    cluster, job, base = tables["cluster"], tables["job"], path.parent
    redis, workers = tables["redis"], tables["workers"]
    redis["durability"] = redis["durability"] or DURABILITY.get(redis["replication"], "checkpoint")
    majority = len(hosts) // 2 + 1 if redis["replication"] == "wait" else 1
    workers["write_quorum"] = workers["write_quorum"] or majority
    workers["max_per_host"] = workers["max_per_host"] or workers["per_host"]
    cluster["known_hosts"] = resolve(cluster["known_hosts"], base)
    if job["shared_files"] is None:
        job["shared_files"] = cluster["connection"] in LOCAL
    if job["credentials"]:
        job["credentials"] = str(resolve(job["credentials"], base))
    for host in hosts:
        host["ssh_address"] = host.get("ssh_address") or host["address"]
        if host.get("identity_file"):
            host["identity_file"] = str(resolve(host["identity_file"], base))
    return Inventory(
        path=path,
        cluster=ClusterSettings(**cluster),
        redis=RedisSettings(**redis),
        repair=RepairSettings(**tables["repair"]),
        workers=WorkerSettings(**workers),
        job=JobSettings(**job),
        # Unlike other paths, this one is relative to the current directory.
        runs=RunSettings(resolve(tables["runs"]["folder"], Path()), tables["runs"]["keep"]),
        hosts=tuple(Host(**host) for host in hosts),
        programs=programs,
    )
