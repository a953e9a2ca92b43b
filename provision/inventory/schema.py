"""The inventory: its tables and keys, and the names and roles that follow from them.

Each key is declared once, as `key: Annotated[TYPE, FIELD] = DEFAULT`, below a `#:` comment that
becomes its entry in the manual. Keys that the word count reads on the hosts are declared in
wc/protocol/host_settings.py instead, and are available as `Inventory.host_settings`. To also get
one of them as an attribute of its table, give the table a plain annotation with the key's name.

The cluster's name appears in the names of its directories, users and namespaces. faultline only
removes resources that carry this name.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Annotated, Any

from provision.files.text_files import read_credentials
from provision.inventory import fields
from provision.inventory.fault_tables import FaultTable
from provision.inventory.fields import absolute_path, boolean, choice, nearest, number, size, text
from provision.inventory.programs import FILES, PIP, UserProgram
from provision.own_namespaces import is_only_user
from wc.protocol.host_settings import HostSettings

DEFAULT_DATA = "/var/lib/faultline"
#: The connection types that run hosts on this machine.
LOCAL = ("auto", "netns", "loopback")
#: How long to wait for programs to become ready, unless the inventory says otherwise.
READY_SECONDS = 60
#: Replication modes that require a specific durability setting.
DURABILITY = {"wait": "aof", "raft": "log"}
#: The lab in which every host has a Redis server.
REPLICATED_LAB = 5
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
_STEPS = text(r".+\.py:[A-Za-z_]\w*", 'a Python file and a function, such as "deploy.py:deploy"')
VARS = fields.template_variables()
_COUNT = number(0, 2**31 - 1)
#: These only affect speed, memory or logging, and never what Redis stores or who can reach it.
_REDIS_SETTINGS = fields.settings(
    {
        "auto-aof-rewrite-percentage": _COUNT,
        "hz": number(10, 500),
        "io-threads": number(1, 128),
        "latency-monitor-threshold": _COUNT,
        "lazyfree-lazy-user-del": choice("yes", "no"),
        "loglevel": choice("debug", "verbose", "notice", "warning"),
        "maxclients": number(1000, 1_000_000),
        "slowlog-log-slower-than": number(-1, 2**31 - 1),
        "slowlog-max-len": _COUNT,
        "tcp-backlog": number(128, 65535),
    }
)


@dataclass(frozen=True, kw_only=True)
class ClusterSettings:
    """The [cluster] table.

    provision/connect/placement.py resolves `connection = "auto"` and fills in these fields:

    - `one_user`: whether all processes must run as the current user.
    - `fallback`: the reason why namespaces are unavailable.
    - `written`: the original host addresses, if they were remapped to loopback addresses.
    - `linked_data`: the real data directory, if the hosts reach it through a link.

    `is_copy` is True if provision/inventory/renaming.py has replaced the name.
    """

    #: The cluster's name, which appears in the names of its directories, users and namespaces.
    #: Clusters with different names can run side by side.
    name: Annotated[str, text(fields.NAME, fields.NAME_ALLOWED)]
    #: The kind of host: network namespaces (`"netns"`), plain processes (`"loopback"`) or remote
    #: machines (`"ssh"`). `"auto"` uses namespaces if it can, and plain processes otherwise.
    connection: Annotated[str, choice("auto", "netns", "loopback", "ssh")] = "auto"
    #: The Python interpreter that the hosts use. By default, faultline looks for a suitable one.
    python: Annotated[str, absolute_path()] = ""
    #: The network that contains the hosts' addresses.
    subnet: Annotated[IPv4Network, fields.network()] = IPv4Network("198.18.0.0/24")  # noqa: RUF009
    #: The file with the public keys of SSH hosts. The default comes from `ssh_config`, and is
    #: otherwise `~/.ssh/known_hosts`. Unknown, changed or revoked keys are rejected.
    known_hosts: Annotated[Path | None, text(r".+", "a path")] = None
    #: The number of local hosts, named h1, h2 and so on. Use it instead of `[[hosts]]` tables. If
    #: the inventory has neither, you get three hosts.
    hosts: Annotated[int | None, number(1, 253)] = None
    #: Whether to run the word count. If false, the hosts run only your `[[programs]]`, without
    #: Redis, workers or drivers.
    counting: Annotated[bool, boolean()] = True
    #: The size of a virtual disk for each host, which `power-cut`, `fill-disk` and `stall-disk`
    #: need. By default, hosts use the machine's disk.
    disk: Annotated[int, size(64 << 20)] = 0
    #: How many seconds to wait for your programs to become ready. The word count's programs get
    #: longer while they are making progress.
    ready_seconds: Annotated[int, number(1, 86400)] = READY_SECONDS
    #: A function that adds your own provisioning steps. Its file is relative to the inventory.
    steps: Annotated[str, _STEPS] = ""
    one_user: bool = False
    fallback: str = ""
    written: tuple[str, ...] = ()
    linked_data: str = ""
    is_copy: bool = False


@dataclass(frozen=True, kw_only=True)
class RedisSettings:
    """The [redis] table. `max_memory` is in bytes per server."""

    #: The port on which each host's Redis listens.
    port: Annotated[int, number(1, 65535)] = 6379
    #: The port of Redis Sentinel, which only runs with `replication = "wait"`.
    sentinel_port: Annotated[int, number(1, 65535)] = 26379
    #: Whether to encrypt the Redis and Sentinel traffic between hosts. The default is true for SSH
    #: hosts, and false for local hosts, whose traffic never leaves the machine.
    tls: Annotated[bool | None, boolean()] = None
    #: The Redis or Valkey server that the hosts run. By default, faultline looks for one.
    server: Annotated[str, absolute_path()] = ""
    #: A Redis 7.2 server on the hosts, to use in place of the one from `fab install-raft`.
    raft_server: Annotated[str, absolute_path()] = ""
    #: A RedisRaft module on the hosts, to use in place of the one from `fab install-raft`.
    raft_module: Annotated[str, absolute_path()] = ""
    #: What Redis keeps on disk: periodic snapshots (`"checkpoint"`, the default), a log of all
    #: writes (`"aof"`), or only the snapshots that you request (`"none"`). `wait` mode always uses
    #: `"aof"`, and `raft` mode has a log of its own.
    durability: Annotated[str, choice("none", "checkpoint", "aof")] = ""
    #: The delay between a change and its checkpoint. `"auto"` waits at least 10 s, and longer if
    #: checkpoints are slow.
    checkpoint_seconds: Annotated[int | str, fields.or_auto(number(1, 86400))] = "auto"
    #: With `durability = "aof"`, whether to flush the log every second or before every reply.
    aof_fsync: Annotated[str, choice("everysec", "always")] = "everysec"
    #: The memory limit of each Redis server. `"auto"` divides 60% of a machine's memory among its
    #: servers.
    max_memory: Annotated[int | str, fields.or_auto(size(16 << 20))] = "auto"
    #: Additional lines for `redis.conf`. Changing them restarts Redis.
    settings: Annotated[fields.Variables, _REDIS_SETTINGS] = ()
    replication: str


@dataclass(frozen=True, kw_only=True)
class RepairSettings:
    """The [repair] table, which configures background repair."""

    interval_seconds: int


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    """The [workers] table."""

    #: An existing user, other than root, to run the workers as. By default, faultline creates the
    #: user `fl-<cluster>`.
    user: Annotated[str, _WORKER_USER] = ""
    per_host: int
    max_per_host: int
    lease_seconds: int
    write_quorum: int


@dataclass(frozen=True, kw_only=True)
class JobSettings:
    """The [job] table. `input` is left as typed, relative to the inventory's directory."""

    #: The files to count if `start-job` is given none. By default, it starts the sample job.
    input: Annotated[str, text(r".*", 'a single glob such as "books/*.txt"')] = ""
    #: How text is divided into words.
    tokenizer: Annotated[str, _TOKENIZER] = "whitespace"
    #: Whether an invalid byte fails its split, or is replaced with U+FFFD.
    encoding_errors: Annotated[str, choice("strict", "replace")] = "strict"
    #: How much input each split contains. `"auto"` chooses between 256 KiB and 32 MiB, depending on
    #: the size of the input.
    split_size: Annotated[int | str, fields.or_auto(size())] = "auto"
    #: How many of the most frequent words to show when a job ends.
    top: Annotated[int, number(0, 1_000_000)] = 10
    #: A file with the credentials for an object store such as S3, as `NAME=VALUE` lines. It must
    #: have mode 600.
    credentials: Annotated[str, text(r".*", "a path")] = ""
    shared_files: bool
    adopt_after: int


