"""`fab top --output` writes a job's whole result, or says that it has not."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.end_to_end.support import stopped, workers
from tests.netns import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("counting")]

#: Far more than the pipes between the host and the test can hold.
WORDS = [f"{number:0200}" for number in reversed(range(30_000))]
LINES = ["word\tcount", "=1+1\t2", *(f"{word}\t1" for word in WORDS)]
EXPORT = ("top", "--job", "exported", "--output")


@pytest.fixture(scope="module", autouse=True)
def counted(cluster: TestCluster, public: Path) -> None:
    (path := public / "exported.txt").write_text("\n".join(["=1+1", *WORDS, "=1+1"]))
    cluster.fab("start-job", "--input", str(path), "--name", "exported", "--publish", "10")


def test_all_words_are_written_in_order(cluster: TestCluster, tmp_path: Path) -> None:
    path = tmp_path / "words.tsv"
    answer = cluster.json(*EXPORT, str(path), "--host", "h2", "--repair")
    assert {"host": "h2", "rows": len(LINES) - 1, "complete": True}.items() <= answer.items()
    assert path.read_text().splitlines() == LINES
    assert cluster.fab(*EXPORT, "-", "--limit", "11").stdout.splitlines() == LINES[:12]
    assert "1 word" in cluster.fab(*EXPORT, f"{tmp_path}/top.CSV", "--limit", "1").stdout
    assert (tmp_path / "top.CSV").read_text("utf-8-sig") == '"word","count"\n"\'=1+1",2\n'


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["words.xlsx"], ".tsv, .csv or .jsonl"),
        (["/nonexistent/words.tsv"], "existing directory"),
        (["-", "--json"], "--json"),
        (["-", "--each"], "--host"),
    ],
)
def test_bad_options_are_refused_before_looking_for_the_job(
    cluster: TestCluster, options: list[str], message: str
) -> None:
    assert message in cluster.fab("top", "--job", "none", "--output", *options, code=2).stderr


def test_a_failed_write_keeps_the_old_file(cluster: TestCluster, tmp_path: Path) -> None:
    (path := tmp_path / "words.tsv").write_text("old")
    command = ["prlimit", "--fsize=2000000", *cluster.command(*EXPORT, str(path))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert f"Cannot write to {path}" in done.stderr
    assert [file.read_text() for file in tmp_path.iterdir()] == ["old"]


@pytest.mark.parametrize(("victim", "code"), [("host", 2), ("reader", 141)])
def test_an_export_that_is_cut_short_fails(cluster: TestCluster, victim: str, code: int) -> None:
    # Given an export that is waiting for its reader
    command = cluster.command(*EXPORT, "-", "--host", "h1")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as export:
        assert export.stdout
        assert export.stdout.readline() == b"word\tcount\n"
        # If either end goes away
        if victim == "reader":
            export.stdout.close()
        else:  # the command runs under the fork server, or under `fab` if that was too slow
            for parent in (cluster.programs("h1")["commands"], export.pid):
                for child in psutil.Process(parent).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        child.kill()
        errors = export.communicate()[1].decode()
    # Expect a nonzero exit code, and a message unless the reader has left
    assert export.returncode == code
    assert ("The output is incomplete" in errors) == (victim == "host")


def test_partial_counts_are_reported(cluster: TestCluster, folder: Path, tmp_path: Path) -> None:
    # Given a job that is still running, and then finishes with a failed split
    (folder / "good.txt").write_text("good")
    (folder / "bad.txt").write_bytes(b"some text " * 2000 + b"\xff")
    export = ("top", "--job", "half", "--output", f"{tmp_path}/words.jsonl")
    with stopped(workers(cluster)):
        cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", "half", "--no-wait")
        assert "has not finished" in cluster.fab(*export, code=1).stderr
    cluster.fab("start-job", "--name", "half", code=1)
    # Expect exit code 1 both times, and a file with the counts so far
    assert "is incomplete" in cluster.fab(*export, code=1).stderr
    assert json.loads((tmp_path / "words.jsonl").read_text()) == {"word": "good", "count": 1}
    cluster.fab("delete-job", "--job", "half")
