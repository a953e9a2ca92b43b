"""Facts about a host, each defined by a shell command and a parser.

To gather all facts in one round trip, the commands are joined into a script that prints a marker
line before each output. Nothing here modifies the host. Facts about programs, ports and faults come
from the agent (provision/agent/inspection.py).
"""

from __future__ import annotations

import posixpath
import re
import shlex
from base64 import b64decode
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from faultline_common.files.json_object import json_object
from faultline_migrations import FORMAT, UNNUMBERED
from faultline_migrations.rosters import upgrade_config
from provision import system_programs
from provision.agent.data_files import LOADED, LOG_LINES, UNREADABLE
from provision.agent.faults.engine import ActiveFault
from provision.agent.inspection import Listener
from provision.agent.protocol import ON_DISK
from provision.connect.contract import Connector
from provision.connect.factory import capabilities
from provision.connect.placement import MARK
from provision.host.layout import format_path, managed_paths, secret_path, tls_files
from provision.host.probes import integrity, server_commands
from provision.host.probes.server_commands import exposed_script
from provision.host.probes.stored_config import StoredConfig
from provision.inventory.schema import Host, Inventory
from provision.software import bundles
from provision.software.wheels import Bundle, Platform

MARKER = "=== faultline fact "
REDIS_AT_LEAST = (7, 0, 0)  # the first version with function libraries
GATHER_SECONDS = 300  # an emulated machine needs more than a minute
#: Prints the machine's total memory and its cgroup limit (v2 or v1), in bytes.
MEMORY = (
    "while read -r key kib _; do [ $key = MemTotal: ] && echo $((kib * 1024)); done </proc/meminfo;"
    " cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes"
)
# `ours PATH BASE` tests whether we control a directory below the base directory, and whether it is
# marked, empty or recognizable without its marker. We still control it after a `chown`, provided
# that no other user could have put it there.
OURS = f"""
controlled() {{
    [ "$(stat -c %u "$1")" != "$(id -u)" ] || return 0
    [ "$1" != "$2" ] && [ -e "$1/{MARK}" ] || return 1
    [ -z "$(find "${{1%/*}}/" -maxdepth 0 -perm /022)" ] && controlled "${{1%/*}}" "$2"
}}
ours() {{
    controlled "$1" "$2" || return 1
    [ -e "$1/{MARK}" ] || [ -z "$(ls -A "$1")" ] \\
        || grep -qs 'by .fab provision. for host .* of cluster' \\
            "$1"/etc/supervisord.conf "$1"/*/etc/supervisord.conf \\
        || ls "$1"/env/*/.complete >/dev/null 2>&1 \\
        || [ "$(readlink "$1"/env | xargs -r dirname)" = "${{1%/*}}/env" ]
}}
"""
#: The arguments with which grep finds the lines in which Redis refuses its data.
DAMAGED = " ".join(f"-e '{message}'" for message in UNREADABLE)
#: The meaning of the letters that `find -printf %y` prints.
PATH_KINDS = {"f": "file", "d": "directory", "l": "link"}
CHECKSUM_LINE = re.compile(r"(?P<sha256>[0-9a-f]{64})  (?P<path>.+)")


@dataclass(frozen=True)
class PathFact:
    """Metadata for an existing path.

    `kind` is "file", "directory", "link" or "other", and `mode` is an octal string such as "640".
    Links also have a `target`, and files have a `sha256` hex digest.
    """

    kind: str
    mode: str
    owner: str
    group: str
    target: str = ""
    sha256: str = ""

    def has_content(self, sha256: str | None) -> bool:
        """Return True if this is a regular file whose content has the given hash."""
        return self.kind == "file" and self.sha256 == sha256

    def has_permissions(self, owner: str, group: str, mode: int) -> bool:
        return (self.owner, self.group, self.mode) == (owner, group, f"{mode:o}")

    def allows(self, owner: str, group: str, mode: int) -> bool:
        """Return True if the path has this owner and group, and at least the rights in `mode`."""
        if (self.owner, self.group) != (owner, group):
            return False
        missing_rights = mode & ~int(self.mode, 8)
        return not missing_rights


@dataclass(frozen=True)
class UserFact:
    """An existing user's primary group, passwd comment and UID."""

    group: str
    comment: str
    uid: str = ""


