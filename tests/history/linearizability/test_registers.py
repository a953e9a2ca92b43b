"""The judge of a register: compared with every order of small histories, and on long ones."""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from itertools import count
from typing import Any

import pytest

from bench.suite import simulated
from faultline.history.checker import judge
from faultline.history.linearizability import walk
from faultline.history.linearizability.registers import check_register
from faultline.history.linearizability.search import Search
from faultline.history.linearizability.steps import steps_of
from faultline.history.linearizability.zones import Zones
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation

STARTS = None, 0, ""


def drawn(chance: random.Random, is_unique: bool) -> list[Operation]:
    """A few operations with many equal times, whose answers are mostly right."""
    values: list[Any] = chance.sample([*STARTS, *range(1, 10)], 12)
    few, width = values[: chance.choice((2, 3, 5))], chance.choice((1, 2, 4, 8))
    kinds = chance.choice((["read", "write"], ["read", "write", "swap"], ["read", "swap"]))
    results = [OK] * chance.choice((3, 8, 30)) + [UNKNOWN, UNKNOWN, FAIL]
    had, now, operations = [chance.choice(STARTS)], -5, []
    for number in range(chance.randint(1, 11)):
        now += chance.randint(0, 2)
        kind, result = chance.choice(kinds), chance.choice(results)
        old = had[-1] if chance.random() < 0.8 else chance.choice([*had, values[number + 1]])
        new = values[number] if is_unique else chance.choice(few)
        value = {"read": old, "write": new, "swap": [old, new]}[kind]
        times = now - chance.randint(0, width), now + chance.randint(0, width)
        operations.append(Operation(f"client-{number}", kind, "x", *times, result, value))
        if kind != "read" and (result == OK or chance.random() < 0.5):
            had.append(new)
    return chance.sample(operations, len(operations))


def is_explained(operations: Sequence[Operation], part: Sequence[Operation]) -> bool:
    """Return True if some order has all answers of the part; others need not happen. Tries all."""
    certain = {n for n, one in enumerate(operations) if one.result == OK and one in part}
    ends = [one.ended if one.result == OK else math.inf for one in operations]

    @cache
    def goes_on(value: Any, left: frozenset[int]) -> bool:
        for number in left:
            one = operations[number]
            old, new = one.value if one.kind == "swap" else (one.value, one.value)
            rest = frozenset(n for n in left if n != number and ends[n] >= one.began)
            is_next = not (left - rest - {number}) & certain
            if is_next and (one.kind == "write" or old == value) and goes_on(new, rest):
                return True
        return not left & certain

    possible = frozenset(n for n, one in enumerate(operations) if one.result != FAIL)
    return any(goes_on(start, possible) for start in STARTS)


@pytest.mark.parametrize("is_unique", [True, False])
def test_registers_are_judged_as_by_trying_every_order(is_unique: bool) -> None:
    """Expect the same verdict, and a witness that is wrong whatever the other operations did."""
    verdicts: Counter[bool] = Counter()
    for seed in range(3000):
        operations = drawn(random.Random(seed), is_unique)
        verdict = check_register("x", operations, math.inf)
        is_valid = is_explained(operations, operations)
        verdicts[is_valid] += 1
        assert is_valid == (verdict is None or verdict.verdict != "invalid"), seed
        if verdict is not None and not is_valid:
            assert not is_explained(operations, verdict.witness), seed
    assert min(verdicts[True], verdicts[False]) > 500


def test_zones_and_search_agree() -> None:
    """Given longer histories of unique values, in which one read has a neighbour's answer."""
    verdicts: Counter[bool] = Counter()
    for seed in range(300):
        chance = random.Random(seed)
        operations = simulated.history(100, chance.randint(2, 10), chance.randint(0, 9), seed=seed)
        reads = [one for one in operations if one.kind == "read"]
        place = chance.randrange(4, len(reads) - 4)
        reads[place].value = reads[place + chance.randint(-4, 4)].value
        steps = list(steps_of(operations, math.inf))
        certain = [step for step in steps if step.ended < math.inf]
        is_invalid = bool(Zones(steps, math.inf).conflict(certain))
        assert is_invalid == bool(Search(steps, math.inf).conflict(certain)), seed
        verdicts[is_invalid] += 1
    assert min(verdicts[True], verdicts[False]) > 50


