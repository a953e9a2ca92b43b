"""Notice when a program does not run the executable that the user expects.

Hosts search a fixed PATH, so they miss a runtime that a version manager such as nvm or pyenv has
added to the user's shell. They also skip any directory that the programs' user cannot enter.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from provision import system_programs
from provision.agent.programs import process_tree, supervisord
from provision.connect.contract import Connector
from provision.host.layout import ProgramPaths
from provision.host.programs.program_files import Installation
from provision.inventory.command_lines import split
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Inventory

#: The directory in which pyenv, rbenv, asdf and mise keep the scripts that select a version.
SHIMS = "shims"


def notes(inventory: Inventory, connector: Connector) -> Iterator[str]:
    """Yield a note for each unexpected executable in the programs of a local host.

    Raises OSError or ConnectorError if the host has not been set up.
    """
    for program in inventory.programs_of(connector.host):
        if program.of_solution:
            continue

        lookup = _Lookup(inventory, connector, program)
        for name in lookup.command_names():
            if note := lookup.note(name):
                yield note


class _Lookup:
    """Compares the commands that the user and one program on one host would find."""

    def __init__(self, inventory: Inventory, connector: Connector, program: UserProgram) -> None:
        self._inventory = inventory
        self._connector = connector
        self._program = program
        self._folder = inventory.folder(connector.host)
        self._chosen_path = dict(program.environment).get("PATH")

    def command_names(self) -> list[str]:
        """Return the commands that the program looks up in PATH, except those from `pip`."""
        lines = self._program.on(self._connector.host.name).lines
        commands = [split(line)[0] for key, line in lines.items() if key != "ready"]
        commands += self._running_commands()

        names = [command for command in dict.fromkeys(commands) if "/" not in command]
        packages = ProgramPaths(self._folder, self._program.name).packages
        return [name for name in names if not Path(packages, "bin", name).exists()]

    def _running_commands(self) -> list[str]:
        """Return the system's commands that the program is running, perhaps from a script."""
        reaper = supervisord.info(self._folder, self._program.name)["pid"]
        members = process_tree.descendants(reaper) if reaper else []

        commands = []
        for member in members:
            with suppress(psutil.Error, OSError):  # it has exited, or we may not inspect it
                process = psutil.Process(member.pid)
                command = next(iter(process.cmdline()), "")
                if _is_same_file(process.exe(), _system_executable(command)):
                    commands.append(command)
        return commands

    def note(self, name: str) -> str:
        """Explain how to choose the expected executable, or return "" if the program runs it."""
        expected = shutil.which(name, path=self._chosen_path)
        if expected is None or not os.path.isabs(expected):
            return ""
        if _is_same_file(expected, _system_executable(name)):
            return ""

        actual = self._run(f"command -v -- {shlex.quote(name)} || true")
        if _is_same_file(expected, actual):
            return ""

        outcome = f"runs {actual}" if actual else f"cannot find {name}"
        source = "its PATH selects" if self._chosen_path else "your shell would run"
        remedy = self._remedy(Path(expected))
        return f"The program {self._program.name} {outcome}, but {source} {expected}. {remedy}"

    def _remedy(self, expected: Path) -> str:
        directory = expected.parent
        is_in_virtual_environment = (directory.parent / "pyvenv.cfg").exists()
        if is_in_virtual_environment and not expected.name.startswith("python"):
            return "To use it, add its package to pip = [...] under [[programs]]."

        can_execute = self._run(f"test ! -x {shlex.quote(str(expected))} || echo yes")
        if not can_execute:
            return (
                f"Programs run as the user {self._inventory.worker_user}, which cannot execute that"
                " file. To use it, install it in a directory that all users can read, such as /opt,"
                " and put that directory first in the PATH of the program's `environment`."
            )

        if directory.name == SHIMS:
            return (
                f"That file is a shim, so run your version manager's `which {expected.name}` to"
                f" find the real directory. Then set {_path_setting('DIRECTORY')} under"
                " [[programs]]."
            )
        return f"To use it, set {_path_setting(str(directory))} under [[programs]]."

    def _run(self, script: str) -> str:
        """Run a shell script in the same way as the program, and return its output."""
        host = self._connector.host
        command = Installation(self._program, self._inventory, host).as_program([script])
        return self._connector.run(command).stdout.strip()


def _system_executable(name: str) -> str:
    return shutil.which(name, path=system_programs.PATH) or ""


def _is_same_file(path: str, other_path: str) -> bool:
    """Return True if both paths lead to one file, as do a virtual environment and its Python."""
    try:
        return os.path.samefile(path, other_path)
    except OSError:  # one of them does not exist
        return False


def _path_setting(directory: str) -> str:
    path = json.dumps(f"{directory}:{system_programs.PATH}", ensure_ascii=False)
    return f"environment = {{ PATH = {path} }}"
