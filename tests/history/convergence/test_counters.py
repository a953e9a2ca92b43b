"""A counter is valid only if its replicas agree on a possible total."""

from __future__ import annotations

import math
from typing import Any

import pytest

import faultline
from faultline.history.checker import judge
from faultline.history.operation import FAIL, OK, UNKNOWN, read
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
        ([*START, get(7), get(4)], "invalid", "no combination of the increments so far"),
        ([*START, get(15), inc(1), get(5)], "invalid", "held 15 and then ended at 5"),
        (
            [inc(9), inc(2, UNKNOWN), get(11), inc(1, UNKNOWN), inc(1, UNKNOWN), get(11)],
            "valid",
            "",
        ),
        ([inc(2, UNKNOWN), get(2), inc(3, UNKNOWN), inc(1), get(4)], "invalid", "no choice of"),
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


def test_a_counter_that_only_goes_up_must_not_end_below_an_earlier_read():
    verdict = judged(*[inc(1, UNKNOWN)] * 20, *[inc(1)] * 10, get(30), inc(1), get(11))
    assert verdict.verdict == "invalid"
    assert [operation.value for operation in verdict.witness] == [30, 11]


def test_an_impossible_read_is_found_among_reads_that_are_too_hard_to_check():
    increments = [inc(3**power) for power in range(60)]
    total = sum(3**power for power in range(60))
    assert judged(*increments, get(total // 3 + 5), get(-1), get(total)).verdict == "invalid"


@pytest.mark.parametrize("amount", [1, 10, -3])
@pytest.mark.parametrize("counted", [942, 1301, 1885, 2945])
def test_a_range_that_could_hide_a_doubling_or_halving_is_not_evidence(amount, counted):
    verdict = judged(*[inc(amount, UNKNOWN)] * 2003, *[inc(amount)] * 942, get(counted * amount))
    assert verdict.verdict == "unknown"
    assert "twice or half as much" in verdict.reason
    assert "call fail() if no attempt reached a server" in verdict.reason


@pytest.mark.parametrize(("total", "verdict"), [(200, "valid"), (400, "invalid")])
def test_recording_refused_connections_as_failed_narrows_the_range(total, verdict):
    assert judged(*[inc(1, FAIL)] * 200, *[inc(1)] * 200, get(total)).verdict == verdict


def counter_history(name, acknowledged, unanswered):
    results = [UNKNOWN] * unanswered + [OK] * acknowledged
    history = [done(at, "increment", 1, result, key=name) for at, result in enumerate(results)]
    return [*history, done(1000, "read_counter", acknowledged, key=name)]


@pytest.mark.parametrize(("size", "verdict"), [(2, "valid"), (100, "unknown")])
def test_only_a_minor_counter_may_have_a_wide_range(size, verdict):
    precise = counter_history("a", 100, 0) + counter_history("b", 100, 0)
    assert judge(precise + counter_history("c", size, size)).verdict == verdict


def test_a_verdict_quotes_the_widest_range_of_any_counter():
    history = (
        counter_history("a", 50, 1) + counter_history("b", 60, 9) + counter_history("c", 90, 2)
    )
    assert judge(history).reason.endswith("allow 'b' to end between 60 and 69")


def test_a_counter_is_not_checked_after_the_time_limit():
    assert "ran out of time" in judge(counter_history("a", 5, 0), seconds=-1).reason


def test_a_replica_that_goes_down_and_refuses_connections_is_not_taken_for_a_follower():
    history = [done(0, "increment", 1), done(1, "increment", 1, client="b")]
    history += [done(2, "increment", 1, FAIL, "b"), done(3, "read_counter", 2)]
    history.append(done(3, "read_counter", None, client="b"))
    history[-1].fail("connection refused")
    assert repr(judge(history)).startswith("unknown: the final read of 'x' by b failed")