@pytest.mark.parametrize(
    ("clients", "unanswered", "values"), [(50, 100, 0), (30, 20, 1000), (10, 100, 5), (30, 0, 5)]
)
def test_many_clients(clients: int, unanswered: int, values: int) -> None:
    """Expect valid; and a small witness of a late stale read, also if its value is repeated."""
    operations = simulated.history(3000, clients, unanswered, values)
    assert check_register("x", operations, math.inf) is None
    early = in_turn(*[("write", "old")] * (2 if values else 1), ("write", None))
    late = simulated.make_stale(operations)
    late.value = "old"
    verdict = check_register("x", early + operations, math.inf)
    assert verdict is not None
    assert verdict.verdict == "invalid"
    assert (verdict.witness[0], verdict.witness[-1]) == (early[-2], late)
    assert len(verdict.witness) <= 4


def in_turn(*calls: tuple[Any, ...]) -> list[Operation]:
    """Operations one after the other: a kind, a value, and a result if it is not ok."""
    return [
        Operation("a", kind, "x", number, number + 0.5, result[0] if result else OK, value)
        for number, (kind, value, *result) in enumerate(calls)
    ]


@pytest.mark.parametrize("start", [None, 0, "", False, [], {}])
def test_a_register_begins_with_an_empty_value(start: object) -> None:
    """Expect valid, also if it is written later; but it does not come back by itself."""
    calls = [("read", start), ("swap", [start, 1]), ("read", 1)]
    assert judge(in_turn(*calls))
    assert judge(in_turn(*calls, ("write", start), ("read", start), ("swap", [start, 2])))
    assert judge(in_turn(*calls, ("read", start))).verdict == "invalid"


NO_ORDER = "these "


@pytest.mark.parametrize(
    ("calls", "reason", "witness"),
    [
        ([("write", 1), ("read", 1), ("write", 2), ("read", 2), ("read", 1)], NO_ORDER, [0, 2, 4]),
        ([("write", 1), ("write", 2), ("read", 2), ("read", None)], NO_ORDER, [1, 3]),
        ([("read", None), ("read", 0)], NO_ORDER, [0, 1]),
        ([("write", 1), ("swap", [1, 2]), ("swap", [1, 3])], NO_ORDER, [0, 1, 2]),
        # A write without an answer happens once at most.
        ([("write", 1, UNKNOWN), ("read", 1), ("write", 2), ("read", 1)], NO_ORDER, [0, 1, 2, 3]),
        (
            [("read", 7), ("write", 1), ("read", 1)],
            "x held 7, which had not been written (if it is the initial value, record it as a",
            [0],
        ),
        ([("read", 7), ("write", 7)], "x held 7, which had not been written (if it is", [0, 1]),
        (
            [("write", 1), ("write", 2, FAIL), ("read", 2)],
            "x held 2, which was only written by a failed write",
            [1, 2],
        ),
        (
            [("write", 1), ("swap", [5, 2], FAIL), ("swap", [2, 3])],
            "x held 2, which was only written by a failed swap",
            [1, 2],
        ),
        (
            [("write", 1), ("read", "1")],
            'x held "1", which had not been written (1 has a different type',
            [0, 1],
        ),
        (
            [("write", "0"), ("read", 0)],
            'x held 0, which had not been written ("0" has a different type',
            [0, 1],
        ),
    ],
)
def test_an_error_is_explained(
    calls: list[tuple[Any, ...]], reason: str, witness: list[int]
) -> None:
    operations = in_turn(*calls)
    verdict = check_register("x", operations, math.inf)
    assert verdict is not None
    assert repr(verdict).startswith(f"invalid: {reason}")
    assert verdict.witness == tuple(operations[number] for number in witness)


@pytest.mark.parametrize("writes", [1, 2], ids=["zones", "search"])
def test_the_time_ends_at_any_point(writes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Given a clock that ticks when it is read. Expect unknown, then invalid with ever fewer
    operations; and no work after the first look at the clock that came too late."""
    calls = [("write", 1)] * writes + [("write", 2), ("read", 2)] * writes + [("read", 1)]
    operations, found = in_turn(*calls), []
    for deadline in count():
        clock: Callable[[], int] = count(1).__next__
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", clock)
            verdict = check_register("x", operations, deadline)
        assert verdict is not None
        found.append((verdict.verdict, len(verdict.witness)))
        if verdict.verdict == "unknown":
            assert verdict.reason.startswith("ran out of time")
        else:
            assert not is_explained(operations, verdict.witness)
        looks = clock() - 1
        assert looks <= deadline + 1
        if looks <= deadline:
            break
    assert found == sorted(found, reverse=True)
    assert (found[0], found[-1]) == (("unknown", 0), ("invalid", 3))
    assert len(set(found)) > 2


def test_a_search_without_memory_accuses_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(walk, "MEMORY", 2000)
    verdict = check_register("x", simulated.history(1000, 10, 0, 20), math.inf)
    assert repr(verdict).startswith("unknown: ran out of memory while checking 1,000 operations")
