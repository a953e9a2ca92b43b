"""A report carries on after an experiment fails."""

from __future__ import annotations

from faultline.course.experiments import run_and_report
from faultline.course.experiments.experiment_runner import Plan
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener


def test_a_failure_is_shown_before_the_next_experiment_starts(tmp_path, monkeypatch):
    listener = Listener()
    warnings_at_start = []

    def fail(*_):
        warnings_at_start.append(len(listener.warnings))
        raise CommandError("The disk is full.")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(run_and_report, "run", fail)
    # These would change the test's own process.
    monkeypatch.setattr(run_and_report, "enter_host_namespaces", lambda: None)
    monkeypatch.setattr(run_and_report, "handle_hangup", lambda: None)
    monkeypatch.setattr(run_and_report, "open_proc", lambda: None)

    run_and_report.report(Plan(tmp_path / "report", True, 1, 1), listener, lab=0)

    assert warnings_at_start == [0, 1, 2]
    assert listener.warnings[0] == "The workers experiment failed: The disk is full."
