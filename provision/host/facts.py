"""The facts about a host, which provisioning compares with the desired state.

The agent gathers most of them (provision/agent/facts.py). The rest come from shell commands, mostly
because they are needed before the host has a Python. Those commands are joined into a script that
prints a marker line before each output. Nothing here modifies the host.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence
from copy import replace
from dataclasses import dataclass
from typing import Any

from msgspec import structs

from faultline_common.files.json_object import json_object
from faultline_migrations import FORMAT
from faultline_migrations.rosters import upgrade_config
from provision import system_programs
from provision.agent.facts import GATHER_SECONDS, GatherFacts, HostFacts
from provision.agent.inspection import Inspect
from provision.agent.protocol import Request
from provision.connect.agent import AgentError
from provision.connect.contract import Connector
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.connect.placement import MARK
from provision.host.layout import (
    managed_paths,
    readiness_checks,
    secret_path,
)
from provision.host.probes import integrity, server_commands
from provision.host.probes.server_commands import exposed_script
from provision.host.probes.stored_config import StoredConfig
from provision.inventory.schema import Host, Inventory
from provision.software import bundles
from provision.software.wheels import Bundle, Platform

#: Sends a host a request that changes nothing, for facts that depend on the earlier stages.
Ask = Callable[[Request[Any]], Any]
MARKER = "=== faultline fact "
REDIS_AT_LEAST = (7, 0, 0)  # the first version with function libraries
#: Prints the installed packages, and the virtual packages that they provide.
LIST_PACKAGES = (
    "dpkg-query -W -f '${db:Status-Status} ${Package} ${Provides}\\n'"
    " | sed -n 's/([^)]*)//g; s/,//g; s/^installed //p'"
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


class Facts(HostFacts, frozen=True, kw_only=True):
    """The observed state of one host. If it has no Python, only the fields below are known."""

    may_install: bool = False  # whether provisioning can install packages
    package_manager: str = ""  # a key of system_programs.INSTALL, or ""
    missing: tuple[str, ...] = ()  # required programs that are not installed
    packages: frozenset[str] = frozenset()  # the installed Debian packages, if a program needs any
    server: str = ""  # the Redis server's path
    server_banner: str = ""  # what it prints for --version
    server_problems: tuple[str, ...] = ()  # with the inventory's server, Raft module or Python
    systemd: bool = False
    wrong_trees: frozenset[str] = frozenset()  # directories with a wrong owner or mode inside
    is_noexec: bool = False  # whether the data directory's file system forbids running programs
    lacks_address: bool = False  # whether none of an SSH host's interfaces has its address
    library: LibraryFact = LibraryFact()
    foreign: frozenset[str] = frozenset()  # directories at our paths that we did not create
    #: Which of the base directory and its parents non-root users can modify.
    exposed: frozenset[str] = frozenset()
    config: StoredConfig = StoredConfig()  # what `wc_json` says
    stale: bool = False  # whether the host has changed since these facts were gathered

    @property
    def redis(self) -> tuple[int, ...]:
        """The Redis server's version."""
        return version(self.server_banner)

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


def gather(cluster: Hosts, host: Host) -> Facts:
    """Gather all facts about a host in one round trip. Raises ConnectorError."""
    inventory = cluster.inventory
    connector = cluster.connector(host)
    # A host can have files and processes even if its namespace is missing (--check, --limit).
    outside = connector.lacks_network

    shell_facts = _shell_facts(inventory, host)
    request = GatherFacts(
        paths=managed_paths(inventory, host),
        users=[inventory.worker_user, inventory.redis_user],
        one_user=inventory.cluster.one_user,
        inspect=_inspect_request(inventory, host),
        script=_script(shell_facts),
    )
    try:
        reply = cluster.call(host, request, outside=outside)
    except AgentError:
        facts = gather_with_shell(connector, shell_facts, outside=outside)
        lacks_python = any(name.startswith("python") for name in facts.missing)
        if lacks_python:
            return facts
        raise

    values = structs.asdict(reply.facts) | _parse(shell_facts, reply.script_output)
    return Facts(**values, config=stored_config(reply.facts.wc_json))


def _inspect_request(inventory: Inventory, host: Host) -> Inspect:
    ports = [inventory.redis.port]
    if inventory.redis.replication == "wait":
        ports.append(inventory.redis.sentinel_port)
    return Inspect(checks=readiness_checks(inventory, host), address=host.address, ports=ports)


def gather_with_shell(connector: Connector, facts: Sequence[Fact], *, outside: bool) -> Facts:
    """Gather some facts without the agent. `outside` is passed on to the connector."""
    result = connector.run(_script(facts), outside=outside, timeout=GATHER_SECONDS)
    return Facts(**_parse(facts, result.stdout))


def _script(facts: Sequence[Fact]) -> str:
    commands = []
    for fact in facts:
        print_marker = f"printf '\\n%s\\n' {shlex.quote(MARKER + fact.name)}"
        run_quietly = f"{{ {fact.command}\n}} 2>/dev/null </dev/null"
        commands += [print_marker, run_quietly]
    commands.append("true")  # the script must succeed even if the last fact's command fails
    return "\n".join(commands)


def _parse(facts: Sequence[Fact], script_output: str) -> dict[str, Any]:
    outputs = _split_at_markers(script_output)
    return {fact.name: fact.parse(outputs.get(fact.name, "")) for fact in facts}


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
    needs_packages = any(program.packages for program in inventory.programs)

    return [
        Fact("may_install", find_apt, bool),
        Fact("packages", LIST_PACKAGES if needs_packages else ":", words),
        Fact("package_manager", system_programs.MANAGER, str.strip),
        Fact("missing", list_missing, lines),
        Fact("server", f"echo {server}", str.strip),
        Fact("server_banner", f"{run_server} --version", str),
        Fact("server_problems", server_commands.problems_script(inventory), lines),
        Fact("systemd", "[ -d /run/systemd/system ] && echo yes", bool),
    ]


def _shell_facts(inventory: Inventory, host: Host) -> list[Fact]:
    return [
        *machine_facts(inventory, host),
        *placement_facts(inventory, host),
        Fact("wrong_trees", integrity.wrong_trees_script(inventory, host), words),
        Fact("foreign", _foreign_folders_script(inventory, host), words),
        Fact("exposed", exposed_script(host.data, inventory.cluster.one_user), words),
        Fact("library", _library_command(inventory, host), library),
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


def _foreign_folders_script(inventory: Inventory, host: Host) -> str:
    """Return a script that prints the cluster's or the host's directory if it is not ours."""
    folders = f"{inventory.cluster_folder(host)} {inventory.folder(host)}"
    return f"{OURS}\nfor f in {folders}; do [ ! -d $f ] || ours $f {host.data} || echo $f; done"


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


def words(text: str) -> frozenset[str]:
    return frozenset(text.split())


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
