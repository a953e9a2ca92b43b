"""The verdict on a chaos run whose history is correct, given what happened on the hosts."""

import pytest

from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.findings import Finding
from faultline.history.operation import OK, Operation
from faultline.history.recorded_run import RecordedRun
from faultline.testing.chaos.aftermath import Exits, NotReady, Readiness
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.rules import Aftermath, ChaosRun, including, judge_run
from faultline.testing.chaos.scenario import Planned, Scenario, Step, fault_names
from tests.support.records import fault_record

OPERATIONS = [
    Operation("h1", kind, "x", at + offset, at + offset + 0.1, OK, at)
    for at in (10, 12, 14)
    for kind, offset in (("write", 0), ("read", 0.5))
]
KILL = fault_record(11, 11, "kill", text="killed")
HIT = StepOutcome(Step(1, "kill"), Effect.HIT)
FAILED = StepOutcome(Step(2, "pause --for 1"), Effect.FAILED, error="node is not running")
NOT_READY = Readiness([NotReady("h1", "node", "it keeps exiting:\nits log")])


def check(recorded):
    return judge(recorded.operations, **vars(recorded.circumstances))


def judged(
    steps=(HIT,), *, allow=(), is_strict=False, required=(), fault=KILL, recorded=None, **aftermath
):
    recorded = recorded or RecordedRun(OPERATIONS, Circumstances([fault], ["h1"], allow=allow))
    plan = Planned(Scenario("none", 1, ()), is_strict=is_strict, required=frozenset(required))
    result = judge_run(ChaosRun(plan, recorded, Aftermath(steps, **aftermath)), check)
    checked_again = judge(recorded.operations, **vars(result.verdict.given))
    assert checked_again.verdict == result.verdict.verdict
    return result


def exit_at(at):
    return {"host": "h1", "process": "node", "at": at, "text": "exited with status 3"}


def test_a_program_that_exits_while_the_clients_run_is_a_violation():
    verdict = judged(exits=Exits([exit_at(13)])).verdict
    assert repr(verdict) == "invalid: h1 node ended unexpectedly: exited with status 3"


@pytest.mark.parametrize(
    ("exits", "allow"),
    [
        (Exits([exit_at(9)]), []),
        (Exits(while_full=[exit_at(13)]), []),
        (Exits(after_damage=[exit_at(13) | {"damaged_file": "log"}]), []),
        (Exits([exit_at(13)]), ["exits"]),
    ],
    ids=["before the clients", "on a full disk", "after damage", "allowed"],
)
def test_an_exit_with_an_excuse_is_a_note(exits, allow):
    verdict = judged(exits=exits, allow=allow).verdict
    assert verdict
    assert "exited with status 3" in str(verdict)


def test_a_program_that_is_not_ready_is_a_violation_unless_it_is_allowed():
    verdict = judged(readiness=NOT_READY).verdict
    assert repr(verdict) == "invalid: node on h1 did not recover: it keeps exiting"
    assert judged(readiness=NOT_READY, allow=["no-recovery"]).verdict


@pytest.mark.parametrize(("step", "verdict"), [(3600, "unknown"), (-3600, "invalid")])
def test_a_program_is_not_blamed_if_a_skewed_clock_may_have_hung_it(step, verdict):
    skew = fault_record(5, 7, "skew-clock", clock_step=step)
    assert judged(readiness=NOT_READY, fault=skew).verdict.verdict == verdict


def test_a_program_that_rejects_a_damaged_file_gets_a_note():
    verdict = judged(readiness=Readiness(refusing=NOT_READY.not_ready)).verdict
    assert verdict
    assert "node on h1 does not start with its damaged file" in str(verdict)


def test_a_program_is_not_blamed_if_the_faults_could_not_be_healed():
    verdict = judged(readiness=NOT_READY, heal_error="No route to h1.").verdict
    assert repr(verdict) == "unknown: the faults could not be healed: No route to h1."


