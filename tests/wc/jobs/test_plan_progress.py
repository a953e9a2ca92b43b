"""While a job is being planned, a progress file shows how many files have been scanned."""

import os

from faultline_common.files import checked_json
from wc.jobs import plan_progress


def test_progress_is_available_only_during_planning(tmp_path, monkeypatch):
    monkeypatch.setattr(plan_progress, "WRITE_SECONDS", 0.0)
    assert plan_progress.read(tmp_path) is None
    with plan_progress.writing(tmp_path) as progress:
        for files in (256, 512):
            progress(files)
            assert plan_progress.read(tmp_path) == files
    assert plan_progress.read(tmp_path) is None


def test_a_stale_progress_file_is_ignored(tmp_path):
    """A command leaves its progress file behind if it is killed during planning."""
    checked_json.write(tmp_path / plan_progress.NAME, {"files": 7})
    assert plan_progress.read(tmp_path) == 7
    os.utime(tmp_path / plan_progress.NAME, (1, 1))
    assert plan_progress.read(tmp_path) is None
