"""The process of one client of `cluster.clients`, inside its host; handle.py starts it.

Each byte on the socket between them stands for the next stage. The client sends AT_LOOP,
ONE_ROUND and LEFT_LOOP; the block sends GO, STOP and ALL_LEFT.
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
    """The host on which a client runs. ``addresses`` has those of all hosts, by name."""

    name: str
    address: str
    addresses: Mapping[str, str]

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True)
class Shared:
    """The settings of all clients of a block. ``work`` pickles their function and `no_answer`.

    ``path`` and ``modules`` are the block's `sys.path`, and the file of each of its modules.
    """

    work: bytes
    rate: float
    journal: int
    zero: float
    folder: str
    path: list[str]
    modules: dict[str, str | None]


class ClientHistory(History):
    """The history as one client has it."""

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
        """Yield values that no other client has, "h1-0", "h1-1", ..., until the block ends.

        The loop begins when all clients have come to it, and ends when all have left it.
        """
        self._reached(AT_LOOP)
        self._stages[GO].wait()
        try:
            due = 0.0
            while not self._stages[STOP].wait(due - time.monotonic()):
                due = time.monotonic() + self._pause  # after a stall, no burst catches up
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
        """Follow the block's stages. End this process and its children when the block has ended."""
        try:
            for stage in self._stages.values():
                if self._control.recv(1):
                    stage.set()
            self._control.recv(1)
        finally:
            os.killpg(0, signal.SIGKILL)


class _BlocksModules:
    """Finds modules that no path leads to, such as tests with `pytest --import-mode=importlib`."""

    def __init__(self, files: Mapping[str, str | None]) -> None:
        self._files = files

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._files:
            return None
        if file := self._files[name]:
            return spec_from_file_location(name, file)
        return ModuleSpec(name, None, is_package=True)


def main() -> None:
    """Run the client that standard input describes. Exit with 1 after its traceback."""
    faulthandler.enable()
    # The whole process group gets this signal, which does nothing by default.
    faulthandler.register(signal.SIGURG, all_threads=False)
    os.register_at_fork(after_in_child=lambda: faulthandler.unregister(signal.SIGURG))
    name, host, control, shared = pickle.load(sys.stdin.buffer)  # noqa: S301 - our own
    code = 1
    try:
        os.chdir(shared.folder)
        sys.path[:] = shared.path
        sys.meta_path.append(_BlocksModules(shared.modules))
        function, no_answer = pickle.loads(shared.work)  # noqa: S301
        result = function(ClientHistory(name, control, shared, no_answer), host)
        if inspect.iscoroutine(result):
            import asyncio  # noqa: PLC0415 - slow

            asyncio.run(result)
        code = 0
    except BaseException as error:
        traceback.print_exception(error.with_traceback(error.__traceback__.tb_next))  # type: ignore[union-attr]
    finally:
        os._exit(code)  # whatever threads its libraries have left
