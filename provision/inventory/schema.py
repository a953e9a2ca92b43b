"""The inventory: its tables and keys, and the names and roles that follow from them.

Each key is declared once, as `key: Annotated[TYPE, FIELD] = DEFAULT`. Keys that the word count
reads on the hosts are declared in wc/core/host_settings.py instead, and are available as
`Inventory.host_settings`. To also get one of them as an attribute of its table, give the table a
plain annotation with the key's name.

The cluster's name appears in the names of its directories, users and namespaces. faultline only
removes resources that carry this name.
"""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Annotated

from provision.inventory import fields
from provision.inventory.fields import absolute_path, boolean, choice, nearest, number, size, text
from provision.inventory.programs import UserProgram
from provision.own_namespaces import is_only_user
from provision.text_files import read_credentials
from wc.core.host_settings import HostSettings

DEFAULT_DATA = "/var/lib/faultline"
#: The connection types that run hosts on this machine.
LOCAL = ("auto", "netns", "loopback")
#: How long to wait for programs to become ready, unless the inventory says otherwise.
READY_SECONDS = 60
#: Replication modes that require a specific durability setting.
DURABILITY = {"wait": "aof", "raft": "log"}
SOCKET_PATH_BYTES = 100  # the kernel's limit is 107; supervisord needs a few for a temporary name

_WORKER_USER = text(
    r"([a-z_][a-z0-9_-]{0,31})?",
    "a user name (1 to 32 lowercase letters, digits, underscores or hyphens, starting with a letter"
    " or underscore)",
)
_LOGIN = text(
    r"[A-Za-z_][A-Za-z0-9_.-]{0,31}",
    "a login name (1 to 32 letters, digits, underscores, dots or hyphens, starting with a letter or"
    " underscore)",
)
_SSH_ADDRESS = text(
    r"[A-Za-z0-9.:_-]+",
    "an IP address or host name (letters, digits, dots, colons, underscores and hyphens)",
)
_TOKENIZER = text(r"[a-z][a-z0-9_-]*", '"whitespace", "letters" or "tweets-csv"')


@dataclass(frozen=True, kw_only=True)
class ClusterSettings:
    """The [cluster] table.

    provision/connect/placement.py resolves `connection = "auto"` and fills in these fields:

    - `one_user`: whether all processes must run as the current user.
    - `fallback`: the reason why namespaces are unavailable.
    - `written`: the original host addresses, if they were remapped to loopback addresses.
    """

    name: Annotated[str, text(fields.NAME, fields.NAME_ALLOWED)]
    connection: Annotated[str, choice("auto", "netns", "loopback", "ssh")] = "auto"
    python: Annotated[str, absolute_path()] = ""  # default: detected automatically
    subnet: Annotated[IPv4Network, fields.network()] = IPv4Network("198.18.0.0/24")  # noqa: RUF009
    known_hosts: Annotated[Path, text(r".+", "a path")] = Path("~/.ssh/known_hosts")
    # The number of local hosts, as a shorthand for [[hosts]] tables.
    hosts: Annotated[int | None, number(1, 253)] = None
    # If false, run only user programs, without Redis, workers or drivers.
    counting: Annotated[bool, boolean()] = True
    # The size of each host's disk image in bytes. By default, hosts use the machine's disk.
    disk: Annotated[int, size(64 << 20)] = 0
    ready_seconds: Annotated[int, number(1, 86400)] = READY_SECONDS
    one_user: bool = False
    fallback: str = ""
    written: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class RedisSettings:
    """The [redis] table. `max_memory` is in bytes per server."""

    port: Annotated[int, number(1, 65535)] = 6379
    sentinel_port: Annotated[int, number(1, 65535)] = 26379
    tls: Annotated[bool, boolean()] = False
    server: Annotated[str, absolute_path()] = ""  # default: the system's Redis
    raft_server: Annotated[str, absolute_path()] = ""
    raft_module: Annotated[str, absolute_path()] = ""
    # Defaults to "aof" in wait mode and "checkpoint" otherwise. Raft mode always uses "log".
    durability: Annotated[str, choice("none", "checkpoint", "aof")] = ""
    checkpoint_seconds: Annotated[int | str, number(1, 86400, auto=True)] = "auto"
    aof_fsync: Annotated[str, choice("everysec", "always")] = "everysec"
    max_memory: Annotated[int | str, size(16 << 20, auto=True)] = "auto"
    replication: str


