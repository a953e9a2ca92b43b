"""`faultline.History`: clients record their operations, and a judge says if the answers fit."""

from __future__ import annotations

import itertools
import logging
import os
import threading
import time
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from faultline.history.journal import BEGUN, ENDED, Journal
from faultline.history.judges import judge
from faultline.history.operation import FAIL, OK, READS, REGISTERS, SETS, UNKNOWN, Operation, read
from faultline.history.surroundings import Surroundings
from faultline.history.values import plain
from faultline.history.verdict import Verdict

#: Gets verdicts that are not valid, and clients that hang.
LOG = logging.getLogger("faultline")
NoAnswer = type[Exception] | tuple[type[Exception], ...]


def clock() -> float:
    """Return the seconds of the machine's monotonic clock, which no library for tests freezes."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def wall_clock() -> float:
    """Return the seconds since the epoch, also under freezegun."""
    return time.clock_gettime(time.CLOCK_REALTIME)


class History:
    """The operations of threads and forked processes, each the block of a `with` statement.

    with history.write("x", 5): ...           with history.swap("x", 5, 6) as swap: ...
    with history.read("x") as read: read.value = ...
    with history.add("orders", 17): ...       with history.read_all("orders") as read: ...

    After a block that raises, an operation may have had an effect or not. OSError, HTTPException
    and the types in ``no_answer`` end only the block; all other exceptions go on to the caller.
    """

    def __init__(self, *, no_answer: NoAnswer = ()) -> None:
        self._no_answer = (no_answer,) if isinstance(no_answer, type) else tuple(no_answer)
        self._journal, self._numbers = Journal(), itertools.count()
        self._zero, self._epoch = clock() - wall_clock(), 0.0
        self._pid, self._surroundings = os.getpid(), Surroundings()
        self._name = ""  # of the client whose process this is
        self._clients: Collection[str] = ()  # each must have had an answer, even to one operation

    def begin(self) -> None:
        """Count all times from now on, instead of since the epoch."""
        self._zero, self._epoch = clock(), wall_clock()

    def now(self) -> float:
        return round(clock() - self._zero, 6)

    def lines(self) -> str:
        """Return a line of JSON for each operation, in the order of their ends.

        Operations that still run are the last, with an unknown result.
        """
        return "\n".join([*self._journal.lines(self.now), ""])

    def save(self, path: str | os.PathLike[str]) -> Path:
        """Write the history to a file, and return its path."""
        Path(path).write_text(self.lines())
        return Path(path)

    @contextmanager
    def operation(self, process: str, kind: str, of: str, value: Any = None) -> Iterator[Operation]:
        """Record what the block does. With `...` as the value, the block has to set it.

        A value counts as it was when the block began, unless the block sets another.
        """
        identifier = f"{self._name}:{os.getpid()}:{next(self._numbers)}"
        operation, before = Operation(process, kind, of, self.now(), 0.0, OK, value), plain(value)
        self._journal.append(identifier, BEGUN, replace(operation, value=before).line())
        try:
            yield operation
            if operation.value is ... and operation.result == OK:
                operation.fail("the block did not set a value")
            elif isinstance(operation.value, Iterator):  # it may ask the system only now
                operation.value = list(operation.value)
        except BaseException as error:
            if operation.result != FAIL:
                operation.result = FAIL if kind in READS else UNKNOWN
            operation.error = f"{type(error).__name__}: {error}"[:200]
            if isinstance(operation.value, Iterator):
                operation.value = value
            raise
        finally:
            operation.ended = self.now()
            is_given = operation.value is value or isinstance(value, Iterator)
            ended = replace(operation, value=before) if is_given else operation
            self._journal.append(identifier, ENDED, ended.line())

    @contextmanager
    def _ask(self, kind: str, key: object, value: Any = ...) -> Iterator[Operation]:
        from http.client import HTTPException  # noqa: PLC0415 - slow, and `fab` needs none

        no_answer: tuple[type[Exception], ...] = (OSError, HTTPException, *self._no_answer)
        of = plain(key) if isinstance(key, bytes) else str(key)
        try:
            with self.operation(self._client(), kind, of, value) as operation:
                yield operation
        except no_answer:
            pass
        except Exception as error:
            if (module := type(error).__module__) != "builtins":
                name = f"{module}.{type(error).__qualname__}"
                error.add_note(f"To treat this error as a missing response, pass no_answer={name}.")
            raise

    def _client(self) -> str:
        """Return the name of the thread that calls, which no other process has."""
        thread = threading.current_thread()
        name = thread.name
        if self._name:
            name = self._name if thread is threading.main_thread() else f"{self._name}/{name}"
        return name if os.getpid() == self._pid else f"{name}/{os.getpid()}"

    def write(self, key: object, value: Any) -> AbstractContextManager[Operation]:
        """Record that the block writes a register."""
        return self._ask("write", key, value)

    def read(self, key: object) -> AbstractContextManager[Operation]:
        """Record that the block reads a register, and sets `value`: None if it has none yet."""
        return self._ask("read", key)

    def swap(self, key: object, old: Any, new: Any) -> AbstractContextManager[Operation]:
        """Record that the block replaces ``old`` by ``new``, or else calls fail()."""
        return self._ask("swap", key, [old, new])

    def add(self, key: object, element: Any) -> AbstractContextManager[Operation]:
        """Record that the block adds an element to a set."""
        return self._ask("add", key, element)

    def read_all(self, key: object) -> AbstractContextManager[Operation]:
        """Record that the block reads a set, and sets `value` to all its elements."""
        return self._ask("read_all", key)

    def judge(self, seconds: float = 60) -> Verdict:
        """Judge all registers and sets; in a test with the fixture, together with its faults.

        A search that takes longer than ``seconds`` ends as unknown.
        """
        return self._judge(REGISTERS + SETS, seconds)

    def judge_registers(self, seconds: float = 60) -> Verdict:
        """Judge if all answers fit one order of the operations, each between its begin and end."""
        return self._judge(REGISTERS, seconds)

    def judge_sets(self) -> Verdict:
        """Judge if the last reads have each element whose add was acknowledged or seen."""
        return self._judge(SETS)

    def _judge(self, kinds: tuple[str, ...], seconds: float = 60) -> Verdict:
        operations = read(self.lines())
        faults, gaps = (Surroundings.present or self._surroundings).of(operations, self._epoch)
        clients = sorted({one.process for one in operations}.intersection(self._clients))
        verdict = judge(operations, seconds, kinds, faults, clients, gaps)
        if not verdict:  # pytest shows only a part of an assertion's value
            LOG.warning("%s", verdict)
        return verdict
