"""How values are compared: equal values match even if their types differ."""

from __future__ import annotations

from array import array
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import UUID

import pytest

from faultline.history.checker import judge
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation, read
from faultline.history.recording import History
from faultline.history.values import plain
from faultline.history.verdict import Verdict

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
Color = Enum("Color", "RED GREEN")


@dataclass
class Account:
    number: int
    balance: int = field(repr=False)
    cache: object = field(default_factory=object, compare=False)


@dataclass
class Caseless:
    text: str

    def __eq__(self, other):
        return self.text.lower() == other.text.lower()

    __hash__ = None


class Table:
    """A collection that yields only a part of its contents, as a data frame does."""

    def __iter__(self):
        return iter(["column"])

    def __len__(self):
        return 1

    def __contains__(self, item):
        return item == "column"

    def __eq__(self, other):
        return False

    __hash__ = None


class Duration(timedelta):
    def __str__(self):
        return "a while"


class Vector:
    def tolist(self):
        return [1, 2]


def judged(*steps: tuple[Any, ...]) -> Verdict:
    """Check a sequence of (kind, value, result, client) steps, after saving and reloading it."""
    lines = []
    for at, (kind, value, *rest) in enumerate(steps, 1):
        result, client = *rest, *(OK, "a")[len(rest) :]
        lines.append(Operation(client, kind, "x", at, at + 0.5, result, plain(value)).line())
    verdict = judge(read("\n".join(lines)))
    assert str(verdict).startswith(verdict.verdict)
    return verdict


@pytest.mark.parametrize(
    ("written", "found"),
    [
        (1, 1.0),
        (1, True),
        (1, Decimal("1.00")),
        (0.1, Decimal("0.10")),
        (0.5, Fraction(1, 2)),
        (1, IntEnum("Level", "LOW").LOW),
        ("low", StrEnum("Level", "LOW").LOW),
        (float("nan"), float("nan")),
        ("é", "é".encode()),
        (b"a", bytearray(b"a")),
        (b"\xff", memoryview(b"\xff")),
        ((1, 2), deque([1.0, 2])),
        ({0, 8}, frozenset([8, 0])),
        ({"a": "1", "b": 2}, {b"b": 2.0, b"a": b"1"}),
        ({1: "a", (2, 3): "b"}, {(2, 3): "b", 1.0: "a"}),
        (Fraction(1, 3), Fraction(2, 6)),
        (Fraction(10**20 + 1, 10**21), Decimal("0.100000000000000000001")),
        (0.1, Decimal(0.1)),  # noqa: RUF032 - the float's exact value
        (float("inf"), Decimal("Infinity")),
        (NOON, NOON.astimezone(timezone(timedelta(hours=1)))),
        (timedelta(days=1), Duration(hours=24)),
        (Fraction(10**400, 3), Fraction(10**400, 3)),
        (time(12), time(12, 0)),
        (UUID(int=1), UUID(int=1)),
        (Path("a/b"), PurePosixPath("a//b")),
        (Color.RED, Color(1)),
        (Account(1, 5), Account(1, 5.0)),
        ([1, 2], array("b", [1, 2])),
        ([1, 2], Vector()),
        ([1, 2], {"a": 1, "b": 2}.values()),
    ],
)
def test_equal_values_of_different_types_match(written: Any, found: Any) -> None:
    assert judged(("write", written), ("read", found))


