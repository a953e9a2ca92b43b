"""Clients must keep succeeding during a fault, or recover after it."""

from __future__ import annotations

from typing import Any

import pytest

from faultline.history.availability import judge_availability, with_availability
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.recording import Environment, History
from faultline.history.verdict import Verdict
from tests.support.records import fault_record

#: The time of the first operation. All other times are relative to it, as they are in a verdict.
ZERO = 1000


def client(
    name: str = "h1", *, down: range = range(0), idle: range = range(0), until: int = 40
) -> list[Operation]:
    """Return a write for each second. The client gets no response while the system is ``down``."""
    return [
        Operation(name, "write", "x", ZERO + at, ZERO + at + 0.25, result, at, error)
        for at in range(until)
        if at not in idle
        for result, error in [(UNKNOWN, "timed out") if at in down else (OK, "")]
    ]


def fault(began: float, ended: float | None, target: str = "node") -> dict[str, Any]:
    return fault_record(ZERO + began, ended and ZERO + ended, target=target)


FAULT = fault(10, 20)


def check(history: list[Operation], *faults: dict[str, Any], **options: Any) -> Verdict:
    return judge_availability(history, Circumstances(faults), 5, **options)


def test_one_success_after_the_fault_does_not_hide_a_long_outage() -> None:
    verdict = check(client(down=range(11, 20)) + client("h2"), FAULT)
    assert repr(verdict) == (
        "invalid: h1 had no successful operation for 9.25 s (from 11.000 to 20.250 s, limit 5 s)"
        " after the fault at 10.0 s (h1 node paused): timed out"
    )
    assert [operation.value for operation in verdict.witness] == [10, 11, 19, 20]
    assert verdict.start == ZERO


@pytest.mark.parametrize(
    ("began", "ended", "step", "is_suspect"),
    [
        (2, 5, 3600, True),
        (10, 20, -3600, True),
        (14, 16, 3600, True),
        (2, 5, 2, False),
        (2, 5, -3600, False),
        (10, 11, 2, False),
        (18, 21, 3600, False),
    ],
)
def test_an_outage_that_a_skewed_clock_may_have_caused_is_unknown(began, ended, step, is_suspect):
    skew = fault_record(ZERO + began, ZERO + ended, "skew-clock", clock_step=step)
    verdict = check(client(down=range(11, 20)), FAULT, skew)
    assert verdict.verdict == ("unknown" if is_suspect else "invalid")
    assert ("the skewed clock on h1 may have made a program hang" in verdict.reason) == is_suspect


@pytest.mark.parametrize(("kind", "verdict"), [("pause", "unknown"), ("kill", "valid")])
def test_only_a_restart_gives_a_system_more_time_to_recover(kind, verdict):
    later_fault = fault_record(ZERO + 24, ZERO + 24.3, kind)
    assert check(client(down=range(10, 28)), FAULT, later_fault, after="heal").verdict == verdict


@pytest.mark.parametrize(
    ("history", "faults", "after", "expected"),
    [
        (client(down=range(10, 13)), [FAULT], "start", "valid: "),
        (client(down=range(10, 22)), [FAULT], "heal", "valid: "),
        (client(down=range(10, 27)), [FAULT], "heal", "7.25 s (from 20.000 to 27.250 s"),
        (client(down=range(22, 30)), [FAULT], "heal", "invalid: "),
        (client(down=range(10, 40)), [FAULT], "start", "for at least 29.25 s"),
        (client(down=range(10, 17)), [fault(10, 10)], "heal", "invalid: "),
        (client(down=range(10, 30)), [FAULT, fault(15, 28)], "heal", "valid: "),
        (client(down=range(10, 30)), [FAULT, fault(21, 28)], "heal", "but the next fault came"),
        (client(down=range(10, 19)), [fault(n, n) for n in (10, 13, 16)], "start", "invalid: "),
        (client(down=range(26, 35)), [FAULT, fault(25.5, 35)], "start", "the fault at 25.5 s"),
        (client(down=range(10, 13)), [fault(10, 13)], "start", "but h1 only recovered after"),
        (client(idle=range(25, 39)), [FAULT], "start", "valid: "),
        (client(until=22), [FAULT], "heal", "valid: "),
    ],
)
def test_an_outage_is_measured_from_the_start_or_the_heal_of_a_fault(
    history: list[Operation], faults: list[dict[str, Any]], after: str, expected: str
) -> None:
    verdict = check(history, *faults, after=after)
    assert f" {expected}" in f" {verdict!r}"
    assert verdict.verdict != "unknown"


