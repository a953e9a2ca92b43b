"""Each worker has a temporary directory, which is emptied when the worker starts."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from wc.host import worker_files


@pytest.fixture
def jobs(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory for jobs. It is in /tmp, because tmp_path is too long for a worker's TMPDIR."""
    monkeypatch.setenv("TMPDIR", "/tmp")
    with TemporaryDirectory(dir="/tmp") as name:
        yield Path(name)


def test_a_workers_temporary_files_are_removed_when_that_worker_restarts(jobs: Path) -> None:
    task = [sys.executable, "-S", "-c", "import tempfile; print(tempfile.mkdtemp())"]
    worker_files.take_temporary_folder(jobs, "worker-0")
    left = Path(subprocess.check_output(task, text=True).strip())
    assert jobs in left.parents

    worker_files.take_temporary_folder(jobs, "worker-10")
    assert left.is_dir()
    worker_files.take_temporary_folder(jobs, "worker-0")
    assert not left.exists()
    assert worker_files.live_workers(jobs) == {}


def test_tmpdir_is_unchanged_if_the_new_path_is_too_long_to_contain_a_unix_socket(
    jobs: Path,
) -> None:
    worker_files.take_temporary_folder(jobs / ("x" * worker_files.MAX_PATH_BYTES), "worker-0")
    assert os.environ["TMPDIR"] == "/tmp"


def test_the_temporary_folder_is_used_even_if_it_cannot_be_emptied(
    jobs: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker_files.take_temporary_folder(jobs, "worker-0")
    # Simulate a failed removal, which can happen if a dying task is still creating files.
    monkeypatch.setattr(shutil, "rmtree", lambda *_, **__: None)
    worker_files.take_temporary_folder(jobs, "worker-0")
    assert Path(os.environ["TMPDIR"]).is_dir()
