"""Build the commands with which root runs a fault, or `fab exec --process`, as a user's program.

They go through a script that program_files.py has installed, so that the program's variables, which
may be secret, never appear on a command line.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from faultline_common.reporting.output import with_program_name
from provision.agent.programs import restore
from provision.agent.programs.copied_files import CHECKSUM
from provision.host.layout import ProgramPaths
from provision.host.programs import isolation_prefix
from provision.host.programs.program_files import Installation
from provision.host.programs.project_files import ProjectFiles
from provision.inventory.fault_tables import SEED, FaultTable
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Host, Inventory


class CommandLines(NamedTuple):
    """A fault's commands on one host. `check` runs first, and fails if the others cannot run.

    `files` has the checksum of each file that they mention, as it is now on the controller.
    """

    check: list[str]
    inject: list[str]
    heal: list[str]
    files: dict[str, int]


def run_as(
    inventory: Inventory, host: Host, program: UserProgram, command: Sequence[str], setup: str = ""
) -> list[str]:
    """Return the arguments with which root runs a command with a program's user and environment.

    `setup` is a shell command that the user runs first, before entering the program's directory.
    """
    script = ProgramPaths(inventory.folder(host), program.name).runner
    message = f"This host cannot run commands as {program.name} yet. Run `fab provision`."
    require_script = _require(f"[ -e {script} ]", with_program_name(message))

    prefix = isolation_prefix.for_program(inventory, host, program.name)
    as_user = _after(f"{setup} || exit 1") if setup else []
    return [*_after(require_script), *prefix, *as_user, "sh", script, *command]


def _after(script: str) -> list[str]:
    """Return a prefix that runs a shell script before the rest of the command."""
    return ["sh", "-c", f'{script}; exec "$@"', "sh"]


def of_fault(inventory: Inventory, host: Host, fault: FaultTable, seed: int) -> CommandLines:
    """Return a fault's commands, with their placeholders filled in."""
    program = inventory.program(fault.program)
    folder = inventory.folder(host)
    installation = Installation(program, inventory, host)
    paths = installation.paths

    inject = installation.words(SEED.sub(str(seed), fault.inject))
    heal = installation.words(SEED.sub(str(seed), fault.heal))
    check = ["sh", "-c", _check_script(inject, heal)]
    inject_files = installation.named_files(inject)
    heal_files = installation.named_files(heal)
    copied = [name for name in (*inject_files, *heal_files) if name not in installation.templates]
    sources = ProjectFiles(inventory).read_all(copied)

    # Only healing may unlock the directory, because another fault may have locked it on purpose.
    is_locked = f"[ -d {paths.work} ] && [ ! -x {paths.work} ]"
    before_inject = f"{is_locked} || {_restore_script(folder, paths, inject_files)}"
    before_heal = _restore_script(folder, paths, heal_files)

    return CommandLines(
        check=run_as(inventory, host, program, check, before_inject),
        inject=run_as(inventory, host, program, inject),
        heal=run_as(inventory, host, program, heal, before_heal) if heal else [],
        files={name: file.version[CHECKSUM] for name, file in sources.items()},
    )


def _restore_script(folder: str, paths: ProgramPaths, needed_files: Iterable[str]) -> str:
    """Return a shell command that restores a program's directory if a command could not use it."""
    conditions = [f"[ -x {paths.work} ]"]
    for name in needed_files:
        file = f"{paths.work}/{shlex.quote(name)}"
        conditions += [f"[ -r {file} ]", f"[ -s {file} ]"]  # an emptied script would succeed
    is_usable = " && ".join(conditions)

    python = f"{folder}/env/bin/python"
    arguments = [paths.work, paths.inbox, paths.shipment]
    run_restore = shlex.join([python, "-I", "-m", restore.__name__, *arguments])
    return f"{{ {is_usable} || {run_restore}; }}"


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
