"""Parse the inventory's `[[programs]]` tables, which define user programs to run on the hosts.

This includes expanding the {placeholders} in their command lines.
"""

from __future__ import annotations

import re
import string
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Annotated

from faultline_common.requirements import REQUIREMENT
from provision.files.text_files import TomlValue
from provision.inventory import fields
from provision.inventory.command_lines import split

#: A setting for all hosts, or one for each host, as in `command.h1`.
ByHost = str | dict[str, str]
#: Stands for the hosts that have no setting of their own, as in `command.others`.
OTHERS = "others"
#: The prefix of a readiness check that runs a command.
RUN = "run:"
_READY = fields.text(
    r"(?s:tcp:\d{1,5}|http:\d{1,5}(/\S*)?|run:.*\S.*)?",
    '"tcp:PORT", "http:PORT/PATH" or "run:COMMAND"',
)
FILES = fields.texts("a list of paths relative to the inventory file")
PIP = fields.texts(
    'a list of packages, such as ["requests", "redis>=5"] (for a local package, list its path in'
    " `files` instead, and import it from there)",
    REQUIREMENT,
)
TEMPLATE_SUFFIX = ".j2"
_TEMPLATES = fields.texts("a list of paths that end in .j2", r"(?s:.*[^/]\.j2)")
_PACKAGES = fields.texts("a list of Debian package names", r"[a-z0-9][a-z0-9.+-]*[a-z0-9+]")
#: The other settings decide how a program starts and stops, which faults rely on.
_SUPERVISOR = fields.settings(
    {
        "priority": fields.number(0, 999),
        "startsecs": fields.number(1, 30),
        "stdout_logfile_backups": fields.number(1, 1000),
        "stdout_logfile_maxbytes": fields.text(r"\d+[KMG]B", 'a size such as "50MB"'),
        "stdout_syslog": fields.boolean(),
        "umask": fields.text("0?0[0-7][2367]", 'a mask such as "027", with no writing by others'),
    }
)


@dataclass(frozen=True, kw_only=True)
class ProgramKeys:
    """The keys of a [[programs]] table, declared like those in provision/inventory/schema.py."""

    #: The program's name, as shown by `fab status` and used by `--process`. The word count's own
    #: names, such as `redis` and `worker`, need `counting = false`.
    name: Annotated[str, fields.text(fields.NAME, fields.NAME_ALLOWED)]
    #: The command that runs the program in the foreground. It is not passed to a shell. To vary it
    #: by host, set `command.h1` and `command.others`.
    command: Annotated[ByHost, fields.or_table(fields.text(r"(?s:.*\S.*)", "a command line"))]
    #: A command that initializes the data directory, before the first start and after
    #: `restart --empty`. It is retried in a clean directory until it succeeds.
    init: Annotated[ByHost, fields.or_table(fields.text(r"(?s:.*)", "a command line"))] = ""
    #: How to tell that the program can serve requests. A `run:` check must exit with code 0 within
    #: 10 s. By default, a program is ready once it has run for a second.
    ready: Annotated[ByHost, fields.or_table(_READY)] = ""
    #: The hosts that run the program. By default, all of them do.
    hosts: Annotated[tuple[str, ...], fields.texts("a list of host names")] = ()
    #: Extra files and directories to copy to the hosts, up to 256 MiB in total. A file next to the
    #: inventory is copied automatically if a command or variable mentions it.
    files: Annotated[tuple[str, ...], FILES] = ()
    #: Environment variables for `command`, `init` and `ready`.
    environment: Annotated[tuple[tuple[str, str], ...], fields.variables()] = ()
    #: Python packages to install in a virtual environment for the program. By default, it uses the
    #: system's `python3`. A package that has no wheel is built on the controller, and must be pure
    #: Python.
    pip: Annotated[tuple[str, ...], PIP] = ()
    #: Jinja templates to render for each host. The results are copied like `files`, without the
    #: `.j2` in their names.
    templates: Annotated[tuple[str, ...], _TEMPLATES] = ()
    #: Debian packages to install on SSH hosts. On local hosts, they must already be installed.
    packages: Annotated[tuple[str, ...], _PACKAGES] = ()
    #: Settings for the program's section in supervisord's configuration.
    supervisor: Annotated[fields.Variables, _SUPERVISOR] = ()

    @property
    def by_host(self) -> dict[str, dict[str, str]]:
        """The values of `command`, `init` and `ready`, each by host name or OTHERS."""
        settings = {"command": self.command, "init": self.init, "ready": self.ready}
        return {
            key: setting if isinstance(setting, dict) else {OTHERS: setting}
            for key, setting in settings.items()
        }

    def role(self, host: str) -> Role:
        """Return the commands that apply to a host."""
        lines = {}
        for key, setting in self.by_host.items():
            lines[key] = setting.get(host, setting.get(OTHERS, ""))
        return Role(host, **lines)