@dataclass(frozen=True, kw_only=True)
class RunSettings:
    """The [runs] table."""

    #: The directory in which runs are recorded. Unlike the inventory's other paths, it is relative
    #: to the current directory.
    folder: Annotated[Path, text(r".+", "a path")] = Path("runs")
    #: How many runs to keep, or 0 to keep all of them. Invalid runs are always kept, and nothing is
    #: deleted while `fab chaos` is running.
    keep: Annotated[int, number(0, 1_000_000)] = 50


@dataclass(frozen=True, kw_only=True)
class SolutionSettings:
    """The [solution] table."""

    #: Run the solution in the inventory's directory instead of faultline's word count. Lab 5 has a
    #: Redis server on every host. Labs 1 to 4 all run in the same way, with one server.
    lab: Annotated[int | None, number(1, 5)] = None
    #: All the Python packages that the solution needs. redis-py is always installed. The default is
    #: the same as in the grader: `redis==4.6.0` and pandas, which is version 2.0.3 on Python 3.11,
    #: 2.3.3 on Python 3.12 to 3.14, and 3.0.6 on Python 3.15.
    pip: Annotated[tuple[str, ...] | None, PIP] = None
    #: Additional files and directories that the solution reads, relative to the inventory.
    files: Annotated[tuple[str, ...], FILES] = ()


