"""Parse the inventory's `[[programs]]` tables, which define user programs to run on the hosts."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from provision.inventory import command_lines, fields
from wc.core.requirements import REQUIREMENT

#: Keys that can be set per host, as in `command.h1`, with `command.others` as the fallback.
BY_HOST = ("command", "init", "ready")
OTHERS, RUN = "others", "run:"
_READY = fields.text(
    r"(?s)(tcp:\d{1,5}|http:\d{1,5}(/\S*)?|run:.*\S.*)?",
    '"tcp:PORT", "http:PORT/PATH" or "run:COMMAND"',
)
_PIP = fields.texts('a list of packages, such as ["requests", "redis>=5"]', REQUIREMENT)
TABLE = {
    "name": fields.text(fields.NAME, fields.NAME_ALLOWED),
    "command": fields.or_table(fields.text(r"(?s).*\S.*", "a command line")),
    "init": fields.or_table(fields.text(r"(?s).*", "a command line")).or_default(""),
    "ready": fields.or_table(_READY).or_default(""),
    "hosts": fields.texts("a list of host names").or_default(()),  # default: all hosts
    "files": fields.texts("a list of paths relative to the inventory file").or_default(()),
    "environment": fields.variables().or_default(()),
    "pip": _PIP.or_default(()),
}
#: The names of the word count's processes, groups and logs. They are free if counting is disabled.
WORD_COUNT = re.compile("redis|sentinel|driver|repair|commands|scaler|(extra-)?workers?(-.*)?")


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
            if not command_lines.split(line):
                yield f"{key} is empty."
        except ValueError:  # shlex does not report which quote
            yield f"{key} has an unclosed quote."
        yield from (f"{key}: {hint}" for hint in command_lines.misspelt(line, hosts))


def shell_problems(programs: Sequence[UserProgram]) -> Iterator[str]:
    """Yield an error for each command line that uses unquoted shell syntax.

    Only `fab provision` checks this, so that other commands keep working on a cluster that is
    already running.
    """
    for program in programs:
        for key, line in program.lines:
            if word := command_lines.shell_word(line, dict(program.environment)):
                yield (
                    f"[[programs]] {program.name}: {key} is not run by a shell, so {word} would be"
                    " passed literally. To use shell syntax, wrap the line in `sh -c '...'`."
                    " Otherwise, quote the argument."
                )
