"""The linearizability checker, on long histories and on examples of its findings."""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from bench.suite import simulated
from faultline.history.checker import judge
from faultline.history.linearizability import linearization_walk
from faultline.history.linearizability.register_steps import Register
from faultline.history.linearizability.registers import check_register
from faultline.history.linearizability.search import Search
from faultline.history.linearizability.zones import Zones
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from tests.history.linearizability.register_specification import is_linearizable


def test_the_zone_and_search_algorithms_agree() -> None:
    """One read is given the value of a nearby read, which makes some histories invalid."""
    verdicts: Counter[bool] = Counter()
    for seed in range(80):
        rng = random.Random(seed)
        operations = simulated.history(100, rng.randint(2, 10), rng.randint(0, 9), seed=seed)
        reads = [operation for operation in operations if operation.kind == "read"]
        place = rng.randrange(4, len(reads) - 4)
        reads[place].value = reads[place + rng.randint(-4, 4)].value
        register = Register.of("x", operations, math.inf)
        by_zones = Zones(register.steps, math.inf).conflict(register.acknowledged)
        by_search = Search(register.steps, math.inf).conflict(register.acknowledged)
        is_invalid = bool(by_zones)
        assert is_invalid == bool(by_search), seed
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
    finding = check_register("x", early + operations, math.inf)
    assert finding is not None
    assert finding.verdict == "invalid"
    assert (finding.witness[0], finding.witness[-1]) == (early[-2], late)
    assert len(finding.witness) <= 4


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
    finding = check_register("x", operations, math.inf)
    assert finding is not None
    assert finding.anomalies == ("not-linearizable",)
    assert finding.reason.startswith(reason)
    assert finding.witness == tuple(operations[number] for number in witness)


@pytest.mark.parametrize("writes", [1, 2], ids=["zones", "search"])
def test_the_checker_stops_promptly_at_any_deadline(
    writes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fake clock advances by one each time it is read.

    As the deadline grows, the verdict changes from unknown to invalid, and the witness shrinks.
    """
    calls = [("write", 1)] * writes + [("write", 2), ("read", 2)] * writes + [("read", 1)]
    operations = sequential(*calls)
    outcomes = []
    for deadline in count():
        clock: Callable[[], int] = count(1).__next__
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", clock)
            finding = check_register("x", operations, deadline)
        assert finding is not None
        outcomes.append((finding.verdict, len(finding.witness)))
        if finding.verdict == "unknown":
            assert finding.reason.startswith("ran out of time")
        else:
            assert not is_linearizable(operations, required=finding.witness)
        clock_reads = clock() - 1
        assert clock_reads <= deadline + 1
        if clock_reads <= deadline:
            break
    assert outcomes == sorted(outcomes, reverse=True)
    assert (outcomes[0], outcomes[-1]) == (("unknown", 0), ("invalid", 3))
    assert len(set(outcomes)) > 2


def test_running_out_of_memory_makes_the_verdict_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(linearization_walk, "MEMORY", 2000)
    finding = check_register("x", simulated.history(1000, 10, 0, 20), math.inf)
    assert finding.is_unknown
    assert finding.reason.startswith("ran out of memory while checking 1,000 operations")


def test_the_witness_shows_the_first_of_many_stale_reads() -> None:
    writes = [
        Operation("a", "write", "x", at, at + 0.5, OK, value) for at, value in ((0, 1), (3, 2))
    ]
    reads = [Operation("b", "read", "x", at, at + 0.5, OK, 1) for at in range(1, 20)]
    assert [operation.began for operation in judge(writes + reads).witness] == [0, 3, 4]


def test_a_register_that_was_never_read_has_no_finding() -> None:
    operations = sequential(("write", 1), ("read", None, FAIL), ("swap", [2, 3], FAIL))
    assert check_register("x", operations, math.inf) is None
