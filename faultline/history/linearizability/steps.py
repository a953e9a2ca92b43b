"""The model of a register: each operation is a step that expects a value, makes one, or both."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import TypeVar

import msgspec

from faultline.history.operation import FAIL, OK, Operation
from faultline.history.values import canonical

T = TypeVar("T")

#: A register begins with one of these values. False is 0.
EMPTY = tuple(map(canonical, (None, 0, "", [], {})))

by_begin, by_end = attrgetter("began"), attrgetter("ended")


class Step(msgspec.Struct, frozen=True, gc=False):
    """The effect of an operation on the register, at one moment between its begin and its end.

    It happens only while the register has the value ``expects``, and writes ``makes``. A write
    expects "", and a read makes "". A step without an end may also never happen. One step precedes
    another only if it ended before the other began: equal times allow both orders.
    """

    began: float
    ended: float
    expects: str
    makes: str
    operation: int
    """Its place in the history."""


def steps_of(operations: Sequence[Operation], deadline: float) -> Iterator[Step]:
    """Yield a step for each operation that has an answer, or may have had an effect."""
    for number, one in enumerate(timed(operations, deadline)):
        if one.result == OK or (one.result != FAIL and one.kind != "read"):
            ended = one.ended if one.result == OK else math.inf
            yield Step(one.began, ended, *effect(one), number)


def effect(operation: Operation) -> tuple[str, str]:
    """Return the values that an operation expects and makes."""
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
