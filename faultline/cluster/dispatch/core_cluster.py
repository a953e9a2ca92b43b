"""Call commands from Python."""

from __future__ import annotations

import os
import warnings
from collections.abc import Sequence
from functools import cache
from typing import Any

from faultline.cluster.commands.command import Command, Error, Options, Reply, ResultData
from faultline.cluster.commands.fault_commands import FaultCommands
from faultline.cluster.commands.host_commands import HostCommands
from faultline.cluster.commands.injected_fault import note_command
from faultline.cluster.commands.job_commands import JobCommands
from faultline.cluster.commands.result_commands import ResultCommands
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import DONE, CommandError

#: How many characters of a failed command's message go into the exception.
MAX_REASON_LENGTH = 2000


class CoreCluster(HostCommands, JobCommands, ResultCommands, FaultCommands):
    """A cluster API with only the basic commands, for chaos runs, experiments and the dashboard."""

    def __init__(self, inventory: str | os.PathLike[str] | None = None) -> None:
        self._path = absolute(os.fspath(inventory)) if inventory else None

        from faultline.cluster.dispatch.command_runner import runner_for  # noqa: PLC0415 - `fab` rarely needs it

        self._runner = runner_for(self._path)

    @classmethod
    def commands(cls) -> dict[str, Command]:
        """Return all commands by name."""
        return _commands_by_name(cls.__mro__)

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
            reply = self._runner.reply(command, inventory, valid_options, timeout)
            accepted_codes = codes
        except CommandError as error:
            # The command was killed or never started, which is an error whatever ``codes`` says.
            reply = Reply.of_error(error)
            accepted_codes = ()

        note_command(self, name, reply.answer)
        _warn_of_open_links(name, reply.answer)
        return _answer_or_raise(name, reply, accepted_codes)


@cache
def _commands_by_name(groups: tuple[type, ...]) -> dict[str, Command]:
    return {command.name: command for group in groups for command in commands_of(group)}


def groups_of(cluster_class: type[CoreCluster]) -> list[type]:
    """Return the base classes that declare commands, in the order in which they are inherited."""
    return [base for base in cluster_class.__mro__ if commands_of(base)]


def commands_of(group: type) -> list[Command]:
    """Return a class's commands in declaration order."""
    return [method.command for method in vars(group).values() if hasattr(method, "command")]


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
