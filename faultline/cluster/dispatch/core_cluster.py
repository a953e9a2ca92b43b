"""Call commands from Python.

If a command cannot run safely in the caller's process, it runs in a subprocess.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Sequence
from typing import Any

from faultline.cluster.commands.command import Command, Error, Options, Reply, ResultData
from faultline.cluster.commands.fault_commands import FaultCommands
from faultline.cluster.commands.host_commands import HostCommands
from faultline.cluster.commands.injected_fault import note_command
from faultline.cluster.commands.job_commands import JobCommands
from faultline.cluster.commands.result_commands import ResultCommands
from faultline.cluster.dispatch import command_process
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import DONE, INTERRUPTED, CommandError
from provision.clusters.named_inventory import open_inventory
from provision.connect.agent_pool import AgentPool
from provision.connect.factory import capabilities
from provision.files.user_files import other_owner
from provision.inventory.schema import Inventory

#: How many characters of a failed command's message go into the exception.
MAX_REASON_LENGTH = 2000


class CoreCluster(HostCommands, JobCommands, ResultCommands, FaultCommands):
    """A cluster API with only the basic commands, for chaos runs, experiments and the dashboard."""

    _always_forks = False

    def __init__(self, inventory: str | os.PathLike[str] | None = None) -> None:
        self._path = absolute(os.fspath(inventory)) if inventory else None
        self._agents = AgentPool()

    @classmethod
    def commands(cls) -> dict[str, Command]:
        """Return all commands by name."""
        return {command.name: command for group in groups_of(cls) for command in commands_of(group)}

    def run(
        self, *words: str, codes: Sequence[int] = (0,), timeout: float | None = None
    ) -> dict[str, Any]:
        """Run a command from its command-line arguments and return its `--json` data.

        For example, `cluster.run("top", "--limit", "3")` is equivalent to `fab top --limit 3`.

        Raises Error if the exit code is not in ``codes``, or if the command takes longer than
        ``timeout`` seconds.
        """
        __tracebackhide__ = True
        from faultline.cluster.dispatch.command_line import parse  # noqa: PLC0415 - Invoke is slow to import

        arguments = [str(word) for word in words]
        try:
            command, options = parse(arguments, self.commands())
        except CommandError as error:
            name = arguments[0] if arguments else ""
            return _answer_or_raise(name, Reply.of_error(error), codes)

        options.pop("json", None)
        return self._call(command.name, options, codes, timeout)

    def _call(
        self,
        name: str,
        options: Options,
        codes: Sequence[int] = (DONE,),
        timeout: float | None = None,
    ) -> ResultData:
        """Run a command and return its data. Raises Error unless its exit code is in ``codes``."""
        __tracebackhide__ = True
        command = self.commands()[name]
        inventory_option = options.pop("inventory", None)
        inventory = os.path.expanduser(inventory_option) if inventory_option else self._path

        try:
            valid_options = command.validate_options(options)
            reply = self._execute(command, inventory, valid_options, timeout)
            accepted_codes = codes
        except CommandError as error:
            # The command was killed or never started, which is an error whatever ``codes`` says.
            reply = Reply.of_error(error)
            accepted_codes = ()

        note_command(self, name, reply.answer)
        _warn_of_open_links(name, reply.answer)
        return _answer_or_raise(name, reply, accepted_codes)

    def _execute(
        self, command: Command, inventory: str | None, options: Options, timeout: float | None
    ) -> Reply:
        """Run a command in this process if that is safe, or else in the fork server."""
        __tracebackhide__ = True
        if (
            self._always_forks
            or timeout is not None
            or _needs_subprocess(command, inventory, options)
        ):
            return command_process.reply(command.name, inventory, options, timeout)

        with self._agents.activate():
            reply = command.reply(inventory, options)
        if reply.code == INTERRUPTED:
            raise KeyboardInterrupt(reply.reason)
        return reply


class ForkingCluster(CoreCluster):
    """A cluster that runs every command in the fork server, to speed up each test's setup.

    The server forks the agents of local hosts, which is several times faster than starting Python
    for each request (see provision/connect/agent_fork.py).
    """

    _always_forks = False


def groups_of(cluster_class: type[CoreCluster]) -> list[type]:
    """Return the base classes that declare commands, in the order in which they are inherited."""
    return [base for base in cluster_class.__mro__ if commands_of(base)]


def commands_of(group: type) -> list[Command]:
    """Return a class's commands in declaration order."""
    return [method.command for method in vars(group).values() if hasattr(method, "command")]


def _needs_subprocess(command: Command, path: str | None, options: Options) -> bool:
    """Return True if a command cannot run in the caller's process."""
    if command.own_process:
        return True

    # An engine's client must not interfere with the caller's own Dask or Spark session.
    if "engine" in options:
        return True

    try:
        inventory = open_inventory(path, reaches_hosts=False)
    except CommandError:  # the command reports it
        return False

    # A student's solution needs the course's code, which the fork server always has loaded.
    if inventory.solution.lab and command.open_solution is None:
        return True

    return _changes_user(inventory)


def _changes_user(inventory: Inventory) -> bool:
    """Return True if commands need to switch users, which would affect every thread.

    A command may need to become root inside the user's namespaces, or to run as the owner of the
    `runs` directory.
    """
    if os.geteuid() != 0:
        return capabilities(inventory).has_namespace
    return other_owner(inventory.runs.folder) is not None


def _warn_of_open_links(command_name: str, answer: ResultData) -> None:
    """Issue a Python warning for any traffic that a partition could not cover.

    Python callers see no output, so a test could otherwise pass without ever being cut off.
    """
    if answer.get("dry_run"):
        return

    for link in answer.get("left_open", ()):
        warnings.warn(f"{command_name}: {link['text']}", stacklevel=1)


def _answer_or_raise(command_name: str, reply: Reply, accepted_codes: Sequence[int]) -> ResultData:
    """Return a command's data. Raises Error if its exit code is not one of the accepted codes."""
    __tracebackhide__ = True
    if reply.code in accepted_codes:
        return reply.answer

    message = reply.reason.strip()[:MAX_REASON_LENGTH] or f"exit code {reply.code}"
    if not message.startswith(command_name):
        message = f"{command_name}: {message}"
    raise Error(message, reply.code, reply.answer)
