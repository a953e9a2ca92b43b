"""Whole jobs through real drivers, workers and Redis servers, compared with a serial count."""

from __future__ import annotations

import gzip
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.texts import write_files
from wc.backends.redis.keys import JobKeys

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three hosts with a driver and a worker each."""
    with Cluster(tmp_path_factory.mktemp("running")) as cluster:
        cluster.start()
        yield cluster


NASTY = {
    "crlf.txt": b"one\r\ntwo\rthree\r\n",
    "nul.txt": b"a\x00b \x00 c",
    "separators.txt": (
        "a\u00a0b\u2028c\u0085d\u3000e\x1cf\x1dg\x1eh\x1fi\x0bj\x0ck\u1680l\u2003m"
    ).encode(),
    "long.txt": b"x" * 100_000 + b" " + "\u00e9".encode() * 50_000,
    "no-newline.txt": b"end",
    "empty.txt": b"",
    "spaces.txt": b" \n\t ",
    "bom.txt": b"\xef\xbb\xbfstart",
}


def test_awkward_text_is_counted_as_python_splits_it(running: Cluster, tmp_path: Path) -> None:
    # Given files of everything that separates words, and of words without end
    expected: Counter[str] = Counter()
    for name, content in NASTY.items():
        (tmp_path / name).write_bytes(content)
        expected.update(content.decode().removeprefix("\ufeff").split())
    (tmp_path / "zipped.txt").write_bytes(gzip.compress("na\u00efve caf\u00e9".encode()))
    expected.update(["naïve", "café"])
    # If splits are much smaller than the words
    running.submit("nasty", f"{tmp_path}/*.txt", split_bytes=10_007)
    outcomes = running.wait("nasty")
    # Expect what str.split() gives, on all replicas, and nothing left in the queues
    assert all(outcome["complete"] for outcome in outcomes)
    assert running.counts("nasty") == [expected] * 3
    for node in running.nodes:
        assert running.client(node.name).xlen(JobKeys("nasty").tasks(node.name)) == 0


def test_a_host_that_joined_later_publishes_earlier_jobs(
    running: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Given a job that was started before h3 was a host of the cluster
    expected = write_files(tmp_path / "in", 3, 2)
    monkeypatch.setattr(Cluster, "origins", property(lambda cluster: cluster.nodes[:2]))
    running.submit("earlier", f"{tmp_path}/in/*.txt")
    running.wait("earlier")
    # Expect h3 to publish the same counts
    eventually(lambda: running.counts_of("earlier", ["h3"]) == [expected], "h3 publishes")


def test_small_files_are_claimed_in_batches(running: Cluster, tmp_path: Path) -> None:
    # Given a thousand small files
    expected = write_files(tmp_path / "in", 1000, 2)
    # If workers may claim many at once
    running.submit("small", f"{tmp_path}/in/*.txt", batch=64)
    running.wait("small")
    # Expect every one counted once
    assert running.counts("small") == [expected] * 3


def test_a_redis_that_lost_everything_is_filled_again(running: Cluster, tmp_path: Path) -> None:
    # Given a job that has ended, and a Redis that never saved anything
    expected = write_files(tmp_path / "in", 9, 200)
    running.submit("lost", f"{tmp_path}/in/*.txt", split_bytes=5_000)
    first = running.wait("lost")
    # If it is killed and starts empty, even without the function library
    victim = running.node("h2")
    victim.kill_redis()
    victim.start_redis()
    # Expect everything back on it, equal everywhere, and with the time of its first end
    eventually(lambda: running.client("h2").exists(JobKeys("lost").published), "h2 publishes again")
    outcomes = running.wait("lost")
    assert running.counts("lost") == [expected] * 3
    assert [outcome["first"] for outcome in outcomes] == [outcome["first"] for outcome in first]
    # Its outcome is written after that is published.
    eventually(lambda: running.wait("lost")[1]["ended"] > first[1]["ended"], "it ends again")


def test_a_split_that_cannot_be_counted_ends_the_job_as_incomplete(
    running: Cluster, tmp_path: Path
) -> None:
    # Given a file that is not UTF-8 where planning does not look, among good ones
    (tmp_path / "bad.txt").write_bytes(b"good word\n" * 500 + b"caf\xe9 " + b"more " * 10)
    (tmp_path / "good.txt").write_text("fine words")
    # If it is counted strictly
    running.submit("strict", f"{tmp_path}/*.txt", split_bytes=2000)
    outcomes = running.wait("strict")
    # Expect the job to end, naming file and byte
    assert not any(outcome["complete"] for outcome in outcomes)
    (error,) = {e["error"] for outcome in outcomes for e in outcome["dead"].values()}
    assert f"{tmp_path}/bad.txt is not valid UTF-8 at byte 5003, line 501." in error
    assert "probably cp1252" in error
    assert "'café'" in error
    assert "--encoding cp1252" in error
    # If it is counted with replacement, expect what Python's decoder gives
    running.submit("replaced", f"{tmp_path}/*.txt", split_bytes=2000, errors="replace")
    running.wait("replaced")
    texts = [
        (tmp_path / name).read_bytes().decode(errors="replace") for name in ("bad.txt", "good.txt")
    ]
    assert running.counts("replaced") == [Counter(" ".join(texts).split())] * 3


def test_two_jobs_at_once(running: Cluster, tmp_path: Path) -> None:
    # Given two jobs over different files
    first = write_files(tmp_path / "a", 5, 300)
    second = write_files(tmp_path / "b", 6, 200)
    # If the second starts while the first runs
    running.submit("a", f"{tmp_path}/a/*.txt", split_bytes=10_000)
    running.submit("b", f"{tmp_path}/b/*.txt", split_bytes=10_000, tokenizer="letters")
    running.wait("a")
    running.wait("b")
    # Expect each to have its own counts
    assert running.counts("a") == [first] * 3
    assert running.counts("b")[0]["beginning"] == second["beginning"]
    assert "god" in running.counts("b")[0]
