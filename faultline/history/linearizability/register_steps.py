"""Model each register operation as a step that reads the register, writes to it, or does both."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import TypeVar

import msgspec

from faultline.history.operation import FAIL, OK, Operation, canonical

T = TypeVar("T")

#: The possible initial values of a register. False is treated as 0.
EMPTY = tuple(map(canonical, (None, 0, "", [], {})))


class RegisterStep(msgspec.Struct, frozen=True, gc=False):
    """An operation's effect on the register, applied at one instant between its start and end.

    The step requires the register to hold ``expects``, and sets it to ``makes``. ``expects`` is ""
    for a write, and ``makes`` is "" for a read. A step with an infinite end time may never take
    effect. One step precedes another only if it ended strictly before the other started, so equal
    times allow either order.
    """

    began: float
    ended: float
    expects: str
    makes: str
    operation: int
    """The operation's index in the history."""


def steps_of(operations: Sequence[Operation], deadline: float) -> Iterator[RegisterStep]:
    """Yield a step for each operation that succeeded or may have taken effect."""
    for number, one in enumerate(timed(operations, deadline)):
        if one.result == OK or (one.result != FAIL and one.kind != "read"):
            ended = one.ended if one.result == OK else math.inf
            yield RegisterStep(one.began, ended, *effect(one), number)


def effect(operation: Operation) -> tuple[str, str]:
    """Return the value that an operation expects and the value that it writes."""
    if operation.kind == "swap":
        return canonical(operation.value[0]), canonical(operation.value[1])
    value = canonical(operation.value)
    return (value, "") if operation.kind == "read" else ("", value)


def timed(items: Iterable[T], deadline: float) -> Iterator[T]:
    """Iterate over items, and raise TimeoutError once `time.monotonic` is past the deadline."""

    def batches(rest: Iterator[T]) -> Iterator[list[T]]:
        while batch := list(islice(rest, 1000)):
            if time.monotonic() > deadline:
                raise TimeoutError
            yield batch

    return chain.from_iterable(batches(iter(items)))
