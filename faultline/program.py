"""The command-line program behind `fab` and `faultline`.

A fabfile calls `install` and `commands`, and the `faultline` program calls `run`.
"""

from __future__ import annotations

import os
import sys

import fabric.main  # type: ignore[import-untyped]
from invoke.collection import Collection
from invoke.util import helpline

from faultline.all_commands import COMMANDS, GROUPS
from faultline.cluster.commands.command import Command
from faultline.cluster.dispatch import help_screens
from faultline.cluster.dispatch.command_line import CommandTask
from faultline.cluster.dispatch.core_cluster import CoreCluster, commands_of, groups_of
from faultline.cluster.dispatch.fab_program import FabProgram
from faultline.cluster.dispatch.process_setup import prepare_process
from faultline_common.reporting.output import ProgramName
from provision.software.cache import DATA, IN_CHECKOUT, version


def commands() -> Collection:
    """Return all commands as a collection of Fabric tasks."""
    tasks = [CommandTask(command) for command in COMMANDS.values()]
    return Collection(*tasks)


def install() -> None:
    """Give the running `fab` faultline's help and error handling. A fabfile calls this."""
    prepare_process()
    _take_over_running_fab()
    if _invoked_as() == "fab":  # for example, with a starter's fabfile
        ProgramName.called("fab", COMMANDS)


def _take_over_running_fab() -> None:
    """Change the class of Fabric's program, so that the rest of its run uses our methods.

    Invoke's way to change parsing, help and exit codes is a subclass of its `Program`. But `fab`
    creates its program before it loads the fabfile, and has no setting for the class. The hooks
    that it does offer, task classes and `tasks.executor_class`, cannot change the help screens or
    report a command line that fails to parse.
    """
    fabric.main.program.__class__ = Program


def run() -> None:
    """Run the `faultline` program, which makes the `fab` commands available in any directory.

    In a source checkout, messages refer to the program as `fab` unless the user ran it as
    `faultline`.
    """
    name = "fab" if IN_CHECKOUT and _invoked_as() != "faultline" else "faultline"
    prepare_process()
    ProgramName.called(name, COMMANDS)

    # Load the bundled fabfile. Passing `namespace=commands()` instead would leave out any tasks
    # that the user has added to it.
    program = Program(name=name, binary=name, config_class=fabric.Config)
    program.run([name, "--search-root", str(DATA), *sys.argv[1:]])


def _invoked_as() -> str:
    return os.path.basename(sys.argv[0])


class Program(FabProgram):
    """Fabric's program with all of faultline's commands, and their help in place of Invoke's."""

    commands = COMMANDS

    def print_version(self) -> None:
        print(f"faultline {version()}")

    def print_help(self) -> None:
        topics = _commands_by_topic(groups_of(CoreCluster))

        # The tools share one heading, so that the overview fits on a 24-line terminal.
        cluster_commands = CoreCluster.commands()
        topics["Chaos, labs and dashboard"] = [
            command for command in COMMANDS.values() if command.name not in cluster_commands
        ]
        help_screens.print_overview(self.binary, topics)

    def list_flat(self) -> None:
        user_task_summaries = {}
        for name in self.collection.task_names:
            if name not in COMMANDS:
                user_task_summaries[name] = helpline(self.collection[name]) or ""

        help_screens.print_summaries(_commands_by_topic(GROUPS), user_task_summaries)

    def print_task_help(self, name: str) -> None:
        if name not in COMMANDS:  # a task that the user has added to the fabfile
            super().print_task_help(name)
            return

        command = COMMANDS[name]
        help_screens.print_description(self.binary, command)
        print("Options:")
        self.print_columns(help_screens.option_rows(command, self.parser.contexts[name]))


def _commands_by_topic(groups: list[type]) -> dict[str, list[Command]]:
    """Return the commands of each group under its heading, which is the group's docstring."""
    return {str(group.__doc__): commands_of(group) for group in groups}
