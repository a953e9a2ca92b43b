"""The verdict is unknown if there is too little evidence, and valid if the run is healthy."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from faultline.history.checker import judge
from faultline.history.operation import FAIL, OK, REGISTERS, SETS, UNKNOWN, Operation
from faultline.history.recording import History
from tests.support.records import fault_record


def done(
    at: float, kind: str, value: Any, result: str = OK, client: str = "a", key: str = "x"
) -> Operation:
    return Operation(
        client, kind, key, at, at + 0.01, result, value, "" if result == OK else "down"
    )


def pairs(seconds: range, write: str = OK, read: str = OK, **names: str) -> list[Operation]:
    """Return a write and a read of the same value for each of these seconds."""
    return [
        operation
        for at in seconds
        for operation in (
            done(at, "write", at, write, **names),
            done(at + 0.5, "read", at if read == OK else None, read, **names),
        )
    ]


def outage(seconds: range, **names: str) -> list[Operation]:
    return pairs(seconds, UNKNOWN, FAIL, **names)


def fault(began: float, ended: float | None, text: str = "paused") -> dict[str, Any]:
    return fault_record(began, ended, text=text, traits=[])


HEALTHY = pairs(range(10))
EMPTY_READ = done(-1, "read", None)
LOST_SET = [done(20, "add", 1, key="s"), done(21, "read_all", [], key="s")]
GOOD_SET = [LOST_SET[0], replace(LOST_SET[1], value=[1])]
SLOW_WRITE = replace(done(2, "write", "late", UNKNOWN), ended=4)


@pytest.mark.parametrize(
    ("history", "options", "reason"),
    [
        (
            pairs(range(1)) + outage(range(1, 1000)),
            {},
            "the last 1,998 operations failed: down",
        ),
        (HEALTHY + outage(range(10, 13)), {}, "the last 6 operations failed"),
        (HEALTHY + pairs(range(10, 20), read=FAIL), {}, "the last 10 reads failed"),
        ([EMPTY_READ, done(0, "write", 0)], {}, "no read observed an update to 'x' (1 attempted)"),
        (
            [*HEALTHY, *(done(n, "add", n, UNKNOWN) for n in range(5)), done(11, "read_all", [])],
            {},
            "no read observed an update to 'x' (5 attempted): down",
        ),
        (
            [
                *HEALTHY,
                replace(EMPTY_READ, of="y"),
                *(done(n, "write", n, key="y") for n in range(11)),
            ],
            {},
            "no read observed an update to 'y' (11 attempted)",
        ),
        (outage(range(2), client="b") + HEALTHY, {}, "client b never succeeded: down"),
        ([done(0, "read", None, FAIL, "b"), *HEALTHY], {"clients": "ab"}, "b never succeeded"),
        (HEALTHY, {"clients": ["a", "b"]}, "client b recorded no operation"),
        (outage(range(1), key="y") + HEALTHY, {}, "no operation on 'y' succeeded: down"),
        (HEALTHY, {"faults": [fault(10, 11), fault(12, 12)]}, "first fault started after"),
        (HEALTHY, {"faults": [fault(-5, -4), fault(10, 11)]}, "first fault started after"),
        (HEALTHY + outage(range(10, 11)), {"faults": [fault(9.9, None)]}, "no operation succeeded"),
        (
            [*HEALTHY, SLOW_WRITE, *outage(range(10, 16))],
            {"faults": [fault(2, 4), fault(9.9, None, "stopped")]},
            "succeeded after the last fault started (h1 node stopped",
        ),
        (HEALTHY, {"gaps": ["a child was not recorded"]}, "a child was not recorded"),
        # The unrecognized `put` operation might explain the read, so the read is not a violation.
        (
            [*HEALTHY, done(10, "put", 0), done(11, "read", 0)],
            {},
            "1 operation of unknown kind 'put'",
        ),
        (
            HEALTHY + LOST_SET,
            {"kinds": REGISTERS},
            "'s' was excluded from this check, but its verdict is invalid: 's' lost 1",
        ),
        (GOOD_SET, {"kinds": REGISTERS}, "no write, read or swap"),
        ([replace(one, began=1, ended=1) for one in HEALTHY], {}, "the same timestamp"),
    ],
)
def test_too_little_evidence_makes_the_verdict_unknown(
    history: Sequence[Operation], options: dict[str, Any], reason: str
) -> None:
    verdict = judge(history, **options)
    assert verdict.verdict == "unknown"
    assert reason in verdict.reason

    # A violation on another key makes the verdict invalid, despite the lack of evidence.
    stale = [*pairs(range(2), key="z"), done(3, "read", 0, key="z")]
    assert judge([*history, *stale], **options).verdict == "invalid"


@pytest.mark.parametrize(
    ("history", "options"),
    [
        pytest.param(
            HEALTHY + pairs(range(2), client="b", key="y")
            + outage(range(2, 500), client="b", key="y") + pairs(range(500, 501)),
            {"faults": [fault(2, None)], "clients": ["a", "b"]},
            id="a client in a minority partition fails most operations",
        ),
        pytest.param(
            HEALTHY + [done(10 + n, "swap", [-1, n], FAIL, "b") for n in range(5)],
            {},
            id="refused swaps",
        ),
        pytest.param(
            HEALTHY + outage(range(2, 3), client="a") + outage(range(3, 4), client="a, renamed"),
            {},
            id="a client that Jepsen renames after a timeout",
        ),
        pytest.param(HEALTHY + outage(range(10, 11)), {}, id="the last attempt fails"),
        pytest.param(
            pairs(range(2)) + outage(range(2, 5)) + pairs(range(5, 7)) + outage(range(7, 10)),
            {},
            id="the final outage is no longer than an earlier one",
        ),
        pytest.param(
            [*HEALTHY, replace(EMPTY_READ, of="y"), done(10, "write", 1, key="y")],
            {},
            id="a key that was written just before the end",
        ),
        pytest.param(HEALTHY + GOOD_SET, {"kinds": REGISTERS}, id="checking only registers"),
        pytest.param(HEALTHY + GOOD_SET, {"kinds": SETS}, id="checking only sets"),
    ],
)  # fmt: skip
def test_healthy_runs_are_valid(history: Sequence[Operation], options: dict[str, Any]) -> None:
    assert judge(history, **options)


@pytest.mark.parametrize("began", [9.9, 13])
def test_the_verdict_is_valid_with_a_note_if_the_run_ended_too_early_to_test_a_fault(
    began: float,
) -> None:
    faults = [fault(2, 4), fault(began, began, "killed")]
    verdict = judge([*HEALTHY, SLOW_WRITE, *outage(range(10, 12))], faults=faults)
    assert verdict
    assert verdict.reason.endswith("too early to test the last fault (h1 node killed)")


def test_the_evidence_table_has_a_row_for_each_client_and_fault() -> None:
    cut = fault_record(2, 4, "partition", id="p", target="p", text="no packets from h2")
    faults = [cut, fault(8, 8, "killed")]
    others = [done(2.2, "write", "no", FAIL, "b"), *outage(range(3, 4), client="b")]
    verdict = judge([*HEALTHY, *others, done(9.7, "read", 9, client="b")], faults=faults)
    assert str(verdict).splitlines() == [
        "valid: no violations found in 22 operations",
        " succeeded   refused      errors",
        "        20         0           0  a",
        "         1         1           2  b",
        "         4         1           2  during partition, h1: no packets from h2, 2.0 to 4.0 s",
        "         5         0           0  after h1 node killed, at 8.0 s",
    ]
    evidence = verdict.as_json()["evidence"]
    assert (evidence["answered"], evidence["refused"], evidence["unanswered"]) == (21, 1, 2)
    assert evidence["clients"]["b"] == {"answered": 1, "refused": 1, "unanswered": 2}
    assert [(one["began"], one["answered"]) for one in evidence["faults"]] == [(2, 4), (8, 5)]


def test_a_partition_gets_one_row_that_shows_every_direction_that_was_cut() -> None:
    senders = {"h1": "h3", "h2": "h3", "h3": "h1, h2"}
    parts = [
        fault_record(
            2, 4, "partition", id="p", target="p", host=host, text=f"no packets from {names}"
        )
        for host, names in senders.items()
    ]
    assert str(judge(HEALTHY, faults=parts)).endswith(
        "0  a\n         4         0           0  during partition, h3: no packets from h1, h2;"
        " h1, h2: no packets from h3, 2.0 to 4.0 s"
    )


@pytest.mark.parametrize(
    ("ended", "until", "verdict"),
    [(4, 8, "unknown"), (-3, 8, "unknown"), (-3, -1, "valid"), (10, 20, "valid")],
)
def test_the_verdict_is_unknown_if_a_fault_vanished_before_the_run_ended(
    ended: float, until: float, verdict: str
) -> None:
    vanished = {"reason": "its rules were removed", "until": until}
    faults = [fault(-5, ended) | {"id": "partition-1", "vanished": vanished}]
    found = judge(HEALTHY, faults=faults)
    assert found.verdict == verdict
    assert ("partition-1 ended early on h1" in found.reason) == (verdict == "unknown")


def test_a_shortened_evidence_table_keeps_the_least_successful_client() -> None:
    history = [one for n in range(100) for one in pairs(range(n, n + 1), client=f"c{n}")]
    history += outage(range(2), client="silent")
    verdict = judge(history, faults=[fault(n, n + 0.5) for n in range(100)])
    lines = str(verdict).splitlines()
    assert len(lines) < 20
    assert ["0", "0", "4", "silent"] in map(str.split, lines)
    assert len(verdict.as_json()["evidence"]["clients"]) == 101


@pytest.mark.parametrize(
    ("update", "read"), [("add", "read_all"), ("increment", "read_counter"), ("write", "read")]
)
@pytest.mark.parametrize("first", [OK, UNKNOWN])
def test_an_unknown_verdict_quotes_the_most_frequent_error_and_why_the_final_read_failed(
    update: str, read: str, first: str
) -> None:
    """Errors that differ only in an ID count as the same error."""
    errors = ["reset", "reset", *(f"request {id} timed out" for id in ("7", "a3-ff", "0xb2"))]
    history = [done(0, update, 1, first)]
    history += (replace(done(n, update, n, UNKNOWN), error=e) for n, e in enumerate(errors, 2))
    history.append(replace(done(9, read, None, FAIL), error="stream not found"))
    verdict = judge(history)
    assert verdict.verdict == "unknown"
    assert "request 7 timed out (final read: stream not found)" in verdict.reason
    assert "reset" not in verdict.reason


def test_a_verdict_points_out_that_no_key_was_shared() -> None:
    separate = HEALTHY + pairs(range(2), client="b", key="y")
    threaded = [*separate, done(20, "read", 9, client="a/Thread-1")]
    for verdict in (judge(separate), judge(threaded, clients=["a", "b"])):
        assert verdict
        assert verdict.evidence.notes == ["no two clients shared a key"]
        assert repr(verdict).endswith("but no two clients shared a key")
    assert not judge(HEALTHY + GOOD_SET).evidence.notes
    assert not judge([*separate, done(20, "read", 9, client="b")]).evidence.notes


@pytest.mark.parametrize(
    ("update", "read"), [("add", "read_all"), ("increment", "read_counter"), ("write", "read")]
)
def test_the_verdict_stays_valid_if_one_client_is_always_refused(update: str, read: str) -> None:
    history = [done(0, update, 1), done(5, read, [1] if update == "add" else 1)]
    history += (done(at, update, 2, FAIL, "follower") for at in range(1, 20))
    history.append(done(0.5, update, 2, FAIL, "follower"))
    history.append(replace(done(0.7, "write", 2, UNKNOWN, "follower", "y"), ended=0.8))
    history += pairs(range(1, 2), key="y")
    verdict = judge(history)
    assert verdict
    assert "client follower was refused 20 times and never succeeded: down" in verdict.reason


def test_refusals_are_not_reported_as_missing_responses() -> None:
    refused = [done(at, "write", at, FAIL) for at in range(10, 20)]
    assert "the last 10 operations were refused" in judge(HEALTHY + refused).reason
    assert "no operation succeeded" in judge(refused).reason
    assert (
        "no operation on 'y' succeeded"
        in judge([done(0, "add", 1, FAIL, key="y"), *HEALTHY]).reason
    )


@pytest.mark.parametrize("method", ["read", "read_all", "read_counter"])
def test_refused_and_unanswered_reads_are_counted_separately(method: str) -> None:
    history = History()
    for reason in ("", "not the leader"):
        with getattr(history, method)("x") as read:
            read.fail(reason)
    with getattr(history, method)("x"):
        raise TimeoutError
    assert history.judge().evidence.total == (0, 2, 1)


def test_every_invalid_register_is_reported() -> None:
    history = [
        one for key in "xy" for one in (*pairs(range(2), key=key), done(3, "read", 0, key=key))
    ]
    verdict = judge(history)
    assert {one.of for one in verdict.witness} == {"x", "y"}
    assert verdict.reason.count("not linearizable") == 2


def test_the_counter_checker_notes_the_limitations_of_its_verdict() -> None:
    updates = [done(0, "increment", 5), done(2, "increment", -1)]
    verdict = judge([*updates, done(1, "read_counter", 0), done(3, "read_counter", 4)])
    assert verdict
    assert verdict.evidence.notes == [
        "lost increments and decrements of 'x' could have cancelled out",
        "only the final reads of 'x' had to be up to date, not 1 earlier read"
        " (to require fresh reads, use `history.call` and `judge(model=...)`)",
    ]
