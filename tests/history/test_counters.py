"""A counter is valid only if its replicas agree on a possible total."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Sequence
from itertools import combinations, permutations, product
from typing import Any

import pytest

import faultline
from faultline.history.checker import judge
from faultline.history.counters import Sums
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation, read
from tests.history.test_evidence import done
from tests.history.test_operation_values import judged


def inc(amount: Any, result: str = OK, by: str = "a") -> tuple[Any, ...]:
    return "increment", amount, result, by


def get(value: Any, result: str = OK, by: str = "a") -> tuple[Any, ...]:
    return "read_counter", value, result, by


#: Increments that leave the counter at 4 or 14, depending on whether the unanswered one succeeded.
START = [inc(5), inc(-1), inc(10, UNKNOWN), inc(100, FAIL)]


@pytest.mark.parametrize(
    ("steps", "verdict", "reason"),
    [
        ([*START, get(-1), get(15), get(14), get(14, by="b")], "valid", "between 4 and 14"),
        ([*START, get(3)], "invalid", "ended at 3, but the sum of 2 acknowledged increments is 4"),
        ([*START, get(104)], "invalid", "only allow 4 to 14"),
        ([*START, get(9)], "invalid", "difference of 5"),
        ([*START, get(16), get(4)], "invalid", "only allow -1 to 15"),
        ([get(4), *START, get(4)], "invalid", "counters start at 0"),
        ([*START, get(14), get(4, by="b")], "invalid", "disagree (b read 4, a read 14)"),
        ([*START, get(4), get(14, by="b")], "unknown", "read again"),
        ([*START, *[get(4), get(14, by="b")] * 2], "invalid", "disagree"),
        ([get(0), *START], "unknown", "not read after the last increment"),
        ([*START, get(5), get(None, FAIL), get(4, by="b")], "unknown", "by a failed"),
        ([*START, get(None, FAIL), get(3, by="b")], "invalid", "ended at 3"),
        ([get(0), *START, get(4, by="b")], "unknown", "a did not read 'x'"),
        ([*START, get(4, by="b")], "valid", "but a did not read 'x'"),
        ([get(0), *START[:3], get(4, by="renamed")], "valid", "but a did not read 'x'"),
        ([*START, get(5), get(4)], "valid", "one client per replica"),
        ([inc(1), inc(-1), get(0)], "unknown", "cancel out"),
        ([inc(1), get(1), inc(-1), get(0)], "valid", ""),
        ([inc(1, UNKNOWN), get("0")], "unknown", "no read observed an update"),
        ([get(0)], "unknown", "0 attempted"),
        ([get(None), inc(2.0), inc("-7"), get(b"-5\n"), get(-5.0, by="b")], "valid", ""),
        ([inc(1), get(None)], "invalid", "ended at 0"),
        ([inc(2**70), inc(1), get(2**70)], "invalid", "ended at"),
        ([inc(1), ("read", 1)], "unknown", "also used with `read`"),
        ([("add", 1), get(1)], "unknown", "also used with `add`"),
    ],
)
def test_a_counter_history_gets_the_expected_verdict_and_reason(
    steps: list[tuple[Any, ...]], verdict: str, reason: str
) -> None:
    found = judged(*steps)
    assert found.verdict == verdict
    assert reason in found.reason


@pytest.mark.parametrize("value", [True, 1.5, math.nan, math.inf, "", "h1-0", [1]])
def test_a_non_integer_value_makes_the_verdict_unknown(value: Any) -> None:
    for verdict in (judged(inc(1), get(value)), judged(inc(value), get(1))):
        assert verdict.verdict == "unknown"
        assert f"{value!r} (counter values must be integers)" in verdict.reason


def test_the_verdict_is_unknown_if_a_client_made_no_final_read() -> None:
    history = [done(0, "increment", 1, client="b"), done(1, "read_counter", 1)]
    assert repr(judge(history, clients=["a", "b"])).startswith("unknown: b did not read 'x'")


def test_a_recorded_counter_is_valid_before_and_after_saving() -> None:
    history = faultline.History()
    with history.increment("c"):
        pass
    with history.increment("c", -3):
        raise TimeoutError
    with history.read_counter("c") as found:
        found.value = b"-2"
    assert history.judge()
    assert judge(read(history.lines(), strict=True))
    assert history.judge_sets().verdict == "unknown"


def test_the_verdict_is_unknown_if_there_are_too_many_possible_sums() -> None:
    verdict = judged(inc(1), *(inc(3**n, UNKNOWN) for n in range(60)), get(3))
    assert verdict.verdict == "unknown"
    assert "too many possible totals" in verdict.reason
    assert Sums([1, *[1000, -5000] * 10_000]).is_exact


def subset_sums(amounts: Sequence[int]) -> set[int]:
    return {sum(chosen) for chosen in product(*((0, amount) for amount in amounts))}


def test_the_possible_sums_match_brute_force() -> None:
    rng = random.Random(1)
    for _ in range(100):
        amounts = rng.choices(rng.sample(range(-12, 13), 3), k=rng.randrange(10))
        sums = Sums(amounts)
        assert {n for n in range(-120, 120) if n in sums} == subset_sums(amounts), amounts


def brute_force(increments: Sequence[Operation], finals: Sequence[Operation]) -> bool:
    """Return True if some timing of the unanswered increments explains the final reads."""
    total = sum(one.value for one in increments if one.result == OK)
    amounts = [one.value for one in increments if one.result == UNKNOWN]
    for order in permutations(finals):
        if any(later.ended < earlier.began for earlier, later in combinations(order, 2)):
            continue
        for times in product(range(len(order) + 1), repeat=len(amounts)):
            landed = list(zip(times, amounts, strict=True))
            values = [total + sum(n for at, n in landed if at <= now) for now in range(len(order))]
            if values == [one.value for one in order]:
                return True
    return False


def test_verdicts_match_brute_force_on_random_histories() -> None:
    """The histories have stale early reads, and final reads that may overlap or be wrong."""
    rng, verdicts = random.Random(2), Counter[str]()
    for _ in range(300):
        increments, stale = [done(0, "increment", 50)], []
        for at in range(1, rng.randrange(7)):
            result = rng.choice([OK, FAIL, UNKNOWN, UNKNOWN])
            increments.append(done(at, "increment", rng.randint(-4, 4), result))
            seen = sum(one.value for one in increments if one.result != FAIL and rng.random() < 0.5)
            stale.append(done(at, "read_counter", seen, client="b"))
        increments.append(done(9, "increment", 1))  # keeps the stale reads from being final
        chance = {OK: 0.95, UNKNOWN: 0.5, FAIL: 0.05}
        values = [
            sum(one.value for one in increments if rng.random() < chance[one.result]) for _ in "abc"
        ]
        finals = [
            done(rng.randint(10, 12), "read_counter", rng.choice(values), OK, c) for c in "abc"
        ]
        verdict = judge(increments + stale + finals).verdict
        agree = len({one.value for one in finals}) == 1
        if brute_force(increments, finals):
            assert verdict == ("valid" if agree else "unknown")
        else:
            assert verdict == "invalid" or (verdict == "unknown" and not agree)
        verdicts[verdict] += 1
    assert min(verdicts[name] for name in ("valid", "invalid", "unknown")) > 10