@dataclass(frozen=True)
class LibraryFact:
    """The state of a host's Redis and its function library. The defaults mean that it is down."""

    responds: bool = False
    loaded_version: str | None = None
    needed_version: str | None = None
    #: The settings and users that no longer match Redis's configuration files.
    changed_settings: tuple[str, ...] = ()

    @property
    def is_current(self) -> bool:
        return self.responds and self.loaded_version == self.needed_version

    @property
    def is_admin_locked_out(self) -> bool:
        """True if a change at run time keeps the `admin` user from logging in."""
        return bool(self.changed_settings) and not self.responds


@dataclass(frozen=True)
class DiskFact:
    """The state of a host's disk image (`[cluster] disk`)."""

    supports_loop_devices: bool = False
    has_image: bool = False
    image_size: int = 0  # in bytes
    is_mounted: bool = False
    holds_data: bool = False  # whether all data has been moved to the image
    is_incomplete: bool = False  # whether one of the data directories cannot be reached

    @property
    def is_usable(self) -> bool:
        return self.is_mounted and self.holds_data and not self.is_incomplete


@dataclass(frozen=True)
class Facts:
    """The observed state of one host.

    Versions are (major, minor, patch) tuples, or () if the program is missing.
    """

    python: tuple[int, ...] = ()
    python_path: str = "python3"
    is_root: bool = True  # whether commands run as root and can change file ownership
    machine: str = ""
    memory: int = 0  # the bytes available to processes, or 0 if unknown
    may_install: bool = False  # whether provisioning can install packages
    package_manager: str = ""  # a key of system_programs.INSTALL, or ""
    missing: tuple[str, ...] = ()  # required programs that are not installed
    server: str = ""  # the Redis server's path
    server_version: str = ""  # its name and release, such as "Redis 7.0"
    redis: tuple[int, ...] = ()  # its version
    server_problems: tuple[str, ...] = ()  # with the inventory's server, Raft module or Python
    systemd: bool = False
    users: dict[str, UserFact] = field(default_factory=dict)
    paths: dict[str, PathFact] = field(default_factory=dict)
    #: The state of each Python environment, such as `integrity.INTACT`, by name.
    environments: dict[str, str] = field(default_factory=dict)
    unused_environments: frozenset[str] = frozenset()  # no link or process refers to these
    wrong_trees: frozenset[str] = frozenset()  # directories with a wrong owner or mode inside
    has_lost_supervisord: bool = False  # whether it is running although run/ was deleted
    is_noexec: bool = False  # whether the data directory's file system forbids running programs
    lacks_address: bool = False  # whether none of an SSH host's interfaces has its address
    pending: frozenset[str] = frozenset()  # programs that still need a restart
    listeners: Sequence[Listener] = ()
    #: Each program's state, or None if supervisord is not running in the host's network.
    programs: dict[str, str] | None = None
    damaged: bool = False  # whether Redis exited because it could not read its data
    library: LibraryFact = field(default_factory=LibraryFact)
    faults: Sequence[ActiveFault] = ()
    not_ready: Sequence[str] = ()  # user programs that are not ready
    foreign: frozenset[str] = frozenset()  # directories at our paths that we did not create
    #: Which of the base directory and its parents non-root users can modify.
    exposed: frozenset[str] = frozenset()
    append_only: str = ""  # the `appendonly` value in redis.conf, or "" if the file is missing
    programs_conf: str = ""  # the contents of programs.conf
    has_raft_log: bool = False  # whether the host's Raft node has joined a cluster
    format: int = 0  # the format of the host's data, or 0 if it has none yet
    #: The host's present Python, if a map-reduce job has pip packages that only work on it.
    python_of_jobs: tuple[int, ...] = ()
    config: StoredConfig = field(default_factory=StoredConfig)  # the contents of wc.json
    ca_certificate: bytes = b""
    host_certificate: bytes = b""
    disk: DiskFact = field(default_factory=DiskFact)
    stale: bool = False  # whether the host has changed since these facts were gathered

    @property
    def is_provisioned(self) -> bool:
        """True if the host has a readable wc.json."""
        return bool(self.config.settings)

    @property
    def needs_migration(self) -> bool:
        is_someone_elses = bool(self.foreign) and not self.is_provisioned
        return 0 < self.format < FORMAT and not is_someone_elses

    @property
    def is_supervisord_running(self) -> bool:
        return self.programs is not None

    def bundle(self, pip: tuple[str, ...] = ()) -> Bundle:
        """Return the bundle for the host's environment, or for a program's `pip` packages."""
        return bundles.for_interpreter(Platform(self.python, self.machine), self.python_path, pip)

    def has_program(self, name: str) -> bool:
        """Return True if supervisord is running and has the program, in whatever state."""
        return self.programs is not None and name in self.programs

    def with_program_stopped(self, name: str) -> Facts:
        """Return the facts as they will be once a program has been stopped."""
        if self.programs is None or name not in self.programs:
            return self
        return replace(self, programs=self.programs | {name: "STOPPED"})


