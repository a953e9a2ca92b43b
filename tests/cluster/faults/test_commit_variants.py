"""A crash at the wrong moment corrupts the counts, unless the commit is atomic."""

from __future__ import annotations

import pytest

from tests.cluster.faults.commands import run

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]
COUNTS = [["three", 600], ["two", 400], ["one", 200]]


def start_job(cluster, folder, commit):
    """Run a job on one worker. The job is named after its commit method."""
    (folder / "a.txt").write_text("one two two three three three\n" * 200)
    options = f"--input {folder}/*.txt --name {commit} --commit {commit} --workers 1"
    return run(cluster, f"start-job {options}")


def test_a_crash_corrupts_the_counts_if_commits_are_not_atomic(cluster, workers, folder):
    run(cluster, "crash-worker --at after-increments --for 10m", *workers[0].options)
    assert "pipeline, which is not atomic" in start_job(cluster, folder, "pipeline")["warning"]
    output = cluster.fab("verify", "--job", "pipeline", code=1).stdout
    assert "(published): expected 200 for 'one', found 400" in output


def test_a_crash_leaves_the_counts_exact_if_commits_are_atomic(cluster, workers, folder):
    """The job should also keep its commit method when it is started again or updated."""
    run(cluster, "crash-worker --at after-increments --for 10m", *workers[0].options)
    answer = start_job(cluster, folder, "fcall")
    assert answer["words"] == COUNTS
    assert "warning" not in answer
    assert "sorted set, which holds all" in cluster.fab("verify", "--job", "fcall").stdout

    other = run(cluster, f"start-job --input {folder}/*.txt --name fcall --commit delta", code=2)
    assert "--commit fcall" in other["error"]["message"]
    (folder / "b.txt").write_text("four\n")
    assert run(cluster, "start-job --update --name fcall")["words"] == [*COUNTS, ["four", 1]]
