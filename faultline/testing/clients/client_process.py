"""The process that runs a client function on a host.

The client reports each stage that it reaches (AT_LOOP, ONE_ROUND and LEFT_LOOP) over a socket. The
controller announces each of its stages (GO, STOP and ALL_LEFT) by writing to a separate pipe.
Clients never drain these pipes, so a restarted client finds out which stages it has missed.
"""

from __future__ import annotations

import faulthandler
import inspect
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
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NoReturn

from faultline.history.journal import Journal
from faultline.history.recording import History, NoAnswer, clock
from faultline.testing.clients.channel import call
from faultline.testing.clients.globals_snapshot import install_import_hook
from provision.agent.programs.process_tree import KILL_PROGRAM
from provision.agent.programs.reaper import adopt_orphans, exit_with

AT_LOOP, ONE_ROUND, LEFT_LOOP = 1, 2, 3
GO, STOP, ALL_LEFT = 1, 2, 3
#: The error recorded for an operation that was in progress when its client was killed.
KILLED = "the client was killed"


@dataclass(frozen=True)
class Host:
    """The host that a client runs on. ``addresses`` maps every host's name to its address."""

    name: str
    address: str
    addresses: Mapping[str, str]

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True)
class Shared:
    """Settings shared by all clients in a `cluster.clients()` block.

    - ``work``: the client function and the `no_answer` exception types, pickled together.
    - ``path``: the controller's `sys.path`.
    - ``modules``: the file path of each module that the controller has imported.
    - ``copied``: the modules whose values are copied from the controller.
    - ``journal``, ``channel`` and ``stages``: inherited file descriptors.
    """

    work: bytes
    rate: float
    journal: int
    zero: float
    folder: str
    path: list[str]
    modules: dict[str, str | None]
    copied: set[str]
    channel: int
    stages: dict[int, int]


class ClientHistory(History):
    """The history object that is passed to a client function."""

    def __init__(
        self, name: str, control: int, shared: Shared, no_answer: NoAnswer, counter: memoryview
    ) -> None:
        super().__init__(no_answer=no_answer)
        self._journal, self._zero = Journal(shared.journal), shared.zero
        self._name, self._shared = name, shared
        self._counter, self._counter_lock = counter, threading.Lock()
        self._control = socket.socket(fileno=control)
        self._control.setblocking(True)
        self._sent = 0
        self._stages = {stage: threading.Event() for stage in (GO, STOP, ALL_LEFT)}
        threading.Thread(target=self._listen, name="faultline", daemon=True).start()

    def values(self) -> Iterator[str]:
        """Yield unique values ("h1-0", "h1-1", ...) until the `clients()` block exits.

        The clients wait for each other before the first value and after the last, so it is safe to
        perform final reads after the loop.
        """
        self._reached(AT_LOOP)
        self._stages[GO].wait()
        try:
            due = 0.0
            while not self._stages[STOP].wait(due - time.monotonic()):
                due = time.monotonic() + 1 / self._shared.rate  # do not catch up after a stall
                with self._counter_lock:
                    number = self._counter[0]
                    self._counter[0] += 1
                yield f"{self._name}-{number}"
                self._reached(ONE_ROUND)
        finally:
            self._reached(LEFT_LOOP)
        self._stages[ALL_LEFT].wait()

    def pause(self, seconds: float) -> None:
        """Pause this client at this exact point, as a long garbage collection would.

        Unlike `time.sleep`, this also stops the client's other threads and child processes, such as
        a thread that renews a lease. The pause is recorded as a fault.
        """
        call(self._shared.channel, "pause", self._name, seconds)

    def _reached(self, stage: int) -> None:
        if stage > self._sent:
            self._sent = stage
            self._control.sendall(bytes([stage]))

    def _listen(self) -> None:
        """Listen for the controller's start and stop messages.

        When the controller disconnects, kill this client's process group.
        """
        try:
            for stage, pipe in self._shared.stages.items():
                poller = select.poll()
                poller.register(pipe, select.POLLIN)
                if poller.poll()[0][1] & select.POLLHUP:
                    return
                self._stages[stage].set()
            self._control.recv(1)
        finally:
            os.killpg(0, signal.SIGKILL)


def main() -> None:
    """Read a client's settings from stdin, run the client, and exit with the same status.

    This process stays behind as the client's parent, and restarts the client whenever a fault kills
    it. See provision/agent/faults/program_faults.py for the faults.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, {KILL_PROGRAM})
    adopt_orphans()
    name, host, control, shared = pickle.load(sys.stdin.buffer)  # noqa: S301 - trusted input
    journal = Journal(os.dup(shared.journal))
    counter = memoryview(mmap.mmap(-1, 8)).cast("Q")  # shared memory, which survives a restart
    while client := os.fork():
        while (ended := os.wait())[0] != client:
            pass
        code = os.waitstatus_to_exitcode(ended[1])
        if not (signal.sigtimedwait({KILL_PROGRAM}, 0) and code == -signal.SIGKILL):
            exit_with(code)
        journal.end_running(f"{name}:", round(clock() - shared.zero, 6), KILLED)
        os.write(2, b"faultline: restarting the client after a kill\n")
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {KILL_PROGRAM})
    _run(name, host, control, shared, counter)


def _run(name: str, host: Host, control: int, shared: Shared, counter: memoryview) -> NoReturn:
    """Run a client and exit. If it fails, print the traceback and exit with code 1.

    ``counter`` holds the number of values that the client has used so far.
    """
    faulthandler.enable()
    # The whole process group gets this signal, which does nothing by default.
    faulthandler.register(signal.SIGURG, all_threads=False)
    os.register_at_fork(after_in_child=lambda: faulthandler.unregister(signal.SIGURG))
    code = 1
    try:
        os.chdir(shared.folder)
        sys.path[:] = shared.path
        install_import_hook(
            shared.modules, shared.copied, partial(call, shared.channel, "snapshot")
        )
        function, no_answer = pickle.loads(shared.work)  # noqa: S301
        result = function(ClientHistory(name, control, shared, no_answer, counter), host)
        if inspect.iscoroutine(result):
            import asyncio  # noqa: PLC0415 - slow

            asyncio.run(result)
        code = 0
    except BaseException as error:
        traceback.print_exception(error.with_traceback(error.__traceback__.tb_next))  # type: ignore[union-attr]
    finally:
        os._exit(code)  # do not wait for threads that libraries left running
