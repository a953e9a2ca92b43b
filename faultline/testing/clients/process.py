"""The client process that handle.py starts on a host for `cluster.clients()`.

The client and the controller synchronize over a socket. Each side sends one byte whenever it
reaches a new stage. The client's stages are AT_LOOP, ONE_ROUND and LEFT_LOOP. The controller's
stages are GO, STOP and ALL_LEFT.
"""

from __future__ import annotations

import faulthandler
import inspect
import itertools
import os
import pickle
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location

from faultline.history.journal import Journal
from faultline.history.recording import History, NoAnswer

AT_LOOP, ONE_ROUND, LEFT_LOOP = 1, 2, 3
GO, STOP, ALL_LEFT = 1, 2, 3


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
    """

    work: bytes
    rate: float
    journal: int
    zero: float
    folder: str
    path: list[str]
    modules: dict[str, str | None]


class ClientHistory(History):
    """The history object that is passed to a client function."""

    def __init__(self, name: str, control: int, shared: Shared, no_answer: NoAnswer) -> None:
        super().__init__(no_answer=no_answer)
        self._journal, self._zero = Journal(shared.journal), shared.zero
        self._name = name
        self._pause, self._values = 1 / shared.rate, itertools.count()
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
                due = time.monotonic() + self._pause  # do not try to catch up after a stall
                yield f"{self._name}-{next(self._values)}"
                self._reached(ONE_ROUND)
        finally:
            self._reached(LEFT_LOOP)
        self._stages[ALL_LEFT].wait()

    def _reached(self, stage: int) -> None:
        if stage > self._sent:
            more, self._sent = stage - self._sent, stage
            self._control.sendall(b"." * more)

    def _listen(self) -> None:
        """Listen for the controller's start and stop messages.

        When the controller disconnects, kill this client's process group.
        """
        try:
            for stage in self._stages.values():
                if self._control.recv(1):
                    stage.set()
            self._control.recv(1)
        finally:
            os.killpg(0, signal.SIGKILL)


class _ControllerModuleFinder:
    """Finds modules outside `sys.path`, such as tests loaded with `--import-mode=importlib`."""

    def __init__(self, files: Mapping[str, str | None]) -> None:
        self._files = files

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._files:
            return None
        if file := self._files[name]:
            return spec_from_file_location(name, file)
        return ModuleSpec(name, None, is_package=True)


def main() -> None:
    """Read a client's settings from stdin and run the client.

    If it fails, print the traceback and exit with code 1.
    """
    faulthandler.enable()
    # The whole process group gets this signal, which does nothing by default.
    faulthandler.register(signal.SIGURG, all_threads=False)
    os.register_at_fork(after_in_child=lambda: faulthandler.unregister(signal.SIGURG))
    name, host, control, shared = pickle.load(sys.stdin.buffer)  # noqa: S301 - trusted input
    code = 1
    try:
        os.chdir(shared.folder)
        sys.path[:] = shared.path
        sys.meta_path.append(_ControllerModuleFinder(shared.modules))
        function, no_answer = pickle.loads(shared.work)  # noqa: S301
        result = function(ClientHistory(name, control, shared, no_answer), host)
        if inspect.iscoroutine(result):
            import asyncio  # noqa: PLC0415 - slow

            asyncio.run(result)
        code = 0
    except BaseException as error:
        traceback.print_exception(error.with_traceback(error.__traceback__.tb_next))  # type: ignore[union-attr]
    finally:
        os._exit(code)  # do not wait for threads that libraries left running
