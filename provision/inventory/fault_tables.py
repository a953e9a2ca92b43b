"""Parse the inventory's `[[faults]]` tables, which define faults as the user's own commands."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Annotated

from provision.files.text_files import TomlValue
from provision.inventory import fields
from provision.inventory.programs import UserProgram, line_errors

#: The placeholder for the number from which a fault's commands should make their random choices.
#: As with the other placeholders, `${seed}` is left to the shell.
SEED = re.compile(r"(?<!\$)\{seed\}")
#: The values of `stop`.
NEVER = "never"
DURING_COMMANDS = "during-commands"
UNTIL_HEALED = "until-healed"
#: How long a command may take, unless the inventory says otherwise.
TIMEOUT_SECONDS = 30

_NAME = fields.text(
    r"[a-z][a-z0-9-]{0,31}", "1 to 32 lowercase letters, digits or hyphens, starting with a letter"
)
_COMMAND = fields.text(r"(?s:.*\S.*)", "a command line")


@dataclass(frozen=True, kw_only=True)
class FaultTable:
    """The keys of a [[faults]] table, declared like those in provision/inventory/schema.py."""

    #: The fault's name, as used by `fab inject` and `chaos(faults=...)`.
    name: Annotated[str, _NAME]
    #: The program that the fault targets. The commands run as its user, with its directory, files
    #: and environment. You can leave this out if you have only one program.
    program: Annotated[str, fields.text(fields.NAME, "the name of one of your programs")] = ""
    #: The command that injects the fault. It is not passed to a shell.
    inject: Annotated[str, _COMMAND]
    #: The command that undoes the fault. It must be idempotent, because it is retried until it
    #: succeeds, and also runs after `inject` has failed. Without it, the fault is a one-off.
    heal: Annotated[str, _COMMAND] = ""
    #: When to keep the program stopped: never, while either command runs, or from the start of
    #: `inject` until `heal` has succeeded.
    stop: Annotated[str, fields.choice(NEVER, DURING_COMMANDS, UNTIL_HEALED)] = NEVER
    #: Whether the fault may make the program exit. If so, an exit on that host is not reported
    #: while the fault is active.
    may_exit: Annotated[bool, fields.boolean()] = False
    #: How many seconds each command may take before it is killed.
    timeout_seconds: Annotated[int, fields.number(1, 3600)] = TIMEOUT_SECONDS
    #: How many of your faults a search may keep active at once, if this fault is one of them.
    max_active: Annotated[int, fields.number(1, 99)] = 1

    @property
    def lines(self) -> dict[str, str]:
        """The fault's command lines, keyed by "inject" or "heal"."""
        lines = {"inject": self.inject, "heal": self.heal}
        return {key: line for key, line in lines.items() if line}

    @property
    def uses_seed(self) -> bool:
        return any(SEED.search(line) for line in self.lines.values())


def read_faults(
    tables: TomlValue, programs: Sequence[UserProgram], host_names: list[str], problems: list[str]
) -> tuple[FaultTable, ...]:
    """Parse the `[[faults]]` tables, appending any errors to `problems`."""
    faults: dict[str, FaultTable] = {}
    for where, declared in fields.read_array("faults", tables, FaultTable, problems):
        fault = declared
        if not fault.program and len(programs) == 1:
            fault = replace(fault, program=programs[0].name)

        if fault.name in faults:
            problems.append(f'{where} The name "{fault.name}" is already used by another fault.')
        problems += [f"{where} {error}" for error in _errors(fault, programs, host_names)]
        faults[fault.name] = fault
    return tuple(faults.values())


def _errors(
    fault: FaultTable, programs: Sequence[UserProgram], host_names: list[str]
) -> Iterator[str]:
    if fault.stop == UNTIL_HEALED and not fault.heal:
        yield f'stop = "{UNTIL_HEALED}" needs a heal command. Add one, or use "{DURING_COMMANDS}".'

    program_names = [program.name for program in programs]
    if fault.program not in program_names:
        yield _unknown_program(fault.program, program_names)

    for key, line in fault.lines.items():
        yield from line_errors(key, line, host_names)


def _unknown_program(name: str, names: list[str]) -> str:
    if not names:
        return "A fault must target one of your programs. Add a [[programs]] table."
    if not name:
        return f"program is missing. Choose from {', '.join(names)}."
    return f'Unknown program "{name}". {fields.nearest(name, names)}'
