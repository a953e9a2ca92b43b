"""The linearizability checker, compared with brute force and run on long histories."""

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
from faultline.history.linearizability import search
from faultline.history.linearizability.register_steps import steps_of
from faultline.history.linearizability.registers import check_register
from faultline.history.linearizability.search import Search
from faultline.history.linearizability.zones import Zones
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation

INITIAL_VALUES = None, 0, ""


def random_history(rng: random.Random, is_unique: bool) -> list[Operation]:
    """Generate a few operations with many equal timestamps and mostly correct results."""
    values: list[Any] = rng.sample([*INITIAL_VALUES, *range(1, 10)], 12)
    few, width = values[: rng.choice((2, 3, 5))], rng.choice((1, 2, 4, 8))
    kinds = rng.choice((["read", "write"], ["read", "write", "swap"], ["read", "swap"]))
    results = [OK] * rng.choice((3, 8, 30)) + [UNKNOWN, UNKNOWN, FAIL]
    written, now, operations = [rng.choice(INITIAL_VALUES)], -5, []
    for number in range(rng.randint(1, 11)):
        now += rng.randint(0, 2)
        kind, result = rng.choice(kinds), rng.choice(results)
        old = written[-1] if rng.random() < 0.8 else rng.choice([*written, values[number + 1]])
        new = values[number] if is_unique else rng.choice(few)
        value = {"read": old, "write": new, "swap": [old, new]}[kind]
        times = now - rng.randint(0, width), now + rng.randint(0, width)
        operations.append(Operation(f"client-{number}", kind, "x", *times, result, value))
        if kind != "read" and (result == OK or rng.random() < 0.5):
            written.append(new)
    return rng.sample(operations, len(operations))


def is_linearizable(operations: Sequence[Operation], part: Sequence[Operation]) -> bool:
    """Try every order, and return True if one explains all the successful operations in ``part``.

    The other operations may or may not have taken effect.
    """
    certain = {n for n, one in enumerate(operations) if one.result == OK and one in part}
    ends = [one.ended if one.result == OK else math.inf for one in operations]

    @cache
    def can_continue(value: Any, left: frozenset[int]) -> bool:
        for number in left:
            one = operations[number]
            old, new = one.value if one.kind == "swap" else (one.value, one.value)
            rest = frozenset(n for n in left if n != number and ends[n] >= one.began)
            is_next = not (left - rest - {number}) & certain
            if is_next and (one.kind == "write" or old == value) and can_continue(new, rest):
                return True
        return not left & certain

    possible = frozenset(n for n, one in enumerate(operations) if one.result != FAIL)
    return any(can_continue(start, possible) for start in INITIAL_VALUES)


@pytest.mark.parametrize("is_unique", [True, False])
def test_verdicts_match_brute_force(is_unique: bool) -> None:
    """Each witness must prove the violation, whether or not the other operations took effect."""
    verdicts: Counter[bool] = Counter()
    for seed in range(800):
        operations = random_history(random.Random(seed), is_unique)
        verdict = check_register("x", operations, math.inf)
        is_valid = is_linearizable(operations, operations)
        verdicts[is_valid] += 1
        assert is_valid == (verdict is None or verdict.verdict != "invalid"), seed
        if verdict is not None and not is_valid:
            assert not is_linearizable(operations, verdict.witness), seed
    assert min(verdicts[True], verdicts[False]) > 130


def test_the_zone_and_search_algorithms_agree() -> None:
    """One read is given the value of a nearby read, which makes some histories invalid."""
    verdicts: Counter[bool] = Counter()
    for seed in range(80):
        rng = random.Random(seed)
        operations = simulated.history(100, rng.randint(2, 10), rng.randint(0, 9), seed=seed)
        reads = [one for one in operations if one.kind == "read"]
        place = rng.randrange(4, len(reads) - 4)
        reads[place].value = reads[place + rng.randint(-4, 4)].value
        steps = list(steps_of(operations, math.inf))
        certain = [step for step in steps if step.ended < math.inf]
        is_invalid = bool(Zones(steps, math.inf).conflict(certain))
        assert is_invalid == bool(Search(steps, math.inf).conflict(certain)), seed
        verdicts[is_invalid] += 1
    assert min(verdicts[True], verdicts[False]) > 13


@pytest.mark.parametrize(
    ("clients", "unanswered", "values"), [(50, 40, 0), (30, 10, 300), (10, 40, 5), (30, 0, 5)]
)
def test_a_stale_read_has_a_small_witness_even_in_a_long_history(
    clients: int, unanswered: int, values: int
) -> None:
    operations = simulated.history(1000 if unanswered else 3000, clients, unanswered, values)
    assert check_register("x", operations, math.inf) is None
    early = sequential(*[("write", "old")] * (2 if values else 1), ("write", None))
    late = simulated.make_stale(operations)
    late.value = "old"
    verdict = check_register("x", early + operations, math.inf)
    assert verdict is not None
    assert verdict.verdict == "invalid"
    assert (verdict.witness[0], verdict.witness[-1]) == (early[-2], late)
    assert len(verdict.witness) <= 4


