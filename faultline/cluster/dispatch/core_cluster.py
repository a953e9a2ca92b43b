"""Call commands from Python.

If a command cannot run safely in the caller's process, it runs in a subprocess.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Sequence
from typing import Any

from faultline.cluster.commands.command import Command, Error, Options, Reply
from faultline.cluster.commands.fault_commands import FaultCommands
from faultline.cluster.commands.host_commands import HostCommands
from faultline.cluster.commands.injected_fault import note_command
from faultline.cluster.commands.job_commands import JobCommands
from faultline.cluster.commands.result_commands import ResultCommands
from faultline.cluster.dispatch import command_process
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import INTERRUPTED, CommandError
from provision.connect.factory import capabilities
from provision.named_inventory import open_inventory
from provision.user_files import other_owner


class CoreCluster(HostCommands, JobCommands, ResultCommands, FaultCommands):
    """A cluster API with only the basic commands, for chaos runs, experiments and the dashboard."""

    _always_forks = False

    def __init__(self, inventory: str | os.PathLike[str] | None = None) -> None:
        self._path = absolute(os.fspath(inventory)) if inventory else None

    @classmethod
    def commands(cls) -> dict[str, Command]:
        """Return all commands by name."""
        return {one.name: one for group in cls.__mro__ for one in commands_of(group)}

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

        try:
            command, options = parse([*map(str, words)], self.commands())
        except CommandError as error:
            return _answer(str(words[0]) if words else "", Reply.of_error(error), codes)
        options.pop("json", None)
        return self._call(command, options, codes, timeout)

    def _call(
        self,
        command: Command,
        options: Options,
        codes: Sequence[int] = (0,),
        timeout: float | None = None,
    ) -> dict[str, Any]:
        __tracebackhide__ = True
        path = os.path.expanduser(options.pop("inventory", None) or "") or self._path
        try:
            options = command.checked(options)
            # An engine's client must not interfere with the caller's own Dask or Spark session.
            own_process = command.own_process or self._always_forks or "engine" in options
            if own_process or timeout is not None or _changes_user(path):
                reply = command_process.reply(command.name, path, options, timeout)
            elif (reply := command.reply(path, options)).code == INTERRUPTED:
                raise KeyboardInterrupt(reply.reason)
        except CommandError as error:
            reply = Reply.of_error(error)
            codes = ()  # always raise, because the command was killed or never started
        note_command(self, command.name, reply.answer)
        if not reply.answer.get("dry_run"):
            # Python callers see no output, and a test could pass without ever being cut off.
            for entry in reply.answer.get("left_open", ()):
                warnings.warn(f"{command.name}: {entry['text']}", stacklevel=1)
        return _answer(command.name, reply, codes)


class ForkingCluster(CoreCluster):
    """A cluster that runs every command in the fork server, to speed up each test's setup.

    The server forks the agents of local hosts, which is several times faster than starting Python
    for each request (see provision/connect/agent_fork.py).
    """

    _always_forks = True


def _answer(name: str, reply: Reply, codes: Sequence[int]) -> dict[str, Any]:
    __tracebackhide__ = True
    if reply.code not in codes:
        reason = reply.reason.strip()[:2000] or f"exit code {reply.code}"
        raise Error(
            reason if reason.startswith(name) else f"{name}: {reason}", reply.code, reply.answer
        )
    return reply.answer


def _changes_user(path: str | None) -> bool:
    """Return True if commands need to switch users, which would affect every thread.

    A command may need to become root inside the user's namespaces, or to run as the owner of the
    `runs` directory.
    """
    try:
        inventory = open_inventory(path, reaches_hosts=False)
    except CommandError:  # the command reports it
        return False
    if os.geteuid() != 0:
        return capabilities(inventory).has_namespace
    return other_owner(inventory.runs.folder) is not None


def commands_of(group: type) -> list[Command]:
    """Return a class's commands in declaration order."""
    return [method.command for method in vars(group).values() if hasattr(method, "command")]