@dataclass(frozen=True)
class Host:
    """A [[hosts]] table. Empty SSH settings are left to ssh_config."""

    #: The host's name, as used by options such as `--host`. Local hosts cannot use hyphens.
    name: Annotated[str, text(fields.NAME, fields.NAME_ALLOWED)]
    #: The address that other hosts connect to. It must be in the cluster's `subnet`. Only local
    #: hosts can leave it out, and are then numbered from the start of the subnet.
    address: Annotated[str, fields.address()]
    #: The SSH user, which must be root or have passwordless sudo. The default comes from
    #: `ssh_config`, and is otherwise root.
    user: Annotated[str, _LOGIN] = ""
    #: The SSH port. The default comes from `ssh_config`, and is otherwise 22.
    port: Annotated[int, number(1, 65535)] = 0
    #: The only SSH key to use. By default, `ssh` tries its agent and the keys in `~/.ssh`.
    identity_file: Annotated[str, text(r".+", "a path")] = ""
    #: A command that connects through a jump host, such as `"ssh -W %h:%p admin@192.0.2.11"`.
    proxy_command: Annotated[str, text(r".+", "a command line without line breaks")] = ""
    #: The address that the controller connects to, or a name from `ssh_config`. The default is
    #: `address`.
    ssh_address: Annotated[str, _SSH_ADDRESS] = ""
    #: The directory for faultline's files on the host, which go in `<data>/<cluster>/<host>`.
    data: Annotated[str, absolute_path()] = DEFAULT_DATA
    #: The number of workers on this host. The default is `per_host` under `[workers]`.
    workers: Annotated[int, number(1, 256)] = 0
    #: Variables for templates and steps, which override those in `[vars]` on this host.
    vars: Annotated[fields.Variables, VARS] = field(default=(), compare=False, repr=False)


