"""Which revision of its job a recorded run describes."""

from pathlib import Path

from faultline.runs.run import Run


def test_a_run_from_an_older_version_only_knows_whether_its_job_was_revised():
    original = Run(Path(), {"figures": {"revised": False}})
    revised = Run(Path(), {"figures": {"revised": True}})
    assert [original.has_revision(number) for number in (0, 2)] == [True, False]
    assert revised.has_revision(2)
