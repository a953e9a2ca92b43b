"""Parse the inventory's `[[programs]]` tables, which define user programs to run on the hosts.

This includes splitting their command lines, and expanding the {placeholders} in them.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Annotated, Any

from faultline_common.requirements import REQUIREMENT
from provision.inventory import fields

#: Keys that can be set per host, as in `command.h1`, with `command.others` as the fallback.
BY_HOST = ("command", "init", "ready")
ByHost = str | dict[str, str]
OTHERS, RUN = "others", "run:"
_READY = fields.text(
    r"(?s)(tcp:\d{1,5}|http:\d{1,5}(/\S*)?|run:.*\S.*)?",
    '"tcp:PORT", "http:PORT/PATH" or "run:COMMAND"',
)
FILES = fields.texts("a list of paths relative to the inventory file")
PIP = fields.texts('a list of packages, such as ["requests", "redis>=5"]', REQUIREMENT)


class ProgramKeys:
    """The keys of a [[programs]] table, declared like those in provision/inventory/schema.py."""

    #: The program's name, as shown by `fab status` and used by `--process`. The word count's own
    #: names, such as `redis` and `worker`, need `counting = false`.
    name: Annotated[str, fields.text(fields.NAME, fields.NAME_ALLOWED)]
    #: The command that runs the program in the foreground. It is not passed to a shell. To vary it
    #: by host, set `command.h1` and `command.others`.
    command: Annotated[ByHost, fields.or_table(fields.text(r"(?s).*\S.*", "a command line"))]
    #: A command that initializes the data directory, before the first start and after
    #: `restart --empty`. It is retried in a clean directory until it succeeds.
    init: Annotated[ByHost, fields.or_table(fields.text(r"(?s).*", "a command line"))] = ""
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
    #: system's `python3`.
    pip: Annotated[tuple[str, ...], PIP] = ()


TABLE = fields.of_table(ProgramKeys)
#: The names of the word count's processes, groups and logs. They are free if counting is disabled.
WORD_COUNT = re.compile("redis|sentinel|driver|repair|commands|scaler|(extra-)?workers?(-.*)?")

#: The placeholders available in addition to host names. `${...}` is left untouched.
VALUES = ("host", "address", "number", "data")
_VALUE = re.compile(r"(?<!\$)\{([\w-]+)\}")
#: A placeholder that expands to one item per host.
_LIST = re.compile(r"\{(all|peers):((?:[^{}]|\{[\w-]+\})*)\}")
_QUOTED = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.""", re.DOTALL)
#: Shell operators and redirections. Lookalikes such as Redis's `>password` are normal arguments.
_SHELL = re.compile(r"(?<!\S)(?:[|&;<>]+|\d>>?|[\d&]?>>?[&/]\S+|>>?\S+\.(?:log|out|txt))(?!\S)")
_VARIABLE = re.compile(r"\$\{?(\w+)\}?")
_ASSIGNMENT = re.compile(r"\s*([A-Za-z_]\w*=)")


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


@dataclass(frozen=True)
class UserProgram:
    """A user-defined program. It has a `Role` for each host, which holds that host's commands."""

    name: str
    roles: tuple[Role, ...]
    files: tuple[str, ...]
    environment: tuple[tuple[str, str], ...]
    pip: tuple[str, ...] = ()
    #: True for the programs that run a solution. They can start in any order, and never daemonize.
    of_solution: bool = False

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
        return list(dict.fromkeys(pair for role in self.roles for pair in role.lines.items()))


def read_programs(
    tables: Any, hosts: list[dict[str, Any]], problems: list[str], *, counting: bool = True
) -> tuple[UserProgram, ...]:
    """Parse the `[[programs]]` tables, appending any errors to `problems`."""
    if not isinstance(tables, list):
        problems.append(
            "[programs] must be an array of tables. Start each program with [[programs]]."
        )
        return ()
    host_names = [host["name"] for host in hosts if "name" in host]
    programs: dict[str, UserProgram] = {}
    for number, table in enumerate(tables, 1):
        label = table.get("name", number) if isinstance(table, dict) else number
        where = f"[[programs]] {label}:"
        values = fields.read_table(where, table, TABLE, problems)
        if values.keys() < TABLE.keys():
            continue
        name, found = values["name"], []
        if name == "supervisord" or (counting and WORD_COUNT.fullmatch(name)):
            advice = "" if name == "supervisord" else ", or set counting = false under [cluster]"
            found.append(f'The name "{name}" is reserved by faultline. Choose another{advice}.')
        if name in programs:
            found.append(f'The name "{name}" is already used by another program.')
        if host_names:  # if empty, an error has already been reported
            roles = _roles(values, host_names, found)
            others = {key: values[key] for key in ("files", "environment", "pip")}
            programs[name] = UserProgram(name, roles, **others)
            found += _command_errors(programs[name], host_names)
        problems.extend(f"{where} {problem}" for problem in dict.fromkeys(found))
    return tuple(programs.values())