@dataclass(frozen=True, kw_only=True)
class RepairSettings:
    """The [repair] table, which configures background repair."""

    interval_seconds: int


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    """The [workers] table."""

    user: Annotated[str, _WORKER_USER] = ""
    per_host: int
    max_per_host: int
    lease_seconds: int
    write_quorum: int


@dataclass(frozen=True, kw_only=True)
class JobSettings:
    """The [job] table, which has the defaults for jobs."""

    # Unresolved, and relative to the inventory's directory.
    input: Annotated[str, text(r".*", 'a single glob such as "books/*.txt"')] = ""
    tokenizer: Annotated[str, _TOKENIZER] = "whitespace"
    encoding_errors: Annotated[str, choice("strict", "replace")] = "strict"
    split_size: Annotated[int | str, size(auto=True)] = "auto"
    top: Annotated[int, number(0, 1_000_000)] = 10
    credentials: Annotated[str, text(r".*", "a path")] = ""
    shared_files: bool
    adopt_after: int


@dataclass(frozen=True, kw_only=True)
class RunSettings:
    """Where to store recorded runs and how many to keep. If `keep` is 0, all runs are kept."""

    folder: Annotated[Path, text(r".+", "a path")] = Path("runs")
    keep: Annotated[int, number(0, 1_000_000)] = 50


@dataclass(frozen=True)
class Host:
    """A host in the inventory. Cluster traffic uses `address`, and SSH uses `ssh_address`.

    If `user`, `port`, `identity_file` or `proxy_command` is empty, the value from ssh_config is
    used.
    """

    name: Annotated[str, text(fields.NAME, fields.NAME_ALLOWED)]
    address: Annotated[str, fields.address()]
    user: Annotated[str, _LOGIN] = ""
    port: Annotated[int, number(1, 65535)] = 0
    identity_file: Annotated[str, text(r".+", "a path")] = ""
    proxy_command: Annotated[str, text(r".+", "a command line without line breaks")] = ""
    ssh_address: Annotated[str, _SSH_ADDRESS] = ""
    data: Annotated[str, absolute_path()] = DEFAULT_DATA


#: The class of each table. `Inventory` has an attribute of the same name.
TABLES: dict[str, type] = {
    "cluster": ClusterSettings,
    "redis": RedisSettings,
    "repair": RepairSettings,
    "workers": WorkerSettings,
    "job": JobSettings,
    "runs": RunSettings,
}
#: The keys of a [[hosts]] table, for SSH hosts and for local hosts.
SSH_HOST = fields.of_table(Host)
LOCAL_HOST = {
    # Namespaces are named fl-<cluster>-<host>, so a hyphen in a host name would be ambiguous.
    "name": text(
        r"[a-z][a-z0-9]{0,11}", "1 to 12 lowercase letters or digits, starting with a letter"
    ),
    "address": fields.address(),
}


@dataclass(frozen=True)
class Inventory:
    """A validated, immutable inventory. Use `inventory_file.load` to create one."""

    path: Path
    cluster: ClusterSettings
    redis: RedisSettings
    repair: RepairSettings
    workers: WorkerSettings
    job: JobSettings
    runs: RunSettings
    host_settings: HostSettings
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


def switch_address(subnet: IPv4Network) -> IPv4Address:
    """Return the last usable address of the subnet."""
    return subnet.broadcast_address - 1
