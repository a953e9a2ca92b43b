"""Call commands from Python: in this process, or where that is not safe in one of their own."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from faultline.dispatch import command_process
from faultline.tasks.command import Command, Error, Options, Reply
from faultline.tasks.faults import FaultCommands
from faultline.tasks.hosts import HostCommands
from faultline.tasks.jobs import JobCommands
from faultline.tasks.results import ResultCommands
from provision.connect.factory import abilities
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import INTERRUPTED, CommandError
from provision.user_files.owner import other_owner
from wc.core.files.user_paths import absolute


class CoreCluster(HostCommands, JobCommands, ResultCommands, FaultCommands):
    """A cluster with the commands that chaos, experiments and the dashboard are made of."""

    def __init__(self, inventory: str | os.PathLike[str] | None = None) -> None:
        self._path = absolute(os.fspath(inventory)) if inventory else None

    @classmethod
    def commands(cls) -> dict[str, Command]:
        """Return all commands by name."""
        return {one.name: one for group in cls.__mro__ for one in commands_of(group)}

    def run(
        self, *words: str, codes: Sequence[int] = (0,), timeout: float | None = None
    ) -> dict[str, Any]:
        """Run a command as typed after `fab`, and return the object that it prints with `--json`.

        Raises Error unless it exits with one of ``codes`` within ``timeout`` seconds.
        """
        __tracebackhide__ = True
        from faultline.dispatch.command_line import parse  # noqa: PLC0415 - Invoke takes long to import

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
            if command.own_process or timeout is not None or _changes_user(path):
                reply = command_process.reply(command.name, path, options, timeout)
            elif (reply := command.reply(path, options)).code == INTERRUPTED:
                raise KeyboardInterrupt(reply.reason)
        except CommandError as error:
            reply = Reply.of_error(error)
            codes = ()  # it has not ended by itself, or not begun
        return _answer(command.name, reply, codes)


def _answer(name: str, reply: Reply, codes: Sequence[int]) -> dict[str, Any]:
    __tracebackhide__ = True
    if reply.code not in codes:
        reason = reply.reason.strip()[:2000] or f"exit code {reply.code}"
        raise Error(
            reason if reason.startswith(name) else f"{name}: {reason}", reply.code, reply.answer
        )
    return reply.answer


def _changes_user(path: str | None) -> bool:
    """Return True if commands become another user, as all threads of a process would: root of the
    user's own namespaces, or the owner of the folder of runs."""
    try:
        inventory = open_inventory(path, reaches_hosts=False)
    except CommandError:  # the command reports it
        return False
    if os.geteuid() != 0:
        return abilities(inventory).has_namespace
    return other_owner(inventory.runs.folder) is not None


def commands_of(group: type) -> list[Command]:
    """Return the commands that a class declares, in their order."""
    return [method.command for method in vars(group).values() if hasattr(method, "command")]
