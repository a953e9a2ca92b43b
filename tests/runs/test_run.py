"""Matching a recorded run to a revision of its job."""

from pathlib import Path

from faultline.runs.run import Run


def test_a_run_without_a_revision_number_is_matched_by_whether_its_job_was_revised():
    original = Run(Path(), {"figures": {"revised": False}})
    revised = Run(Path(), {"figures": {"revised": True}})
    assert [original.has_revision(number) for number in (0, 2)] == [True, False]
    assert revised.has_revision(2)