@dataclass(frozen=True)
class Fact:
    """A shell command and a parser for its output. `name` is the Facts attribute to set."""

    name: str
    command: str
    parse: Callable[[str], Any]


def gather(connector: Connector, facts: Sequence[Fact], *, outside: bool = False) -> Facts:
    """Gather facts from a host in one round trip. `outside` is passed on to the connector.

    Raises ConnectorError if the host is unreachable or does not respond in time.
    """
    commands = []
    for fact in facts:
        print_marker = f"printf '\\n%s\\n' {shlex.quote(MARKER + fact.name)}"
        run_quietly = f"{{ {fact.command}\n}} 2>/dev/null </dev/null"
        commands += [print_marker, run_quietly]
    commands.append("true")  # the script must succeed even if the last fact's command fails

    result = connector.run("\n".join(commands), outside=outside, timeout=GATHER_SECONDS)
    outputs = _split_at_markers(result.stdout)

    values = {fact.name: fact.parse(outputs.get(fact.name, "")) for fact in facts}
    return Facts(**values)


def _split_at_markers(text: str) -> dict[str, str]:
    """Return the output of each fact's command, by the name of the fact."""
    _, *sections = text.split(f"\n{MARKER}")
    outputs = {}
    for section in sections:
        name, _, output = section.partition("\n")
        outputs[name] = output
    return outputs


def needed_programs(inventory: Inventory) -> list[str]:
    """Return the system programs that the cluster's hosts need."""
    names = list(system_programs.EVERY)
    if capabilities(inventory).has_firewall:
        names += system_programs.FIREWALL
    if not server_commands.is_single_user(inventory):
        names += system_programs.USERS
    if inventory.cluster.disk:
        names += system_programs.DISKS

    if not _needs_system_redis(inventory):
        names.remove("redis-server")
    return names


def _needs_system_redis(inventory: Inventory) -> bool:
    """Return True if the hosts need the system's Redis server."""
    if server_commands.named_server(inventory):  # the inventory sets the path of another server
        return False
    if server_commands.is_raft(inventory):  # Raft has a server of its own
        return False
    return inventory.has_word_count


def machine_facts(inventory: Inventory, host: Host | None = None) -> list[Fact]:
    """Return the facts about the software on a machine, and about `host`'s own Redis server."""
    python = server_commands.python(inventory)
    server = server_commands.server(inventory, host)
    run_server = server_commands.run_server(inventory, host)
    list_missing = system_programs.missing_script(needed_programs(inventory), python, server)

    # Single-user clusters do not have the privileges to install packages.
    find_apt = ":" if server_commands.is_single_user(inventory) else "command -v apt-get"

    return [
        Fact("may_install", find_apt, bool),
        Fact("package_manager", system_programs.MANAGER, str.strip),
        Fact("missing", list_missing, lines),
        Fact("server", f"echo {server}", str.strip),
        Fact("redis", f"{run_server} --version", version),
        Fact("server_problems", server_commands.problems_script(inventory), lines),
        Fact("systemd", "[ -d /run/systemd/system ] && echo yes", bool),
    ]


def host_facts(inventory: Inventory, host: Host) -> list[Fact]:
    """Return the facts to gather from a host."""
    return [
        *machine_facts(inventory, host),
        *_platform_facts(inventory),
        Fact("users", _users_script(inventory), users),
        Fact("paths", _paths_script(inventory, host), paths),
        *integrity_facts(inventory, host),
        Fact("has_lost_supervisord", _lost_supervisord_script(inventory.folder(host)), bool),
        *placement_facts(inventory, host),
        Fact("unused_environments", unused_script(inventory.cluster_folder(host)), words),
        Fact("foreign", _foreign_folders_script(inventory, host), words),
        Fact("exposed", exposed_script(host.data, inventory.cluster.one_user), words),
        *_installation_facts(inventory, host),
    ]


