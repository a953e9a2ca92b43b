"""Matching a recorded run to a revision of its job."""

from pathlib import Path

from faultline.cluster.runs.run_folders import Run


def test_matching_uses_the_revised_flag_if_a_run_has_no_revision_number():
    original = Run(Path(), {"figures": {"revised": False}})
    revised = Run(Path(), {"figures": {"revised": True}})
    assert [original.has_revision(number) for number in (0, 2)] == [True, False]
    assert revised.has_revision(2)
