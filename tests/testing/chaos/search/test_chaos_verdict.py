"""The summary of a search in which every run was valid."""

from pathlib import Path

from faultline.history.findings import Finding
from faultline.history.verdict import Verdict
from faultline.testing.chaos.run_series import SavedRun
from faultline.testing.chaos.scenario import Scenario
from faultline.testing.chaos.scenario_runner import Played
from faultline.testing.chaos.search.chaos_verdict import conclude


def valid_run(*notes):
    scenario = Scenario("none", 1, ())
    played = Played(scenario, Verdict("valid", "", findings=notes), ())
    return SavedRun(played, None, Path("run"), "run", seconds=1, series_seconds=1)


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