def _platform_facts(inventory: Inventory) -> list[Fact]:
    """Return the facts about a host's Python, Redis release, privileges and hardware."""
    python = server_commands.python(inventory)
    return [
        Fact("python_path", f"echo {python}", str.strip),
        Fact("python", f"{python} -V", version),
        Fact("server_version", f"{server_commands.run_server(inventory)} --version", product),
        Fact("is_root", "id -u", lambda text: text.strip() == "0"),
        Fact("machine", "uname -m", str.strip),
        Fact("memory", MEMORY, smallest_number),
    ]


def _installation_facts(inventory: Inventory, host: Host) -> list[Fact]:
    """Return the facts about what earlier runs have installed on a host, and about its Redis."""
    folder = inventory.folder(host)
    etc = f"{folder}/etc"
    tls = tls_files(folder)

    return [
        Fact("config", f"cat {etc}/wc.json", stored_config),
        Fact("ca_certificate", f"base64 {tls['ca']}", b64decode),
        Fact("host_certificate", f"base64 {tls['certificate']}", b64decode),
        Fact("append_only", f"sed -n 's/^appendonly //p' {etc}/redis.conf", str.strip),
        Fact("programs_conf", f"cat {etc}/programs.conf", str),
        Fact("has_raft_log", f"ls {folder}/redis/raftlog.db", bool),
        Fact("format", _format_script(folder), smallest_number),
        Fact("python_of_jobs", _python_of_jobs_script(folder), version),
        Fact("disk", disk_script(folder), disk),
        Fact("pending", f"ls {folder}/run/pending", words),
        Fact("damaged", f"{is_damaged(folder)} && echo yes", bool),
        Fact("library", _library_command(inventory, host), library),
    ]


def _format_script(folder: str) -> str:
    """Return a script that prints the format of a host's data, if the host has any."""
    has_data = " || ".join(f"[ -e {folder}/{name} ]" for name in ("etc", *ON_DISK))
    read_number = f"grep -axE '[1-9][0-9]*' {format_path(folder)}"
    return f"{read_number} || {{ {{ {has_data}; }} && echo {UNNUMBERED}; }}"


def _python_of_jobs_script(folder: str) -> str:
    """Return a script that prints the host's Python, if wc/jobs/shipment.py has packages for it."""
    return (
        f"v=$(basename {folder}/env/lib/python3*);"
        f' find {folder}/jobs/ -maxdepth 3 -name "${{v#python}}-*.pyz" | grep -q .'
        f" && {folder}/env/bin/python -V"
    )


def integrity_facts(inventory: Inventory, host: Host) -> list[Fact]:
    """Return the facts about damage inside a host's directories."""
    return [
        Fact("environments", integrity.environments_script(inventory.cluster_folder(host)), pairs),
        Fact("wrong_trees", integrity.wrong_trees_script(inventory, host), words),
    ]


def placement_facts(inventory: Inventory, host: Host) -> list[Fact]:
    """Return the facts about whether a host can use its data directory and its address."""
    mount_options = f'{nearest_existing(host.data)}; findmnt -no OPTIONS -T "$p" | tail -n 1'
    is_noexec = Fact("is_noexec", f"{mount_options} | grep -w noexec", bool)
    if capabilities(inventory).is_local:
        return [is_noexec]

    has_address = f"ip route get {host.address} | grep -q ^local"  # this sends no packets
    lacks_address = f"command -v ip >/dev/null && ! {has_address} && echo yes"
    return [is_noexec, Fact("lacks_address", lacks_address, bool)]


def nearest_existing(path: str) -> str:
    """Return a command that sets $p to `path`, or else to its closest parent that exists."""
    return f'p={shlex.quote(path)}; until [ -e "$p" ]; do p=$(dirname "$p"); done'


def _users_script(inventory: Inventory) -> str:
    """Return a script that prints `name|group|uid|comment` for each of our users that exists."""
    return (
        f"for u in {inventory.worker_user} {inventory.redis_user}; do e=$(getent passwd $u) &&"
        ' echo "$u|$(id -gn $u)|$(id -u $u)|$(echo "$e" | cut -d: -f5)"; done'
    )


