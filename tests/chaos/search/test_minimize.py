"""Shrinking a schedule. Runs are simulated, and each takes as long as its scenario."""

from itertools import cycle

from faultline import Error
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.search.client_runs import Played
from faultline.chaos.search.minimize import Minimizer
from faultline.history.verdict import Verdict

STEPS = [Step(1 + 10 * n, f"pause --host h{n} --for 2") for n in range(12)]
GUILTY = [STEPS[3].run, STEPS[8].run]


def outcome(scenario, fails, suspects=()):
    verdict = Verdict({True: "invalid", False: "valid", None: "unknown"}[fails], "")
    return Played(scenario, [], verdict, scenario.steps, suspects)


def minimize(fails, seconds=100_000, steps=STEPS, suspects=()):
    """Return the minimizer after its run, and every scenario that it played."""
    played = []

    def play(scenario):
        played.append(scenario)
        return outcome(scenario, fails([step.run for step in scenario.steps]))

    def now():
        return sum(scenario.seconds for scenario in played)

    minimizer = Minimizer(outcome(Scenario.of(steps), True, suspects), play, 2.5, now)
    minimizer.run(seconds)
    return minimizer, played


def needs_both(runs):
    return {*GUILTY} <= {*runs}


def test_a_schedule_shrinks_to_the_faults_that_matter_without_long_pauses():
    minimizer, _ = minimize(needs_both)
    assert minimizer.smallest.scenario == Scenario.of([Step(1, GUILTY[0]), Step(5.5, GUILTY[1])])
    assert minimizer.summary(12) == "Its 12 faults shrank to 2."
    assert minimizer.replays == ["invalid"] * 5


def test_overlapping_faults_keep_their_relative_timing():
    steps = [Step(20, GUILTY[0]), Step(20.3, GUILTY[1])]
    minimizer, _ = minimize(needs_both, steps=steps)
    assert [step.at for step in minimizer.smallest.scenario.steps] == [1, 1.3]


def test_a_longer_version_of_a_fault_that_overlaps_with_the_violation_is_tried_first():
    _, played = minimize(lambda runs: "h8" in str(runs), suspects=[STEPS[8]])
    assert played[0].steps == (Step(1, "pause --host h8 --for 4"),)
    assert len(played) == 7  # then once without faults, and five replays


def test_an_intermittent_failure_is_retried_and_its_rate_is_reported():
    luck = cycle([False, False, True])
    minimizer, _ = minimize(lambda runs: needs_both(runs) and next(luck))
    assert [step.run for step in minimizer.smallest.scenario.steps] == GUILTY
    assert sorted(minimizer.replays) == ["invalid", *["valid"] * 4]


def test_shrinking_stays_within_its_time_and_says_if_it_did_not_finish():
    minimizer, played = minimize(needs_both, seconds=150)
    assert sum(scenario.seconds for scenario in played) <= 150
    assert minimizer.replays
    assert "`shrink_for`" in minimizer.summary(12)


def test_a_bug_that_needs_no_faults_shrinks_to_an_empty_schedule():
    minimizer, _ = minimize(lambda _: True)
    assert minimizer.smallest.scenario.steps == ()
    assert "also fails without any faults" in minimizer.summary(12)


def test_faults_are_made_longer_if_the_result_rarely_fails():
    minimizer, _ = minimize(lambda runs: "--for 4" in str(runs), steps=STEPS[:1])
    assert minimizer.smallest.scenario.steps == (Step(1, "pause --host h0 --for 4"),)
    assert minimizer.replays == ["invalid"] * 5


def test_replays_with_an_unknown_verdict_are_not_reported_as_passes():
    minimizer, _ = minimize(lambda _: None, steps=STEPS[:1])
    assert minimizer.replays == ["unknown"] * 5


def test_an_error_while_shrinking_keeps_the_smallest_failure_so_far():
    def fails(runs):
        if len(runs) < 6:
            raise Error("Client h1 failed.")
        return True

    minimizer, _ = minimize(fails)
    assert (len(minimizer.smallest.scenario.steps), minimizer.error) == (6, "Client h1 failed.")


def test_a_schedule_that_fails_in_a_different_way_is_never_offered():
    def play(scenario):
        anomaly = "lost" if needs_both(step.run for step in scenario.steps) else "duplicated"
        return Played(scenario, [], Verdict("invalid", "", anomalies=(anomaly,)), scenario.steps)

    minimizer = Minimizer(play(Scenario.of(STEPS)), play, 2.5)
    minimizer.run(100_000)
    assert [step.run for step in minimizer.smallest.scenario.steps] == GUILTY


def test_a_condition_lasts_only_as_long_as_the_faults_that_remain():
    slow_links = Step(0, "partition --delay 50ms --for 500")

    def play(scenario):
        return outcome(scenario, {slow_links.run, GUILTY[1]} <= {s.run for s in scenario.steps})

    minimizer = Minimizer(play(Scenario.of(STEPS, [slow_links])), play, 2.5)
    minimizer.run(100_000)
    assert minimizer.smallest.scenario == Scenario("none", 3, (slow_links, Step(1, GUILTY[1])))
