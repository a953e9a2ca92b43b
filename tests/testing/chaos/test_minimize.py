"""Shrinking a schedule. Runs are simulated, and each takes as long as its scenario."""

from itertools import cycle

import pytest

from faultline import Error
from faultline.history.operation import OK, Operation
from faultline.history.verdict import Verdict
from faultline.testing.chaos.minimize import Minimizer
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.run_messages import shrinking_summary
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.scenario_runner import Played

STEPS = [Step(1 + 10 * n, f"pause --host h{n} --for 2") for n in range(12)]
GUILTY = [STEPS[3].run, STEPS[8].run]
PAUSE = 2.5


def outcome(scenario, fails, violation_at=1000, anomaly="lost"):
    """Return a run in which every step took effect. By default, none overlaps the violation."""
    witness = (Operation("h1", "read", "x", violation_at, violation_at, OK),)
    result = {True: "invalid", False: "valid", None: "unknown"}[fails]
    steps = [StepOutcome(step, Effect.HIT, step.at, step.at) for step in scenario.steps]
    return Played(scenario, Verdict(result, "", witness, anomalies=(anomaly,)), steps)


def in_turn(play):
    """Play scenarios one at a time, as a single cluster does."""
    return lambda count, scenario_for: map(play, filter(None, map(scenario_for, range(count))))


def all_at_once(play):
    """Start every scenario before any result is known, and let the last one end first."""
    return lambda *arguments: reversed(list(in_turn(play)(*arguments)))


def minimize(fails, seconds=100_000, steps=STEPS, violation_at=1000, order=in_turn):
    """Return the result of shrinking, and every scenario that was played."""
    played = []

    def play(scenario):
        played.append(scenario)
        return outcome(scenario, fails([step.run for step in scenario.steps]))

    def now():
        return sum(scenario.seconds for scenario in played)

    failure = outcome(Scenario.of(steps), True, violation_at)
    return Minimizer(failure, order(play), PAUSE, now).run(seconds), played


def summary(shrunk):
    return shrinking_summary(shrunk, if_out_of_time="Out of time.")


def needs_both(runs):
    return {*GUILTY} <= {*runs}


@pytest.mark.parametrize("order", [in_turn, all_at_once])
def test_a_schedule_shrinks_to_the_faults_that_matter_without_long_pauses(order):
    shrunk, _ = minimize(needs_both, order=order)
    assert shrunk.smallest.scenario == Scenario.of([Step(1, GUILTY[0]), Step(5.5, GUILTY[1])])
    assert summary(shrunk) == "Its 12 faults shrank to 2."
    assert shrunk.replays == ["invalid"] * 5


def test_the_faults_of_a_job_keep_their_times_and_their_workload():
    def play(scenario):
        return outcome(scenario, needs_both(step.run for step in scenario.steps))

    shrunk = Minimizer(play(Scenario("map-reduce", 200, tuple(STEPS))), in_turn(play), PAUSE).run(
        100_000
    )
    assert shrunk.smallest.scenario == Scenario("map-reduce", 91, (STEPS[3], STEPS[8]))


def test_overlapping_faults_keep_their_relative_timing():
    steps = [Step(20, GUILTY[0]), Step(20.3, GUILTY[1])]
    shrunk, _ = minimize(needs_both, steps=steps)
    assert [step.at for step in shrunk.smallest.scenario.steps] == [1, 1.3]


def test_a_longer_version_of_a_fault_that_overlaps_with_the_violation_is_tried_first():
    _, played = minimize(lambda runs: "h8" in str(runs), violation_at=STEPS[8].at + 1)
    assert played[0].steps == (Step(1, "pause --host h8 --for 4"),)
    assert len(played) == 7  # then once without faults, and five replays


def test_an_intermittent_failure_is_retried_and_its_rate_is_reported():
    luck = cycle([False, False, True])
    shrunk, _ = minimize(lambda runs: needs_both(runs) and next(luck))
    assert [step.run for step in shrunk.smallest.scenario.steps] == GUILTY
    assert sorted(shrunk.replays) == ["invalid", *["valid"] * 4]


def test_shrinking_stays_within_its_time_and_says_if_it_did_not_finish():
    shrunk, played = minimize(needs_both, seconds=150)
    assert sum(scenario.seconds for scenario in played) <= 150
    assert shrunk.replays
    assert "Out of time." in summary(shrunk)


def test_a_bug_that_needs_no_faults_shrinks_to_an_empty_schedule():
    shrunk, _ = minimize(lambda _: True)
    assert shrunk.smallest.scenario.steps == ()
    assert "also fails without any faults" in summary(shrunk)


def test_faults_are_made_longer_if_the_result_rarely_fails():
    shrunk, _ = minimize(lambda runs: "--for 4" in str(runs), steps=STEPS[:1])
    assert shrunk.smallest.scenario.steps == (Step(1, "pause --host h0 --for 4"),)
    assert shrunk.replays == ["invalid"] * 5


def test_replays_with_an_unknown_verdict_are_not_reported_as_passes():
    shrunk, _ = minimize(lambda _: None, steps=STEPS[:1])
    assert shrunk.replays == ["unknown"] * 5


def test_an_error_while_shrinking_keeps_the_smallest_failure_so_far():
    def fails(runs):
        if len(runs) < 6:
            raise Error("Client h1 failed.")
        return True

    shrunk, _ = minimize(fails)
    assert (len(shrunk.smallest.scenario.steps), shrunk.error) == (6, "Client h1 failed.")


def test_a_schedule_that_fails_in_a_different_way_is_never_offered():
    def play(scenario):
        anomaly = "lost" if needs_both(step.run for step in scenario.steps) else "duplicated"
        return outcome(scenario, True, anomaly=anomaly)

    shrunk = Minimizer(play(Scenario.of(STEPS)), in_turn(play), PAUSE).run(100_000)
    assert [step.run for step in shrunk.smallest.scenario.steps] == GUILTY


def test_a_condition_lasts_only_as_long_as_the_faults_that_remain():
    slow_links = Step(0, "partition --delay 50ms --for 500")

    def play(scenario):
        return outcome(scenario, {slow_links.run, GUILTY[1]} <= {s.run for s in scenario.steps})

    shrunk = Minimizer(play(Scenario.of(STEPS, [slow_links])), in_turn(play), PAUSE).run(100_000)
    assert shrunk.smallest.scenario == Scenario("none", 3, (slow_links, Step(1, GUILTY[1])))
