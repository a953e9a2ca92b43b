"""The process that runs a client function on a host.

The client reports each `Stage` that it reaches over a socket. The test makes each `Announcement` by
writing to a separate pipe. Clients never drain these pipes, so a restarted client finds out which
announcements it has missed.
"""

from __future__ import annotations

import faulthandler
import inspect
import io
import mmap
import os
import pickle
import select
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import partial
from typing import NoReturn

from faultline.history.fresh_keys import FreshKeys
from faultline.history.journal import Journal
from faultline.history.recording import History, NoAnswer, clock
from faultline.testing.clients.channel import FatalError, call
from faultline.testing.clients.restore_globals import install_import_hook
from provision.agent.programs.process_tree import KILL_PROGRAM
from provision.agent.programs.reaper import adopt_orphans, exit_with

#: The error recorded for an operation that was in progress when its client was killed.
KILLED = "the client was killed"
#: Makes a client print its stack. Its whole process group gets this signal, which does nothing by
#: default.
STACK_TRACE_SIGNAL = signal.SIGURG


class Stage(IntEnum):
    """How far a client has got in its loop over `history.values()`."""

    STARTING = 0
    AT_LOOP = 1
    ITERATED_ONCE = 2
    LEFT_LOOP = 3
    ENDED = 4  # a client reaches this stage by exiting


class Announcement(IntEnum):
    """What the test tells all of its clients, in this order."""

    GO = 1  # enter the loop
    STOP = 2  # leave the loop
    ALL_LEFT = 3  # every client has left its loop, so the final reads can begin


@dataclass(frozen=True)
class Host:
    """The host that a client runs on. ``addresses`` maps every host's name to its address."""

    name: str
    address: str
    addresses: Mapping[str, str]

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True)
class SharedSettings:
    """Settings shared by all clients in a `cluster.clients()` block.

    - ``work``: the client function and the `no_answer` exception types, pickled together.
    - ``rate``: the maximum number of iterations per second.
    - ``clock_zero``: the reading of `clock` that the history's times count from.
    - ``module_files``: the file path of each module that the test has imported.
    - ``copied_modules``: the modules whose values are copied from the test.
    - ``journal``, ``keys``, ``channel`` and ``announcement_pipes``: inherited file descriptors.
    """

    work: bytes
    rate: float
    clock_zero: float
    working_directory: str
    sys_path: list[str]
    module_files: dict[str, str | None]
    copied_modules: set[str]
    journal: int
    keys: int
    channel: int
    announcement_pipes: dict[Announcement, int]


@dataclass(frozen=True)
class ClientSettings:
    """Everything that one client needs. It reports its stages to the socket ``control``."""

    name: str
    host: Host
    control: int
    shared: SharedSettings

    @property
    def inherited_descriptors(self) -> list[int]:
        shared = self.shared
        pipes = shared.announcement_pipes.values()
        return [shared.journal, shared.keys, shared.channel, *pipes, self.control]

    def with_descriptors(self, descriptors: Sequence[int]) -> ClientSettings:
        """Return the settings for a process that got `inherited_descriptors` under new numbers."""
        journal, keys, channel, *read_ends, control = descriptors
        pipes = dict(zip(Announcement, read_ends, strict=True))
        shared = replace(
            self.shared, journal=journal, keys=keys, channel=channel, announcement_pipes=pipes
        )
        return replace(self, control=control, shared=shared)


class _ValueCounter:
    """Numbers a client's values. The count is in shared memory, so it survives a restart."""

    def __init__(self) -> None:
        self._count = memoryview(mmap.mmap(-1, 8)).cast("Q")  # one 64-bit integer
        self._lock = threading.Lock()

    def next_number(self) -> int:
        with self._lock:
            number = self._count[0]
            self._count[0] += 1
        return number


class ClientHistory(History):
    """The history object that is passed to a client function."""

    def __init__(
        self, settings: ClientSettings, no_answer: NoAnswer, counter: _ValueCounter
    ) -> None:
        super().__init__(no_answer=no_answer)
        self._name = settings.name
        self._shared = settings.shared
        self._journal = Journal(settings.shared.journal)
        self._keys = FreshKeys(settings.shared.keys)
        self._zero = settings.shared.clock_zero
        self._counter = counter

        self._control = socket.socket(fileno=settings.control)
        self._control.setblocking(True)
        self._reported_stage = Stage.STARTING

        self._announced = {announcement: threading.Event() for announcement in Announcement}
        threading.Thread(target=self._listen, name="faultline", daemon=True).start()

    def values(self) -> Iterator[str]:
        """Yield unique values ("h1-0", "h1-1", ...) until the `clients()` block exits.

        The clients wait for each other before the first value and after the last, so it is safe to
        perform final reads after the loop.
        """
        self._report(Stage.AT_LOOP)
        self._announced[Announcement.GO].wait()

        stop = self._announced[Announcement.STOP]
        next_due = 0.0
        try:
            while not stop.wait(next_due - time.monotonic()):
                next_due = time.monotonic() + 1 / self._shared.rate  # do not catch up after a stall
                yield f"{self._name}-{self._counter.next_number()}"
                self._report(Stage.ITERATED_ONCE)
                if self._keys.is_reading_back(self._client()):  # the test is waiting for this
                    next_due = 0.0
        finally:
            self._report(Stage.LEFT_LOOP)

        self._announced[Announcement.ALL_LEFT].wait()

    def pause(self, seconds: float) -> None:
        """Pause this client at this exact point, as a long garbage collection would.

        Unlike `time.sleep`, this also stops the client's other threads and child processes, such as
        a thread that renews a lease. The pause is recorded as a fault.
        """
        call(self._shared.channel, "pause", self._name, seconds)

    def _report(self, stage: Stage) -> None:
        """Tell the test that this client has reached a stage, unless it knows already."""
        if stage > self._reported_stage:
            self._reported_stage = stage
            self._control.sendall(bytes([stage]))

    def _listen(self) -> None:
        """Pass on the test's announcements, and kill this process group when the test is gone."""
        try:
            for announcement, pipe in self._shared.announcement_pipes.items():
                if not _wait_for_announcement(pipe):
                    return
                self._announced[announcement].set()

            self._control.recv(1)  # the test sends nothing, so this waits until it disconnects
        finally:
            os.killpg(0, signal.SIGKILL)


