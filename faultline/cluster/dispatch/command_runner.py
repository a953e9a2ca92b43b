"""Choose the process that runs a `Cluster`'s command, and keep the agents between commands."""

from __future__ import annotations

import os
import signal
import time
import weakref
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from types import BuiltinFunctionType
from typing import NamedTuple

from faultline.cluster.commands.command import Command, Options, Reply
from faultline.cluster.dispatch import home_network
from faultline.cluster.dispatch.command_process import Helper, NotStarted
from faultline_common.reporting.exit_codes import DONE, INTERRUPTED, CommandError
from provision import own_namespaces
from provision.clusters.named_inventory import open_inventory
from provision.connect.agent_pool import AgentPool, active_pool
from provision.connect.factory import capabilities
from provision.files.user_files import other_owner
from provision.inventory.schema import Inventory

#: The commands with their own process that leave it as they found it, so that it can be reused.
LEAVE_NO_TRACE = ("exec", "timeline")
#: Concurrent commands each get a helper. This many helpers are kept afterwards.
MAX_IDLE_HELPERS = 4


class _IdleHelper(NamedTuple):
    place: Hashable
    helper: Helper


class CommandRunner:
    """Runs the commands for one inventory, from any thread.

    A command runs in the caller's process if that is safe, and otherwise in a helper. Both keep
    their agents until the cluster is destroyed, or the runner is garbage collected.
    """

    def __init__(self, path: str | None) -> None:
        self._path = path
        # Chaos runs and experiments are commands themselves, and already have agents.
        self._owns_agents = active_pool() is None
        self._agents = active_pool() or AgentPool()
        self._idle: list[_IdleHelper] = []
        weakref.finalize(self, _close_helpers, self._idle)
        if self._owns_agents:  # a command's garbage may still refer to the pool
            weakref.finalize(self, self._agents.close)

    def __reduce__(self) -> tuple[Callable[[str | None], CommandRunner], tuple[str | None]]:
        """Give a client process that receives a `Cluster` a runner of its own."""
        return runner_for, (self._path,)

    def reply(
        self, command: Command, path: str | None, options: Options, timeout: float | None
    ) -> Reply:
        """Run a command. Raises CommandError if it times out, or if its process is killed."""
        __tracebackhide__ = True
        with home_network.restored():
            if command.name == "destroy":
                return self._destroy(command, path, options, timeout)
            if _needs_new_process(command, options):
                return _reply_in_new_helper(command, path, options, timeout)

            inventory = _open_if_valid(path)
            if timeout is not None or _needs_helper(command, inventory):
                return self._reply_in_helper(_place_of(inventory), command, path, options, timeout)

            with self._agents.activate():
                reply = command.reply(path, options)

        if reply.code == INTERRUPTED:
            raise KeyboardInterrupt(reply.reason)
        return reply

    def _destroy(
        self, command: Command, path: str | None, options: Options, timeout: float | None
    ) -> Reply:
        _close_helpers(self._idle)  # they would keep the user's namespaces alive
        reply = _reply_in_new_helper(command, path, options, timeout)
        if reply.code == DONE and self._owns_agents:
            self._agents.close()
        return reply

    def _reply_in_helper(
        self,
        place: Hashable,
        command: Command,
        path: str | None,
        options: Options,
        timeout: float | None,
    ) -> Reply:
        """Run a command in an idle helper, or else in a new one, and keep the helper afterwards."""
        for idle in _take_each(self._idle):
            if idle.place != place:
                idle.helper.close()
                continue
            with suppress(NotStarted):  # the helper was killed, or belongs to our parent process
                reply = idle.helper.reply(command.name, path, options, timeout)
                self._keep(idle)
                return reply

        helper = Helper()
        reply = helper.reply(command.name, path, options, timeout)
        self._keep(_IdleHelper(place, helper))
        return reply

    def _keep(self, idle: _IdleHelper) -> None:
        if len(self._idle) < MAX_IDLE_HELPERS:
            self._idle.append(idle)
        else:
            idle.helper.close()


_runners = weakref.WeakValueDictionary[str | None, CommandRunner]()


def runner_for(path: str | None) -> CommandRunner:
    """Return the runner that all `Cluster` objects with this inventory share."""
    return _runners.get(path) or _runners.setdefault(path, CommandRunner(path))


def _take_each(helpers: list[_IdleHelper]) -> Iterator[_IdleHelper]:
    """Remove and yield helpers, starting with the most recently used. This is thread-safe."""
    with suppress(IndexError):
        while True:
            yield helpers.pop()


def _close_helpers(helpers: list[_IdleHelper]) -> None:
    for idle in _take_each(helpers):
        idle.helper.close()


def _reply_in_new_helper(
    command: Command, path: str | None, options: Options, timeout: float | None
) -> Reply:
    helper = Helper()
    reply = helper.reply(command.name, path, options, timeout)
    helper.close()
    return reply


def _needs_new_process(command: Command, options: Options) -> bool:
    """Return True if a command needs a process in which no other command runs."""
    # An engine's client must not interfere with the caller's own Dask or Spark session.
    return "engine" in options or (command.own_process and command.name not in LEAVE_NO_TRACE)


def _open_if_valid(path: str | None) -> Inventory | None:
    try:
        return open_inventory(path, reaches_hosts=False)
    except CommandError:  # the command reports it
        return None


def _needs_helper(command: Command, inventory: Inventory | None) -> bool:
    """Return True if a command cannot run in the caller's process."""
    if command.own_process or would_mislead_commands():
        return True
    if inventory is None:
        return False

    # A student's solution needs the course's code, which a helper always has loaded.
    if inventory.solution.lab and command.open_solution is None:
        return True

    return _changes_user(inventory)


def would_mislead_commands() -> bool:
    """Return True if the caller has faked the clock, as tests do, or hides exit codes."""
    is_clock_replaced = not isinstance(time.monotonic, BuiltinFunctionType)
    is_time_wrong = abs(time.time() - time.clock_gettime(time.CLOCK_REALTIME)) > 1
    return is_clock_replaced or is_time_wrong or signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN


def _changes_user(inventory: Inventory) -> bool:
    """Return True if commands need to switch users, which would affect every thread.

    A command may need to become root inside the user's namespaces, or to run as the owner of the
    `runs` directory.
    """
    if os.geteuid() != 0:
        return capabilities(inventory).has_namespace
    return other_owner(inventory.runs.folder) is not None


def _place_of(inventory: Inventory | None) -> Hashable:
    """Identify the namespaces that a helper enters for this inventory, and can never leave."""
    if inventory and os.geteuid() != 0 and capabilities(inventory).has_namespace:
        return inventory.cluster.name, own_namespaces.folder()
    return None