def _paths_script(inventory: Inventory, host: Host) -> str:
    """Return a script that prints the metadata of all managed paths, and then the files' hashes."""
    quoted = shlex.join(managed_paths(inventory, host))
    # In a single-user cluster, "root" stands for the current user.
    owners = "root|root" if inventory.cluster.one_user else "%u|%g"
    return (
        f"find {quoted} -maxdepth 0 -printf '%p|%y|%m|{owners}|%l\\n';"
        f" for f in {quoted}; do [ -f $f ] && echo $f; done | xargs -r sha256sum --"
    )


def _foreign_folders_script(inventory: Inventory, host: Host) -> str:
    """Return a script that prints the cluster's or the host's directory if it is not ours."""
    folders = f"{inventory.cluster_folder(host)} {inventory.folder(host)}"
    return f"{OURS}\nfor f in {folders}; do [ ! -d $f ] || ours $f {host.data} || echo $f; done"


def _lost_supervisord_script(folder: str) -> str:
    """Return a script that prints something if supervisord runs although run/ was deleted."""
    # The path is assembled at run time, or this script would find its own command line.
    search = f"f={folder}; echo $f/env/bin/supervisord | grep -lsFf - /proc/[0-9]*/cmdline"
    return f"[ -d {folder}/run ] || {{ {search}; }}"


def _library_command(inventory: Inventory, host: Host) -> str:
    """Return the command that checks a host's Redis. Hosts without Redis skip it."""
    if host not in inventory.redis_hosts:
        return ":"

    full_check = server_commands.admin_command(inventory, host, "check")
    if server_commands.is_raft(inventory):  # Raft has no quick check
        return full_check

    # The full check is slow to start, so it only runs if the quick one fails.
    folder = inventory.folder(host)
    redis_config = f"{folder}/etc/redis.conf"
    socket = f"{folder}/redis/reader.sock"
    password_file = secret_path(folder, "admin")
    quick_check = (
        f"{folder}/env/bin/python -P -m wc.backends.redis.quick_check"
        f" {socket} {password_file} {redis_config}"
    )
    return f"{quick_check} || {full_check} --redis-config {redis_config}"


def disk_script(folder: str) -> str:
    """Return a script that prints keywords describing the state of a host's disk.

    - `loop`: the kernel supports loop devices.
    - `image`, followed by its size: the disk image exists.
    - `mounted`: the image is mounted.
    - `linked`: all data has been moved to the image.
    - `incomplete`: one of the data directories cannot be reached.
    """
    data_paths = [f"{folder}/{name}" for name in ON_DISK]
    all_are_links = " && ".join(f"[ -L {path} ]" for path in data_paths)
    all_are_directories = " && ".join(f"[ -d {path} ]" for path in data_paths)
    image = f"{folder}/disk.img"
    mount_point = f"{folder}/disk"

    checks = [
        f"{all_are_directories} || echo incomplete",
        "[ -e /dev/loop-control ] && echo loop",
        f"[ -e {image} ] && echo image && stat -c %s {image}",
        f"[ -d {mount_point} ] && mountpoint -q {mount_point} && echo image mounted",
        f"{all_are_links} && [ ! -e {folder}/disk.tmp ] && echo linked",
    ]
    return "; ".join(checks)


def is_damaged(folder: str) -> str:
    """Return a shell command that tests whether Redis failed to start because of corrupt data.

    It checks the last completed startup attempt, because supervisord may be in the middle of
    another one. Data written by an incompatible server is not considered corrupt.
    """
    log = f"tail -n {LOG_LINES} {folder}/log/redis.log"
    last_outcome = f"{log} | grep -e '{LOADED}' {DAMAGED} | tail -n 1"
    return f"! {is_from_other_server(folder)} && {last_outcome} | grep -q {DAMAGED}"


def is_from_other_server(folder: str) -> str:
    """Return a shell command that tests whether the data was saved by Valkey or a newer Redis.

    This checks the file header too, because Redis reports Valkey's files as corrupt.
    """
    log = f"tail -n 50 {folder}/log/redis.log"
    saved = f"{folder}/redis/dump.rdb {folder}/redis/appendonlydir/*.rdb"

    is_too_new = f"{log} | grep -q 'handle RDB format version'"
    runs_redis = f"{log} | grep -q 'Redis version='"
    is_from_valkey = f"head -qc 6 {saved} 2>/dev/null | grep -q VALKEY"
    return f"{{ {is_too_new} || {{ {runs_redis} && {is_from_valkey}; }}; }}"


