"""Variants of commit as a person tries them: a warning, a crash at the wrong moment, a verdict."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.worker import Worker

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]
TEXT = "one two two three three three\n" * 200


@pytest.fixture
def folder() -> Iterator[Path]:
    """One that workers may enter."""
    path = Path(tempfile.mkdtemp(prefix="faultline-", dir="/var/tmp"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


def test_crash_and_verdict(workers: list[Worker], folder: Path) -> None:
    """Given a worker that dies after its increments. Expect the job that is not atomic to have
    warned of that, and to be found wrong; and the one that is to be right."""
    cluster = workers[0].cluster
    (folder / "a.txt").write_text(TEXT)
    cluster.fab("crash-worker", "--at", "after-increments", *workers[0].options, "--for", "600")
    ends = {}
    for commit in ("fcall", "pipeline"):
        job = ("--input", f"{folder}/*.txt", "--name", commit, "--commit", commit)
        ends[commit] = cluster.json("start-job", *job, "--workers", "1")
    assert ends["fcall"]["words"] == [["three", 600], ["two", 400], ["one", 200]]
    assert "warning" not in ends["fcall"]
    assert "pipeline, which is not atomic" in ends["pipeline"]["warning"]
    said = cluster.fab("verify", "--job", "fcall").stdout
    assert "sorted set, which holds all" in said
    said = cluster.fab("verify", "--job", "pipeline", code=1).stdout
    assert "(published): expected 200 for 'one', found 400" in said
    # A job is what it was started with, and what is new is added
    job = ("--input", f"{folder}/*.txt", "--name", "fcall", "--commit", "delta")
    assert "--commit fcall" in cluster.fab("start-job", *job, code=2).stderr
    (folder / "b.txt").write_text("four\n")
    updated = cluster.json("start-job", "--update", "--name", "fcall")
    assert updated["words"] == [["three", 600], ["two", 400], ["one", 200], ["four", 1]]
