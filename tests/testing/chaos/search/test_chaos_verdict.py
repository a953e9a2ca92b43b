"""The summary of a search in which every run was valid."""

from pathlib import Path

from faultline.history.findings import Finding
from faultline.history.verdict import Verdict
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.run_series import SavedRun
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.scenario_runner import Played
from faultline.testing.chaos.search.chaos_verdict import conclude


def valid_run(*notes, steps=(), **fields):
    scenario = Scenario("none", 1, ())
    played = Played(scenario, Verdict("valid", "", findings=notes), steps, **fields)
    return SavedRun(played, None, Path("run"), 1, "run", seconds=1, series_seconds=1)


def totals(width):
    return Finding.note(f"the total may be off by {width}", subject="totals", size=width)


def test_the_summary_quotes_the_worst_of_the_notes_that_say_the_same_thing():
    runs = [valid_run(totals(width)) for width in (10, 11, 12, 13, 14, 15, 2000, 16)]
    verdict = conclude(runs, {}, cluster=None)
    assert verdict.reason.endswith("but the total may be off by 2000")
    assert str(verdict).count("off by") == 1


def test_remarks_about_single_runs_do_not_crowd_out_such_a_note():
    runs = [valid_run(Finding.note(f"step {number} failed")) for number in range(9)]
    report = str(conclude([*runs, valid_run(totals(3))], {}, cluster=None))
    assert "off by 3" in report
    assert "step 0 failed" in report


def test_the_summary_counts_the_faults_that_took_effect_and_the_leader_changes():
    steps = [
        StepOutcome(Step(1, "kill --host h1"), Effect.HIT),
        StepOutcome(Step(2, "partition --isolate h1 --delay 50ms"), Effect.HIT),
        StepOutcome(Step(3, "kill --host h2"), Effect.HIT),
        StepOutcome(Step(4, "pause --host h2"), Effect.FAILED),
    ]
    run = valid_run(steps=steps, elections=[(0, "h1"), (1, "h2"), (3, "h3")])
    report = str(conclude([run, run], {"leader": print}, cluster=None))
    assert "took effect were kill (4) and delay (2)." in report
    assert "4 leader changes" in report


def test_the_summary_says_whether_the_last_runs_showed_anything_new():
    def report(*logs):
        runs = [valid_run(files={"h1-node.log": log}) for log in logs]
        return str(conclude(runs, {}, cluster=None))

    routine = [f"h{term} is the leader in term {term}" for term in range(4)]
    assert "has appeared for 3 runs" in report(*routine)
    assert "still showed new kinds" in report(*routine, "truncating the log at 7")
