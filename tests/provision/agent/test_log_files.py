"""Reading and following logs, and reading a job's files with the workers' permissions."""

import os
import tempfile
from pathlib import Path

import pytest

from provision.agent import log_files
from provision.agent.log_files import FollowLog, ReadJobFiles, ReadLog
from provision.agent.programs.capture import stamped
from provision.agent.programs.lifecycle import ReadOutput, log_offset_file
from tests.runner.machine import require_root


@pytest.fixture
def log(tmp_path):
    (tmp_path / "log").mkdir()
    return tmp_path / "log/node.log"


@pytest.mark.parametrize("count", range(7))
def test_the_last_lines_continue_into_the_rotated_files(tmp_path, log, monkeypatch, count):
    monkeypatch.setattr(log_files, "BLOCK_BYTES", 2)
    log.with_suffix(".log.2").write_bytes(b"one\ntwo\nthr")
    log.with_suffix(".log.1").write_bytes(b"ee\n\xff\n")
    log.write_bytes(b"five")

    lines = ["one", "two", "three", "\ufffd", "five"]
    assert ReadLog(program="node", count=count).run(str(tmp_path)) == lines[max(0, 5 - count) :]


@pytest.mark.parametrize(
    ("offset", "expected"),
    [(None, "old\nnew\n"), ("32", "new\n"), ("64", ""), ("65", "old\nnew\n"), ("", "old\nnew\n")],
)
def test_the_output_begins_at_the_last_start_if_that_is_in_the_log(tmp_path, log, offset, expected):
    log.write_text(f"{stamped(0, 'old')}\n{stamped(1, 'new')}\n")
    (tmp_path / "run").mkdir()
    if offset is not None:
        Path(log_offset_file(str(tmp_path), "node")).write_text(offset)

    assert ReadOutput(program="node").run(str(tmp_path)) == expected


def test_following_survives_rotation_and_truncation(tmp_path, log):
    log.write_text("one\ntwo\nthr")
    batches = FollowLog(program="node", count=1).run(str(tmp_path))
    assert next(batches) == ["two"]

    with log.open("a") as file:
        file.write("ee\n")
    log.rename(log.with_suffix(".log.1"))
    log.write_text("the fourth\n")
    assert [next(batches), next(batches)] == [["three"], ["the fourth"]]

    log.write_text("five\n")
    assert next(batches) == ["five"]
    batches.close()


def test_job_files_are_read_with_the_permissions_of_the_workers():
    require_root()
    with tempfile.TemporaryDirectory() as folder:  # other users cannot enter pytest's directories
        Path(folder).chmod(0o755)
        (private := Path(folder, "private")).mkdir(0o700)
        (private / "task-0.log").write_text("secret\n")
        (job := Path(folder, "jobs/job")).mkdir(parents=True)
        (job / "task-1.log").write_text("one\ntwo\n")
        (job / "task-2.log").symlink_to(private / "task-0.log")
        os.mkfifo(job / "task-3.log")
        job.with_name("link").symlink_to(private)

        request = ReadJobFiles(user="nobody", patterns=["job/*.log", "link/task-0.log"], count=1)
        assert request.run(folder) == {"job/task-1.log": ["two"], "job/task-3.log": []}