#: The names of the word count's processes, groups and logs. They are free if counting is disabled.
WORD_COUNT = re.compile("redis|sentinel|driver|repair|commands|scaler|(extra-)?workers?(-.*)?")

#: The placeholders available in addition to host names. `${...}` is left untouched.
VALUES = ("host", "address", "number", "data")
_VALUE = re.compile(r"(?<!\$)\{(?P<name>[\w-]+)\}")
#: A placeholder that expands to one item per host.
_LIST = re.compile(r"\{(?P<hosts>all|peers):(?P<text>(?:[^{}]|\{[\w-]+\})*)\}")


@dataclass(frozen=True)
class Role:
    """A program's commands for one host, before their placeholders are expanded.

    `init` and `ready` may be empty.
    """

    host: str
    command: str
    init: str
    ready: str

    @property
    def lines(self) -> dict[str, str]:
        """The non-empty command lines, keyed by "command", "init" or "ready"."""
        check = self.ready.removeprefix(RUN) if self.ready.startswith(RUN) else ""
        lines = {"command": self.command, "init": self.init, "ready": check}
        return {key: line for key, line in lines.items() if line.strip()}

    @property
    def ready_port(self) -> int | None:
        """The port that a `tcp:` or `http:` readiness check connects to."""
        check = re.match(r"(?:tcp|http):(?P<port>\d+)", self.ready)
        return int(check["port"]) if check else None


@dataclass(frozen=True)
class UserProgram:
    """A user-defined program. It has a `Role` for each host, which holds that host's commands."""

    name: str
    roles: tuple[Role, ...]
    files: tuple[str, ...]
    environment: tuple[tuple[str, str], ...]
    pip: tuple[str, ...] = ()
    templates: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    supervisor: fields.Variables = ()
    #: True for the programs that run a solution. They can start in any order, and never daemonize.
    of_solution: bool = False
    #: True if it gets the course's packages, which depend on the host's Python, instead of `pip`.
    uses_course_packages: bool = False

    @property
    def hosts(self) -> tuple[str, ...]:
        return tuple(role.host for role in self.roles)

    def on(self, host: str) -> Role:
        return self.roles[self.hosts.index(host)]

    @property
    def lines(self) -> list[tuple[str, str]]:
        """The program's command lines from all hosts, without duplicates.

        Each item is a (key, line) pair, where the key is "command", "init" or "ready".
        """
        lines: list[tuple[str, str]] = []
        for role in self.roles:
            lines += role.lines.items()
        return list(dict.fromkeys(lines))


def read_programs(
    tables: TomlValue, host_names: list[str], problems: list[str], *, counting: bool = True
) -> tuple[UserProgram, ...]:
    """Parse the `[[programs]]` tables, appending any errors to `problems`."""
    programs: dict[str, UserProgram] = {}
    for where, keys in fields.read_array("programs", tables, ProgramKeys, problems):
        errors = list(_name_errors(keys.name, used_names=programs, counting=counting))
        if host_names:  # an inventory without hosts has already been reported
            program = _program(keys, host_names)
            programs[program.name] = program
            errors += _host_errors(keys, program, host_names)
            errors += _command_errors(program, host_names)

        for error in dict.fromkeys(errors):  # several hosts' commands may have the same mistake
            problems.append(f"{where} {error}")
    return tuple(programs.values())


def _program(keys: ProgramKeys, host_names: list[str]) -> UserProgram:
    if keys.hosts:
        host_names = [host for host in host_names if host in keys.hosts]
    roles = tuple(keys.role(host) for host in host_names)
    settings = keys.files, keys.environment, keys.pip, keys.templates, keys.packages
    return UserProgram(keys.name, roles, *settings, keys.supervisor)