def unused_script(cluster_folder: str) -> str:
    """Return a script that lists the unused Python environments.

    An environment is in use if a host has a symlink to it, or if its path appears in the command
    line of a running process.
    """
    is_linked = f"readlink {cluster_folder}/*/env {cluster_folder}/*/etc/*.env | grep -qxF $e"
    is_running = "echo $e/ | grep -lsFf - /proc/[0-9]*/cmdline | grep -q ."
    return (
        f"for e in {cluster_folder}/env/*/.complete; do e=${{e%/.complete}}; [ -d $e ] || continue;"
        f" {is_linked} && continue; {is_running} || basename $e; done"
    )


def version(text: str) -> tuple[int, ...]:
    """Return the first version number in `text` as (major, minor, patch), or ()."""
    match = re.search(r"(\d+)\.(\d+)\.(\d+)", text)
    return tuple(int(part) for part in match.groups()) if match else ()


def dotted(version: tuple[int, ...]) -> str:
    """Format a version tuple for display."""
    return ".".join(map(str, version)) or "an unknown version"


def product(text: str) -> str:
    """Extract the product name and version, such as "Valkey 8.1", from `--version` output.

    Return "" if the output contains no version.
    """
    match = re.search(r"v=(\d+\.\d+)", text)
    if not match:
        return ""
    name = "Redis" if text.startswith("Redis") else "Valkey"
    return f"{name} {match[1]}"


def lines(text: str) -> tuple[str, ...]:
    return tuple(text.splitlines())


def smallest_number(text: str) -> int:
    """Return the smallest integer that is alone on its line, or 0 if there is none."""
    return min((int(line) for line in text.splitlines() if line.isdigit()), default=0)


def words(text: str) -> frozenset[str]:
    return frozenset(text.split())


def pairs(text: str) -> dict[str, str]:
    """Parse lines in the format `key value`."""
    rows = (line.rpartition(" ") for line in text.splitlines() if line)
    return {key: value for key, _, value in rows}


def users(text: str) -> dict[str, UserFact]:
    """Parse lines in the format `name|group|uid|comment`."""
    rows = [line.split("|", 3) for line in text.splitlines() if line]
    return {name: UserFact(group, comment, uid) for name, group, uid, comment in rows}


def paths(text: str) -> dict[str, PathFact]:
    """Parse `find` output (`path|type|mode|owner|group|target`) followed by `sha256sum` output.

    A symlink into the host's disk image is reported as the directory it points to.
    """
    listed: dict[str, PathFact] = {}
    digests: dict[str, str] = {}
    for line in text.splitlines():
        if checksum := CHECKSUM_LINE.fullmatch(line):
            digests[checksum["path"]] = checksum["sha256"]
        elif line.count("|") == 5:
            path, letter, mode, owner, group, target = line.split("|")
            listed[path] = PathFact(PATH_KINDS.get(letter, "other"), mode, owner, group, target)

    resolved = _follow_links_to_disk(listed)
    return {path: replace(fact, sha256=digests.get(path, "")) for path, fact in resolved.items()}


def _follow_links_to_disk(listed: dict[str, PathFact]) -> dict[str, PathFact]:
    """Return the facts by path, with each symlink into the disk image replaced by its target.

    A symlink whose target is missing is left out.
    """
    resolved = {}
    for path, fact in listed.items():
        is_link_to_disk = fact.target.startswith("disk/")
        if is_link_to_disk:
            target_path = f"{posixpath.dirname(path)}/{fact.target}"
            if target_path in listed:
                resolved[path] = listed[target_path]
        else:
            resolved[path] = fact
    return resolved


def disk(text: str) -> DiskFact:
    """Parse the output of `disk_script`. The only number in it is the size of the image."""
    keywords = words(text)
    return DiskFact(
        supports_loop_devices="loop" in keywords,
        has_image="image" in keywords,
        image_size=smallest_number(text),
        is_mounted="mounted" in keywords,
        holds_data="linked" in keywords,
        is_incomplete="incomplete" in keywords,
    )


def stored_config(text: str) -> StoredConfig:
    """Parse wc.json."""
    return StoredConfig.decode(upgrade_config(json_object(text)))


def library(text: str) -> LibraryFact:
    """Parse the output of `wc.cli.redis_admin check`."""
    report = json_object(text)
    return LibraryFact(
        responds=report.get("ping", False),
        loaded_version=report.get("library"),
        needed_version=report.get("needed"),
        changed_settings=tuple(report.get("changed", ())),
    )