def _roles(values: dict[str, Any], hosts: list[str], problems: list[str]) -> tuple[Role, ...]:
    for host in sorted(set(values["hosts"]) - set(hosts)):
        problems.append(f'Unknown host "{host}" in the hosts list. {fields.nearest(host, hosts)}')
    own = [host for host in hosts if host in (values["hosts"] or hosts)]
    texts = {}
    for key in BY_HOST:
        table = values[key] if isinstance(values[key], dict) else {OTHERS: values[key]}
        for host in sorted(table.keys() - {*own, OTHERS}):
            hint = fields.nearest(host, [*own, OTHERS])
            problems.append(
                f'{key}.{host} is set, but the program does not run on "{host}". {hint}'
            )
        texts[key] = {host: table.get(host, table.get(OTHERS, "")) for host in own}
    if without := [host for host in own if not texts["command"][host]]:
        problems.append(
            f"No command is set for {', '.join(without)}. Add command.{OTHERS}, or use"
            " hosts = [...] to limit where the program runs."
        )
    return tuple(Role(host, **{key: texts[key][host] for key in BY_HOST}) for host in own)


def _command_errors(program: UserProgram, hosts: list[str]) -> Iterator[str]:
    for key, line in program.lines:
        try:
            if not split(line):
                yield f"{key} is empty."
        except ValueError:  # shlex does not report which quote
            yield f"{key} has an unclosed quote."
        yield from (f"{key}: {hint}" for hint in misspelt(line, hosts))


def shell_problems(programs: Sequence[UserProgram]) -> Iterator[str]:
    """Yield an error for each command line that uses unquoted shell syntax.

    Only `fab provision` checks this, so that other commands keep working on a cluster that is
    already running.
    """
    for program in programs:
        for key, line in program.lines:
            if word := shell_word(line, dict(program.environment)):
                yield (
                    f"[[programs]] {program.name}: {key} is not run by a shell, so {word} would be"
                    " passed literally. To use shell syntax, wrap the line in `sh -c '...'`."
                    " Otherwise, quote the argument."
                )


def split(line: str) -> tuple[str, ...]:
    """Split a command line into arguments. Raises ValueError if a quote is unclosed.

    Newlines count as spaces, and a trailing backslash continues the line, as in a shell.
    """

    def joined(quoted: re.Match[str]) -> str:
        if quoted[0].startswith("'"):
            return quoted[0]
        return re.sub(r"\\\n|(\\.)", r"\1", quoted[0])

    return tuple(shlex.split(_QUOTED.sub(joined, line)))


def shell_word(line: str, variables: Collection[str]) -> str:
    """Look for unquoted shell syntax in `line`, such as `>` or `$HOME`.

    Return the matching text, or "" if there is none.
    """
    bare = _QUOTED.sub(lambda quoted: "" if quoted[0] == "\\\n" else "''", line)
    known = {*variables, "HOME", "HOSTNAME", "PATH", "PWD", "USER"}
    found = [match[0] for match in _VARIABLE.finditer(bare) if match[1] in known]
    found += _SHELL.findall(bare)
    found += [match[1]] if (match := _ASSIGNMENT.match(bare)) else []
    return found[0] if found else ""


def misspelt(text: str, hosts: Collection[str]) -> Iterator[str]:
    """Yield a hint for each placeholder that looks like a typo."""
    stems = {host.rstrip("0123456789") for host in hosts if host[-1].isdigit()}
    for name in _VALUE.findall(text):
        if name in VALUES or name in hosts:
            continue
        if name[-1].isdigit() and name.rstrip("0123456789") in stems:
            yield f"Unknown host {{{name}}}. Choose from {', '.join(hosts)}."
        elif "-" not in name and (close := get_close_matches(name, VALUES, n=1, cutoff=0.7)):
            yield f"Unknown placeholder {{{name}}}. Did you mean {{{close[0]}}}?"


def fill(
    text: str, host: str, addresses: Mapping[str, str], data: str, everyone: Mapping[str, str]
) -> str:
    """Expand the placeholders in `text` for one host.

    `addresses` gives the address of each host that runs the program. `everyone` gives the address
    of every host in the cluster, and is used to expand {NAME}.

    {all:TEXT} expands TEXT once for each host that runs the program, and joins the results with
    commas. {peers:TEXT} does the same but skips the current host. In both placeholders, a bare port
    number is short for {address}:PORT.
    """

    def fill_for(name: str, part: str) -> str:
        number = str(list(addresses).index(name) + 1)
        own = zip(VALUES, (name, addresses[name], number, data), strict=True)
        values = {**everyone, **dict(own)}
        return _VALUE.sub(lambda match: values.get(match[1], match[0]), part)

    def join(match: re.Match[str]) -> str:
        part = f"{{address}}:{match[2]}" if match[2].isdigit() else match[2]
        return ",".join(
            fill_for(name, part) for name in addresses if match[1] == "all" or name != host
        )

    return fill_for(host, _LIST.sub(join, text))