def _name_errors(name: str, used_names: Collection[str], *, counting: bool) -> Iterator[str]:
    reserved = f'The name "{name}" is reserved by faultline.'
    if name == "supervisord":
        yield f"{reserved} Choose another."
    elif counting and WORD_COUNT.fullmatch(name):
        yield f"{reserved} Choose another, or set counting = false under [cluster]."

    if name in used_names:
        yield f'The name "{name}" is already used by another program.'


def _host_errors(keys: ProgramKeys, program: UserProgram, host_names: list[str]) -> Iterator[str]:
    """Yield an error for each wrong host in a program's table, and for hosts without a command."""
    for host in sorted(set(keys.hosts) - set(host_names)):
        yield f'Unknown host "{host}" in the hosts list. {fields.nearest(host, host_names)}'

    # A key such as `command.h1` must end in one of the program's hosts, or in "others".
    valid_suffixes = [*program.hosts, OTHERS]
    for key, setting in keys.by_host.items():
        for host in sorted(setting.keys() - valid_suffixes):
            hint = fields.nearest(host, valid_suffixes)
            yield f'{key}.{host} is set, but the program does not run on "{host}". {hint}'

    without_command = [role.host for role in program.roles if not role.command]
    if without_command:
        yield (
            f"No command is set for {', '.join(without_command)}. Add command.{OTHERS}, or use"
            " hosts = [...] to limit where the program runs."
        )


def _command_errors(program: UserProgram, host_names: list[str]) -> Iterator[str]:
    for key, line in program.lines:
        yield from line_errors(key, line, host_names)


def line_errors(key: str, line: str, host_names: list[str]) -> Iterator[str]:
    """Yield an error for each mistake in the quotes or placeholders of the command line `key`."""
    try:
        if not split(line):
            yield f"{key} is empty."
    except ValueError as error:
        yield f"{key} {error}."

    for hint in misspelt(line, host_names):
        yield f"{key}: {hint}"


def misspelt(text: str, hosts: Collection[str]) -> Iterator[str]:
    """Yield a hint for each placeholder that looks like a typo.

    Other text in braces is left alone, because the program may give it a meaning.
    """
    for name in _VALUE.findall(text):
        if name in VALUES or name in hosts:
            continue

        if any(_differ_only_in_number(name, host) for host in hosts):
            yield f"Unknown host {{{name}}}. Choose from {', '.join(hosts)}."
        elif similar := _similar_placeholder(name):
            yield f"Unknown placeholder {{{name}}}. Did you mean {{{similar}}}?"


def _similar_placeholder(name: str) -> str:
    """Return the placeholder that `name` may be a typo for, or "". None of them has a hyphen."""
    if "-" in name:
        return ""
    matches = get_close_matches(name, VALUES, n=1, cutoff=0.7)
    return matches[0] if matches else ""


def _differ_only_in_number(name: str, other: str) -> bool:
    """Return True for names such as h1 and h7."""
    are_numbered = name[-1].isdigit() and other[-1].isdigit()
    return are_numbered and name.rstrip(string.digits) == other.rstrip(string.digits)


def fill(
    text: str,
    host: str,
    program_addresses: Mapping[str, str],
    data: str,
    all_addresses: Mapping[str, str],
) -> str:
    """Expand the placeholders in `text`, a setting of a program that runs on `host`.

    `program_addresses` maps the hosts that run the program to their addresses. `all_addresses` does
    the same for the whole cluster.

    - {host}, {address}, {number} and {data} describe `host`.
    - {h1} is the address of the host h1.
    - {all:TEXT} repeats TEXT for each host that runs the program, separated by commas.
    - {peers:TEXT} is like {all:TEXT}, but leaves out `host`.
    - {all:80} is short for {all:{address}:80}, and likewise for {peers:80}.
    """
    program_hosts = list(program_addresses)

    def expand_values(template: str, for_host: str) -> str:
        values = {
            **all_addresses,
            "host": for_host,
            "address": program_addresses[for_host],
            "number": str(program_hosts.index(for_host) + 1),
            "data": data,
        }
        # Anything else in braces is left as it is.
        return _VALUE.sub(lambda match: values.get(match["name"], match[0]), template)

    def expand_list(match: re.Match[str]) -> str:
        template = match["text"]
        if template.isdigit():
            template = "{address}:" + template

        members = program_hosts
        if match["hosts"] == "peers":
            members = [member for member in members if member != host]
        return ",".join(expand_values(template, member) for member in members)

    with_lists = _LIST.sub(expand_list, text)
    return expand_values(with_lists, host)