@pytest.mark.parametrize(
    ("history", "faults", "after", "reason"),
    [
        ([], [FAULT], "start", "no fault"),
        (client(), [], "start", "no fault"),
        (client(), [fault(50, 60)], "start", "no fault"),
        (client(until=12), [FAULT], "start", "h1 stopped too early"),
        (client(until=17) + client("h2"), [fault(10, 35)], "start", "h1 stopped too early"),
        (client(down=range(16, 20), until=20), [FAULT], "start", "h1 stopped during an outage"),
        (client(down=range(10, 22), until=22), [FAULT], "heal", "h1 stopped too early"),
        (client(), [fault(10, None)], "heal", "before the last fault was healed"),
        (client(idle=range(11, 19)), [FAULT], "start", "h1 was not trying"),
        (client(down=range(10, 20), idle=range(11, 19)), [FAULT], "start", "h1 was not trying"),
        (client(down=range(10, 18)), [fault(12, 16, "client-1")], "start", "paused or killed"),
    ],
)
def test_the_verdict_is_unknown_without_evidence(
    history: list[Operation], faults: list[dict[str, Any]], after: str, reason: str
) -> None:
    verdict = check(history, *faults, after=after)
    assert (verdict.verdict, verdict.witness) == ("unknown", ())
    assert reason in verdict.reason


def test_an_outage_that_spans_several_faults_is_reported_once() -> None:
    assert check(client(down=range(10, 20)), FAULT, fault(11, 20)).reason.count("h1 had no") == 1


def test_a_request_that_hangs_is_an_outage_even_if_it_succeeds() -> None:
    slow = Operation("h1", "write", "x", ZERO + 10.5, ZERO + 19, OK, "slow")
    assert slow in check([*client(idle=range(11, 20)), slow], FAULT).witness


def test_the_majority_can_be_different_for_each_fault() -> None:
    faults = FAULT, fault(21, 31)
    history = client("h1", down=range(10, 22)) + client("h2", down=range(21, 32))
    assert check(history + client("h3"), *faults, clients="majority")
    verdict = check(history + client("h3", down=range(10, 18)), *faults, clients="majority")
    assert verdict.reason.startswith("h3 had no successful operation for 8.25 s")
    assert "(h1 also exceeded the limit)" in verdict.reason


def test_clients_are_selected_by_their_name_or_host() -> None:
    history = client("h1.1") + client("h1.2", down=range(10, 20)) + client("h2.1")
    assert check(history, FAULT, clients=["h1.1", "h2"])
    assert check(history, FAULT, clients="h1").reason.startswith("h1.2 had no")
    with pytest.raises(ValueError, match=r"'h4'.*h1\.1, h1\.2 and h2\.1"):
        check(history, FAULT, clients=["h2", "h4"])


@pytest.mark.parametrize("options", [{"within": 0}, {"within": "5"}, {"within": 5, "after": "x"}])
def test_bad_arguments_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="must be"):
        History().judge_availability(**options)