#: The class of each table. `Inventory` has an attribute of the same name.
TABLES: dict[str, type] = {
    "cluster": ClusterSettings,
    "redis": RedisSettings,
    "repair": RepairSettings,
    "workers": WorkerSettings,
    "job": JobSettings,
    "runs": RunSettings,
    "solution": SolutionSettings,
}
#: The keys of a [[hosts]] table, for SSH hosts and for local hosts.
SSH_HOST = fields.of_table(Host)
LOCAL_HOST = {
    # Namespaces are named fl-<cluster>-<host>, so a hyphen in a host name would be ambiguous.
    "name": text(
        r"[a-z][a-z0-9]{0,11}", "1 to 12 lowercase letters or digits, starting with a letter"
    ),
    "address": fields.address(),
    "workers": SSH_HOST["workers"],
    "vars": SSH_HOST["vars"],
}
#: The keys of the [ssh] table, which sets their defaults for all hosts.
SSH_DEFAULTS = {key: SSH_HOST[key] for key in ("user", "port", "identity_file", "proxy_command")}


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
    solution: SolutionSettings = SolutionSettings()
    faults: tuple[FaultTable, ...] = ()
    vars: fields.Variables = field(default=(), hash=False, repr=False)

    def variables_of(self, host: Host) -> dict[str, Any]:
        return dict(self.vars) | dict(host.vars)

    @property
    def has_word_count(self) -> bool:
        """True if the hosts run Redis and workers, for faultline's word count or for a solution."""
        return self.cluster.counting or bool(self.solution.lab)

    @property
    def solution_replicas(self) -> tuple[Host, ...]:
        """The hosts that run a solution's Redis server and driver."""
        if not self.solution.lab:
            return ()
        return self.hosts if self.solution.lab == REPLICATED_LAB else self.hosts[:1]

    def programs_of(self, host: Host) -> list[UserProgram]:
        """Return the user programs that run on a host."""
        return [program for program in self.programs if host.name in program.hosts]

    def packages_of(self, hosts: Iterable[Host]) -> set[str]:
        """Return the Debian packages that the programs on some hosts need."""
        programs = [program for host in hosts for program in self.programs_of(host)]
        return {package for program in programs for package in program.packages}

    def program(self, name: str) -> UserProgram:
        """Look up one of the user's programs. Raises KeyError if it is not found."""
        return {program.name: program for program in self.programs}[name]

    def fault_lines_of(self, program: UserProgram) -> list[str]:
        """Return the command lines of the user's faults that target a program."""
        faults = [fault for fault in self.faults if fault.program == program.name]
        return [line for fault in faults for line in fault.lines.values()]

    def settings_of(self, program: UserProgram) -> list[str]:
        """Return the command lines and the values of the variables of a program and its faults."""
        own_settings = [text for _key, text in (*program.lines, *program.environment)]
        return own_settings + self.fault_lines_of(program)

    @property
    def fault_command_seconds(self) -> int:
        """The longest that a command of the user's faults may take, or 0 if there are none."""
        return max((fault.timeout_seconds for fault in self.faults), default=0)

    def workers_of(self, host: Host) -> WorkerSettings:
        """Return the [workers] settings for a host, which can have its own number of workers."""
        per_host = host.workers or self.workers.per_host
        can_scale = self.workers.max_per_host > self.workers.per_host
        max_per_host = max(per_host, self.workers.max_per_host) if can_scale else per_host
        return replace(self.workers, per_host=per_host, max_per_host=max_per_host)

    @property
    def worker_count(self) -> int:
        """The number of workers that are always running, on all hosts together."""
        return sum(self.workers_of(host).per_host for host in self.hosts)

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
    def has_shared_replica(self) -> bool:
        """Whether several Redis servers form one replica, as they do with Sentinel or Raft."""
        return len(self.redis_hosts) > len(self.replicas)

    @property
    def origins(self) -> tuple[Host, ...]:
        """The hosts that run a driver. There is one driver per replica."""
        return self.replicas

    @property
    def repairing(self) -> tuple[Host, ...]:
        """The hosts that run background repair. Empty if there is only one replica."""
        is_enabled = self.repair.interval_seconds > 0 and len(self.replicas) > 1
        return self.replicas if is_enabled else ()

    @property
    def saving(self) -> tuple[Host, ...]:
        """The hosts that run Redis but no driver. Their `repair` program saves the results."""
        return tuple(host for host in self.redis_hosts if host not in self.origins)

    def host(self, name: str) -> Host:
        """Look up a host by name. Raises KeyError with a suggestion if it is not found."""
        for host in self.hosts:
            if host.name == name:
                return host
        names = [host.name for host in self.hosts]
        raise KeyError(f'There is no host "{name}" in {self.path}. {nearest(name, names)}')

    def with_hosts(self, others: Iterable[Host]) -> "Inventory":
        """Return a copy that also has `others`, for connecting to hosts that are not listed."""
        return replace(self, hosts=(*self.hosts, *others))

    def credentials(self) -> bytes:
        """Return the `[job] credentials` file as NAME=VALUE lines, or b"" if there is no file."""
        return read_credentials(self.job.credentials).encode() if self.job.credentials else b""

    def cluster_folder(self, host: Host) -> str:
        return f"{host.data}/{self.cluster.name}"

    def folder(self, host: Host) -> str:
        """Return the host's data directory.

        It contains etc/, log/, run/, redis/, jobs/, crash/, commands/ and env.
        """
        return f"{self.cluster_folder(host)}/{host.name}"

    def namespace(self, host: Host) -> str:
        return f"fl-{self.cluster.name}-{host.name}"

    @property
    def switch_namespace(self) -> str:
        return f"fl-{self.cluster.name}-switch"

    @property
    def worker_user(self) -> str:
        return self.workers.user or self.default_worker_user

    @property
    def default_worker_user(self) -> str:
        return self._user(f"fl-{self.cluster.name}")

    @property
    def redis_user(self) -> str:
        return self._user(f"fl-{self.cluster.name}-redis")

    @property
    def users(self) -> list[str]:
        """The users that the hosts' programs run as."""
        return [self.worker_user, self.redis_user]

    def _user(self, name: str) -> str:
        """Return `name`, or "root" if this cluster cannot create system users."""
        in_own_namespaces = self.cluster.connection == "netns" and is_only_user()
        return "root" if self.cluster.one_user or in_own_namespaces else name


def switch_address(subnet: IPv4Network) -> IPv4Address:
    """Return the last usable address of the subnet."""
    return subnet.broadcast_address - 1
