"""What restarts and the user's own faults contribute to a verdict."""

import pytest

from faultline.history.checker import judge
from faultline.history.operation import OK, Operation
from tests.history.test_availability import ZERO, check, client, fault

PAUSE = fault(10, 20)
CUSTOM = fault(10, 20) | {"id": "leave-1", "fault": "leave", "traits": ["custom"]}
FAILED = CUSTOM | {"error": "The inject command failed with exit code 1: no\nquorum"}


def restart(began, ended):
    return fault(began, ended) | {"text": "restarted", "traits": ["restarts", "routine"]}


def writes_and_reads(until=40):
    writes = client(until=until)
    reads = [
        Operation(name, "read", "x", ZERO + at + 0.5, ZERO + at + 0.6, OK, at)
        for at in range(until)
        for name in ("h1", "h2")
    ]
    return writes + reads


def judges():
    return [
        lambda *faults: judge(writes_and_reads(), faults=faults, clients=["h1", "h2"]),
        lambda *faults: check(writes_and_reads(), *faults),
    ]


@pytest.mark.parametrize("verdict_with", judges())
def test_a_fault_that_failed_is_no_evidence(verdict_with):
    assert verdict_with(CUSTOM).verdict == "valid"
    assert verdict_with(FAILED, restart(50, 51)).verdict == "unknown"

    alone = verdict_with(FAILED)
    assert alone.verdict == "unknown"
    assert "leave-1 could not be injected on h1" in alone.reason
    assert "no quorum" in alone.reason

    assert verdict_with(FAILED, PAUSE).verdict == "unknown"

    worked_once = verdict_with(FAILED, CUSTOM)
    assert worked_once.verdict == "valid"
    assert "leave-1 could not be injected" in str(worked_once)


@pytest.mark.parametrize("verdict_with", judges())
def test_a_run_is_not_valid_while_a_fault_could_not_be_healed(verdict_with):
    verdict = verdict_with(PAUSE, CUSTOM | {"heal_error": "The heal command timed out."})
    assert verdict.verdict == "unknown"
    assert "leave-1 was not healed on h1 (The heal command timed out.)" in verdict.reason


def test_a_custom_fault_may_leave_a_mark_whatever_it_is_called():
    operations = [operation for operation in writes_and_reads() if not 9 <= operation.value <= 21]
    assert judge(operations, faults=[PAUSE], clients=["h1"]).verdict == "unknown"
    assert judge(operations, faults=[CUSTOM | {"fault": "pause"}], clients=["h1"])


@pytest.mark.parametrize("began", [5, 38.9, 39.9, 50])
def test_a_restart_is_listed_but_need_not_be_tested(began):
    faults = [restart(began, began + 1)]
    verdict = judge(writes_and_reads(), faults=faults, clients=["h1", "h2"])
    assert verdict.verdict == "valid"
    assert [during.text for during in verdict.evidence.faults] == ["h1 node restarted"]
    assert check(writes_and_reads(), PAUSE, *faults, after="heal").verdict == "valid"


def test_a_chaos_run_must_test_its_restarts():
    verdict = judge(writes_and_reads(), faults=[restart(50, 51)], tests_restarts=True)
    assert verdict.verdict == "unknown"


def test_availability_is_measured_during_restarts():
    brief_outage = check(client(down=range(5, 8)), restart(5, 6))
    assert (brief_outage.verdict, brief_outage.evidence.notes) == ("valid", [])
    assert check(client(down=range(2, 9)), restart(2, 3)).verdict == "invalid"


@pytest.mark.parametrize("after", ["start", "heal"])
def test_an_outage_after_a_restart_is_a_violation_even_if_there_are_other_faults(after):
    verdict = check(client(down=range(2, 9)), restart(2, 3), PAUSE, after=after)
    assert verdict.verdict == "invalid"