def sequential(*calls: tuple[Any, ...]) -> list[Operation]:
    """Build operations that do not overlap, from (kind, value) or (kind, value, result)."""
    return [
        Operation("a", kind, "x", number, number + 0.5, result[0] if result else OK, value)
        for number, (kind, value, *result) in enumerate(calls)
    ]


@pytest.mark.parametrize("start", [None, 0, "", False, [], {}])
def test_only_a_write_can_return_a_register_to_its_initial_empty_value(start: object) -> None:
    calls = [("read", start), ("swap", [start, 1]), ("read", 1)]
    assert judge(sequential(*calls))
    assert judge(sequential(*calls, ("write", start), ("read", start), ("swap", [start, 2])))
    assert judge(sequential(*calls, ("read", start))).verdict == "invalid"


#: The first word of the message "these N operations are not linearizable".
NO_ORDER = "these "


@pytest.mark.parametrize(
    ("calls", "reason", "witness"),
    [
        ([("write", 1), ("read", 1), ("write", 2), ("read", 2), ("read", 1)], NO_ORDER, [0, 2, 4]),
        ([("write", 1), ("write", 2), ("read", 2), ("read", None)], NO_ORDER, [1, 3]),
        ([("read", None), ("read", 0)], NO_ORDER, [0, 1]),
        ([("write", 1), ("swap", [1, 2]), ("swap", [1, 3])], NO_ORDER, [0, 1, 2]),
        # An unacknowledged write can take effect only once.
        ([("write", 1, UNKNOWN), ("read", 1), ("write", 2), ("read", 1)], NO_ORDER, [0, 1, 2, 3]),
        (
            [("read", 7), ("write", 1), ("read", 1)],
            "'x' held 7, which had not been written (if it is the initial value, record it as a",
            [0],
        ),
        ([("read", 7), ("write", 7)], "'x' held 7, which had not been written (if it is", [0, 1]),
        (
            [("write", 1), ("write", 2, FAIL), ("read", 2)],
            "'x' held 2, which was only written by a failed write",
            [1, 2],
        ),
        (
            [("write", 1), ("swap", [5, 2], FAIL), ("swap", [2, 3])],
            "'x' held 2, which was only written by a failed swap",
            [1, 2],
        ),
        (
            [("write", 1), ("read", "1")],
            "'x' held \"1\", which had not been written (1 has a different type",
            [0, 1],
        ),
        (
            [("write", "0"), ("read", 0)],
            "'x' held 0, which had not been written (\"0\" has a different type",
            [0, 1],
        ),
    ],
)
def test_a_violation_has_a_reason_and_a_witness(
    calls: list[tuple[Any, ...]], reason: str, witness: list[int]
) -> None:
    operations = sequential(*calls)
    verdict = check_register("x", operations, math.inf)
    assert verdict is not None
    assert verdict.anomalies == ("not-linearizable",)
    assert verdict.reason.startswith(reason)
    assert verdict.witness == tuple(operations[number] for number in witness)


@pytest.mark.parametrize("writes", [1, 2], ids=["zones", "search"])
def test_the_checker_stops_promptly_at_any_deadline(
    writes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fake clock advances by one each time it is read.

    As the deadline grows, the verdict changes from unknown to invalid, and the witness shrinks.
    """
    calls = [("write", 1)] * writes + [("write", 2), ("read", 2)] * writes + [("read", 1)]
    operations, found = sequential(*calls), []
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
            assert not is_linearizable(operations, verdict.witness)
        clock_reads = clock() - 1
        assert clock_reads <= deadline + 1
        if clock_reads <= deadline:
            break
    assert found == sorted(found, reverse=True)
    assert (found[0], found[-1]) == (("unknown", 0), ("invalid", 3))
    assert len(set(found)) > 2


def test_running_out_of_memory_makes_the_verdict_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "MEMORY", 2000)
    verdict = check_register("x", simulated.history(1000, 10, 0, 20), math.inf)
    assert verdict.is_unknown
    assert verdict.reason.startswith("ran out of memory while checking 1,000 operations")


def test_the_witness_shows_the_first_of_many_stale_reads() -> None:
    writes = [
        Operation("a", "write", "x", at, at + 0.5, OK, value) for at, value in ((0, 1), (3, 2))
    ]
    reads = [Operation("b", "read", "x", at, at + 0.5, OK, 1) for at in range(1, 20)]
    assert [one.began for one in judge(writes + reads).witness] == [0, 3, 4]