@pytest.mark.parametrize(
    ("written", "found"),
    [
        (1, 1.5),
        (2**63, 2**63 + 1),
        (Decimal("0.1"), Decimal("0.10000000000000000001")),
        (b"\xff", b"\\xff"),
        (b"\xff", str(b"\xff")),
        ([1, 2], [2, 1]),
        ({1: "a"}, {"1": "a"}),
        (Fraction(1, 3), 1 / 3),
        (Decimal("0.10000000000000000001"), "0.10000000000000000001"),
        (NOON, NOON.replace(tzinfo=None)),
        (NOON, repr(NOON)),
        (date(2026, 1, 1), "2026-01-01"),
        (Color.RED, Color.GREEN),
        (Account(1, 5), Account(1, 999)),
        ([Account(1, 5)], [{"number": 1, "balance": 5}]),
    ],
)
def test_a_read_is_a_violation_if_its_value_only_resembles_the_written_value(
    written: Any, found: Any
) -> None:
    assert judged(("write", written), ("read", found)).verdict == "invalid"


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        ([("write", object()), ("read", object())], "type object, which cannot be compared"),
        ([("write", Caseless("a")), ("read", Caseless("A"))], "test_operation_values.Caseless,"),
        ([("write", Table()), ("read", Table())], "test_operation_values.Table,"),
        ([("write", {object(): 1}), ("read", None)], "type object,"),
        ([("write", {"a": 1, b"a": 2}), ("read", {"a": 2})], "type dict,"),
        ([("write", Account(1, 1j)), ("read", None)], "type complex,"),
        ([("write", time(12, tzinfo=UTC)), ("read", None)], "type datetime.time,"),
        ([("write", datetime.min.replace(tzinfo=timezone.max)), ("read", 1)], "type datetime."),
        ([("write", "<A at 0x1f>"), ("read", "<A at 0x2f>")], "contains <A at 0x1f>, which"),
        ([("add", 1), ("read_all", NOON)], "must be a collection"),
        ([("add", [object()]), ("read_all", [[object()]])], "which cannot be compared"),
        ([("write", 1), ("read", b"1")], "the number 1 was written to 'x' but read"),
        ([("add", 1.5), ("read_all", {b"1.5"})], "the number 1.5 was written to 'x' but read"),
        ([("add", 1), ("read_all", 1)], "a read of 'x' returned 1"),
        ([("add", "ab"), ("read_all", "ab")], "a read of 'x' returned 'ab'"),
    ],
)
def test_the_verdict_is_unknown_if_values_cannot_be_compared(
    steps: list[tuple[Any, ...]], reason: str
) -> None:
    verdict = judged(*steps)
    assert verdict.verdict == "unknown"
    assert reason in verdict.reason


@pytest.mark.parametrize("elements", [{1: "a"}.keys(), map(int, [b"1"]), deque([1]), range(1, 2)])
def test_the_elements_of_a_set_can_be_recorded_as_any_iterable(elements: Any) -> None:
    assert judged(("add", 1), ("read_all", elements))


def test_a_witness_says_where_values_differ_if_they_are_abridged_alike():
    verdict = judged(("write", [*range(50)]), ("write", [*range(49), 0]), ("read", [*range(50)]))
    assert "The values at 0.000 s and 1.000 s first differ at [49]: 49 versus 0" in str(verdict)


def test_the_keys_of_a_mapping_are_the_elements_of_a_set():
    history = History()
    with history.add(b"\xff", 1):
        pass
    with history.read_all(b"\xff") as read_all:
        read_all.value = {1: object()}
    assert history.judge()


def test_every_client_must_see_every_element_in_its_final_read() -> None:
    polled = [("add", 1), ("add", 2), ("read_all", [1]), ("read_all", [1, 2])]
    assert judged(*polled)
    behind = judged(*polled[:2], ("read_all", [1], OK, "b"), *polled[2:])
    assert (behind.verdict, [add.value for add in behind.lost]) == ("invalid", [2])

    # An element must stay in the set once it has been read, even if its add was not acknowledged.
    shown = [("add", 1), ("add", 2, UNKNOWN), ("read_all", [1, 2]), ("read_all", [1])]
    assert judged(*shown).verdict == "invalid"


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        ([("add", 1), ("read_all", [1, 1, 1])], "3 copies of 1, more than were added"),
        ([("add", 1, FAIL), ("read_all", [1])], "add 'x' 1 (refused)"),
        (
            [("read_all", [1]), ("add", 1), ("read_all", [1])],
            "'x' contains 1 unexpected element (1 had not been added)",
        ),
        ([("add", 1), ("read_all", None)], "'x' lost 1 of 1"),
    ],
)
def test_set_violations_are_explained(steps: list[tuple[Any, ...]], message: str) -> None:
    verdict = judged(*steps)
    assert verdict.verdict == "invalid"
    assert message in str(verdict)