def _wait_for_announcement(pipe: int) -> bool:
    """Wait until a pipe has data, without reading it. Return False if the test has closed it."""
    poller = select.poll()
    poller.register(pipe, select.POLLIN)
    _, events = poller.poll()[0]
    return not events & select.POLLHUP


def main(settings: ClientSettings) -> NoReturn:
    """Run a client, and exit with the same status.

    This process stays behind as the client's parent, and restarts the client whenever a fault kills
    it. See provision/agent/faults/program_faults.py for the faults. The caller must have
    blocked the signal KILL_PROGRAM.
    """
    adopt_orphans()
    journal = Journal(os.dup(settings.shared.journal))
    counter = _ValueCounter()

    while True:
        client_pid = os.fork()
        if client_pid == 0:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {KILL_PROGRAM})
            _run_client(settings, counter)  # never returns

        exit_code = _wait_for_exit(client_pid)
        if not _was_killed_by_fault(exit_code):
            exit_with(exit_code)

        now = round(clock() - settings.shared.clock_zero, 6)
        journal.end_running(f"{settings.name}:", now, KILLED)
        os.write(2, b"faultline: restarting the client after a kill\n")


def _was_killed_by_fault(exit_code: int) -> bool:
    """Return True if the client died of SIGKILL, and a fault has signaled this process too."""
    pending_signal = signal.sigtimedwait({KILL_PROGRAM}, 0)  # this also clears the signal
    return pending_signal is not None and exit_code == -signal.SIGKILL


def _wait_for_exit(client_pid: int) -> int:
    """Return the client's exit code, reaping any adopted orphans that exit in the meantime."""
    while True:
        pid, status = os.wait()
        if pid == client_pid:
            return os.waitstatus_to_exitcode(status)


def _run_client(settings: ClientSettings, counter: _ValueCounter) -> NoReturn:
    """Run the client function and exit. If it fails, print the traceback and exit with code 1."""
    _enable_stack_traces()
    sys.stdin = _NoTerminal(open(os.devnull, "rb"))  # noqa: SIM115 - stays open

    exit_code = 1
    try:
        _mirror_the_test(settings.shared)
        function, no_answer = pickle.loads(settings.shared.work)  # noqa: S301 - trusted input
        result = function(ClientHistory(settings, no_answer, counter), settings.host)
        if inspect.iscoroutine(result):
            import asyncio  # noqa: PLC0415 - slow to import

            asyncio.run(result)
        exit_code = 0
    except BaseException as error:
        # Leave out this function's frame, so that the traceback starts in the user's code.
        user_frames = error.__traceback__.tb_next if error.__traceback__ else None
        traceback.print_exception(error.with_traceback(user_frames))
    finally:
        _save_coverage()
        os._exit(exit_code)  # do not wait for threads that libraries left running


class _NoTerminal(io.TextIOWrapper):
    """A client's standard input. It tells the user why a prompt, such as pdb's, cannot work."""

    def readline(self, size: int = -1) -> NoReturn:  # type: ignore[override]  # noqa: ARG002
        raise FatalError(
            "A client runs in a separate process without a terminal, so it cannot use breakpoint()"
            " or input(). Use print() instead, and read its output in the directory `history.run`."
            ' To step through a client, set [cluster] connection = "loopback" and use your'
            " editor's debugger."
        )


def _save_coverage() -> None:
    """If coverage.py is measuring this process, save its data, which `os._exit` would lose."""
    coverage = sys.modules.get("coverage")
    with suppress(Exception):  # the client must exit, whatever happens here
        if coverage and (measurement := coverage.Coverage.current()):
            measurement.save()


def _enable_stack_traces() -> None:
    """Print the stack after a crash, or on request. Forked children ignore such requests."""
    faulthandler.enable()
    faulthandler.register(STACK_TRACE_SIGNAL, all_threads=False)
    os.register_at_fork(after_in_child=lambda: faulthandler.unregister(STACK_TRACE_SIGNAL))


def _mirror_the_test(shared: SharedSettings) -> None:
    """Give this process the test's import path and global values."""
    sys.path[:] = shared.sys_path
    fetch_snapshot = partial(call, shared.channel, "snapshot")
    install_import_hook(shared.module_files, shared.copied_modules, fetch_snapshot)