def test_a_history_is_checked_against_the_faults_of_the_test(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    history = History()
    times = iter([ZERO + 10, ZERO + 17])
    monkeypatch.setattr(history, "now", lambda: next(times))
    monkeypatch.setattr(
        Environment, "current", Environment(lambda _: {"faults": [FAULT], "failed": []})
    )
    with history.write("x", 1):
        pass
    assert "for 7.00 s" in history.judge_availability(within=5).reason


def test_a_valid_verdict_says_if_only_reads_succeeded() -> None:
    reads = [Operation("h1", "read", "x", ZERO + n + 0.5, ZERO + n + 0.6, OK) for n in range(40)]
    verdict = check(client(down=range(10, 20)) + reads, FAULT)
    assert verdict
    assert "but not counting reads, h1 had no successful operation for 10.25 s" in verdict.reason


@pytest.mark.parametrize("after", ["start", "heal"])
@pytest.mark.parametrize(
    ("down", "until", "expected"),
    [
        (range(10, 40), 40, "invalid: h1 had no successful `write` for at least 19.25 s"),
        (range(10, 28), 40, "invalid: h1 had no successful `write` for 8.25 s"),
        (range(10, 24), 24, "unknown: `write` did not recover"),
    ],
)
def test_reads_do_not_hide_writes_that_fail_after_the_heal(after, down, until, expected):
    reads = [Operation("h1", "read", "x", ZERO + n + 0.5, ZERO + n + 0.6, OK) for n in range(until)]
    verdict = check(client(down=down, until=until) + reads, FAULT, after=after)
    assert repr(verdict).startswith(expected)


def test_a_majority_is_a_majority_of_the_hosts():
    def clients(host, number, **options):
        return [write for n in range(number) for write in client(f"{host}.{n}", **options)]

    down = {"down": range(10, 20)}
    assert check(clients("h1", 3, **down) + client("h2") + client("h3"), FAULT, clients="majority")
    history = clients("h1", 3) + client("h2", **down) + client("h3", **down)
    assert check(history, FAULT, clients="majority").reason.endswith(
        "1 of the hosts with clients (h1, h2 and h3) stayed available, but a majority is 2"
    )


def test_the_majority_is_unknown_if_it_depends_on_a_host_without_clients():
    circumstances = Circumstances([FAULT], hosts=["h1", "h2", "h3"])
    history = client(down=range(10, 20)) + client("h2")
    verdict = judge_availability(history, circumstances, 5, clients="majority")
    assert repr(verdict).startswith("unknown: the majority depends on h3, where no client ran")


def request(name: str, began: float, ended: float, result: str = OK) -> Operation:
    return Operation(name, "write", "x", ZERO + began, ZERO + ended, result)


def test_a_request_that_hangs_across_the_next_fault_is_an_outage() -> None:
    history = [*client(idle=range(22, 29)), request("h1", 22, 28.5)]
    assert "for 6.50 s" in check(history, FAULT, fault(25, 25)).reason


def test_a_thread_that_hangs_keeps_trying_while_another_thread_succeeds_only_rarely() -> None:
    history = [*client("h1/a", idle=range(12, 19)), request("h1/b", 9, 30, UNKNOWN)]
    verdict = judge_availability(history, Circumstances([FAULT], ["h1"]), 5)
    assert verdict.reason.startswith("h1 had no successful operation for 8.00 s")


def test_an_outage_counts_even_if_the_client_is_paused_later_in_the_same_request() -> None:
    history = [*client(idle=range(10, 20)), request("h1", 10, 19)]
    assert "for at least 7.00 s" in check(history, FAULT, fault(17, 18, "client-1")).reason


def test_refusals_that_take_no_time_make_an_outage() -> None:
    refusals = [request("h1", second, second, FAIL) for second in range(11, 19)]
    assert "for 8.25 s" in check(client(idle=range(11, 19)) + refusals, FAULT).reason


def test_a_failure_just_before_a_fault_does_not_count_against_the_previous_fault() -> None:
    history = client("h1", down=range(10, 20)) + client("h2", down=range(25, 35)) + client("h3")
    assert check(history, FAULT, fault(25.5, 35), clients="majority")


def test_an_outage_is_blamed_on_the_fault_that_started_closest_to_it() -> None:
    history = client(down=range(25, 35))
    assert "after the fault at 25.5 s" in check(history, FAULT, fault(25.5, 35)).reason
    assert "after the fault at 25.0 s" in check(history, fault(25, 35), fault(26, 35)).reason


def test_hosts_that_are_down_in_turn_during_one_fault_are_no_majority() -> None:
    history = client("h1", down=range(10, 17)) + client("h2", down=range(20, 27)) + client("h3")
    verdict = check(history, fault(10, 30), clients="majority")
    assert repr(verdict).startswith("invalid: h1 had no successful operation for 7.25 s")


def test_the_majority_is_unknown_if_a_second_outage_spans_two_faults() -> None:
    history = client("h1", down=range(10, 17)) + client("h2", down=range(20, 26)) + client("h3")
    verdict = check(history, fault(10, 30), fault(24, 24), clients="majority")
    assert repr(verdict).startswith("unknown: h2 had an outage that spans several faults")


def test_the_witness_only_shows_the_first_outage() -> None:
    history = client("h1", down=range(10, 17)) + client("h2", down=range(25, 35))
    verdict = check(history, FAULT)
    assert verdict.reason.count("had no successful operation") == 2
    assert {operation.process for operation in verdict.witness} == {"h1"}


@pytest.mark.parametrize(
    ("down", "idle", "expected"),
    [
        (range(0), range(19, 39), "valid"),
        (range(24, 25), range(25, 39), "valid"),
        (range(22, 25), range(25, 39), "unknown"),
    ],
)
def test_a_client_may_rest_before_its_final_read_unless_it_was_failing(down, idle, expected):
    assert check(client(down=down, idle=idle), FAULT).verdict == expected


def test_a_client_without_operations_makes_the_verdict_unknown() -> None:
    verdict = judge_availability(client(), Circumstances([FAULT], ["h1", "h2"]), 5)
    assert repr(verdict).startswith("unknown: h2 stopped too early")


def test_a_client_that_is_named_by_an_address_is_a_host_of_its_own() -> None:
    history = client("10.0.0.1", down=range(10, 20)) + client("10.0.0.2") + client("10.0.0.3")
    assert check(history, FAULT, clients="majority")


@pytest.mark.parametrize(
    ("consistency", "history", "expected"),
    [
        ("invalid", client(down=range(10, 20)), "invalid: consistency"),
        ("unknown", client(down=range(10, 20)), "invalid: h1 had no"),
        ("unknown", client(until=12), "unknown: consistency"),
        ("valid", client(until=12), "unknown: h1 stopped"),
        ("valid", client(), "valid: consistency"),
    ],
)
def test_the_worse_of_consistency_and_availability_is_reported(consistency, history, expected):
    verdict = Verdict(consistency, "consistency", given=Circumstances([FAULT]))
    assert repr(with_availability(verdict, history, {"within": 5})).startswith(expected)
    assert with_availability(verdict, history, None) is verdict


def test_a_valid_verdict_gains_each_note_about_availability_once() -> None:
    history = client(down=range(10, 13))
    verdict = Verdict("valid", "consistency", given=Circumstances([fault(10, 13)]))
    for _ in range(2):
        verdict = with_availability(verdict, history, {"within": 5})
    (note,) = verdict.evidence.notes
    assert note.startswith("h1 only recovered after")