@pytest.mark.parametrize(
    "gap",
    [{"readiness": Readiness(errors={"h2": "away"})}, {"exits": Exits(errors={"h2": "away"})}],
)
def test_a_host_that_cannot_be_asked_about_its_programs_makes_the_run_unknown(gap):
    assert repr(judged(**gap).verdict) == "unknown: the programs on h2 could not be checked: away"


def test_a_step_that_fails_is_a_note_unless_the_user_wrote_it():
    random = judged([HIT, FAILED]).verdict
    assert random
    assert "note: `pause --for 1` failed: node is not running" in str(random)
    written = judged([HIT, FAILED], is_strict=True).verdict
    assert written.verdict == "unknown"
    assert 'node is not running (if this is intended, pass allow="idle-faults")' in written.reason
    assert judged([HIT, FAILED], is_strict=True, allow=["idle-faults"]).verdict


def test_a_run_is_idle_if_no_fault_took_effect_and_nothing_else_is_wrong():
    verdict, is_idle = judged([FAILED, StepOutcome(Step(3, "heal"), Effect.HIT)])
    assert (verdict.verdict, is_idle) == ("unknown", True)
    assert verdict.reason.startswith("no fault took effect")
    assert not judged([FAILED], heal_error="No route to h1.").is_idle


def test_a_run_is_idle_if_its_only_fault_fell_between_two_operations():
    verdict, is_idle = judged(fault=fault_record(11, 11.5))
    assert is_idle
    assert verdict.reason.startswith("no operation ran during any fault")


@pytest.mark.parametrize(
    "missed",
    [
        FAILED,
        StepOutcome(Step(2, "inject leave --host h1"), Effect.FAILED, error="no such member"),
        StepOutcome(Step(2, "corrupt --truncate"), Effect.FAILED, error="there is no file"),
        StepOutcome(Step(2, "partition --isolate h1 --delay 50ms"), Effect.NO_TRAFFIC),
    ],
)
def test_a_requested_fault_that_never_took_effect_makes_the_run_unknown(missed):
    (name,) = fault_names([missed.step])
    verdict, is_idle = judged([HIT, missed], required=["kill", name])
    assert (verdict.verdict, is_idle) == ("unknown", False)
    assert verdict.reason.startswith(f"'{name}' never took effect")
    assert missed.why_missed in verdict.reason

    assert judged([HIT, missed, StepOutcome(missed.step, Effect.HIT)], required=[name]).verdict
    assert judged([HIT, missed], required=[name], allow=["idle-faults"]).verdict


def test_pausing_the_clients_does_not_test_a_pause_of_the_programs():
    quiet = StepOutcome(Step(0, "pause --process client --all"), Effect.HIT)
    assert judged([HIT, quiet], required=["pause"]).verdict.verdict == "unknown"


def test_the_word_count_is_held_to_the_same_rules_without_advice_about_allow():
    recorded = RecordedRun(OPERATIONS, Circumstances([KILL]))
    verdict = judged([HIT, FAILED], is_strict=True, recorded=recorded).verdict
    assert repr(verdict) == "unknown: `pause --for 1` failed: node is not running"
    assert judged(exits=Exits([exit_at(9)]), recorded=recorded).verdict.verdict == "invalid"


def test_a_failed_check_is_saved_with_the_circumstances():
    failure = Finding.violation("check: a.py:3", "the check failed")
    recorded = RecordedRun(OPERATIONS, including([failure], Circumstances([KILL], ["h1"])))
    verdict = judged(recorded=recorded).verdict
    assert repr(verdict) == "invalid: the check failed"
    assert verdict.anomalies == ("check: a.py:3",)


def test_an_exit_between_the_setup_and_the_clients_is_a_note():
    operations = [Operation("setup", "write", "x", 8, 8.1, OK, 0), *OPERATIONS]
    recorded = RecordedRun(operations, Circumstances([KILL], ["h1"]))
    assert judged(exits=Exits([exit_at(9)]), recorded=recorded).verdict
