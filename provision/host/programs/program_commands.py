"""Build the commands with which root runs a fault, or `fab exec --process`, as a user's program.

They go through a script that program_files.py has installed, so that the program's variables, which
may be secret, never appear on a command line.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from faultline_common.reporting.output import with_program_name
from provision.host.layout import ProgramPaths
from provision.host.programs import isolation_prefix, program_files
from provision.inventory.fault_tables import SEED, FaultTable
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Host, Inventory


class CommandLines(NamedTuple):
    """A fault's commands on one host. `check` fails if the others cannot run there.

    `files` has the checksum of each file that they mention, as it is now on the controller.
    """

    check: list[str]
    inject: list[str]
    heal: list[str]
    files: dict[str, int]


def run_as(
    inventory: Inventory, host: Host, program: UserProgram, command: Sequence[str]
) -> list[str]:
    """Return the arguments with which root runs a command with a program's user and environment."""
    script = ProgramPaths(inventory.folder(host), program.name).runner
    message = f"This host cannot run commands as {program.name} yet. Run `fab provision`."
    require_script = _require(f"[ -e {script} ]", with_program_name(message))
    guard = f'{require_script}; exec "$@"'

    prefix = isolation_prefix.for_program(inventory, host, program.name)
    return ["sh", "-c", guard, "sh", *prefix, "sh", script, *command]


def of_fault(inventory: Inventory, host: Host, fault: FaultTable, seed: int) -> CommandLines:
    """Return a fault's commands, with their placeholders filled in."""
    program = inventory.program(fault.program)

    def words_of(line: str) -> list[str]:
        return program_files.words_of(inventory, host, program, SEED.sub(str(seed), line))

    inject = words_of(fault.inject)
    heal = words_of(fault.heal)
    check = ["sh", "-c", _check_script(inject, heal)]

    return CommandLines(
        check=run_as(inventory, host, program, check),
        inject=run_as(inventory, host, program, inject),
        heal=run_as(inventory, host, program, heal) if heal else [],
        files=program_files.checksums_of_named_files(inventory, host, program, [*inject, *heal]),
    )


def _check_script(inject: list[str], heal: list[str]) -> str:
    """Return a script that finds the mistakes that would make a fault impossible to heal."""
    executables = inject[:1]
    if heal and "/" not in heal[0]:  # a path may not exist until `inject` has created it
        executables.append(heal[0])

    lines = []
    for executable in executables:
        message = f"{executable} was not found. Install it on this host, or correct the fault."
        lines.append(_require(f"command -v -- {shlex.quote(executable)} >/dev/null", message))
    return "\n".join(lines)


def _require(condition: str, message: str) -> str:
    """Return a shell command that exits with a message unless a condition holds."""
    return f"{condition} || {{ printf '%s\\n' {shlex.quote(message)} >&2; exit 127; }}"
