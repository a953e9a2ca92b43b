"""Whole jobs, whose results are compared with a serial count."""

import gzip
from collections import Counter

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.sample_job import submit_job

pytestmark = pytest.mark.cluster

AWKWARD_FILES = {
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
#: Input files. bad.txt contains invalid UTF-8 beyond the part that the planner samples.
NOT_UTF8 = {
    "bad.txt": b"good word\n" * 500 + b"caf\xe9 " + b"more " * 10,
    "good.txt": b"fine words",
}


def test_a_job_tokenizes_unusual_text_the_way_python_does(stepped):
    expected = Counter(["naïve", "café"])
    for content in AWKWARD_FILES.values():
        expected.update(content.decode("utf-8-sig").split())
    files = AWKWARD_FILES | {"zipped.txt": gzip.compress("naïve café".encode())}
    job = submit_job(stepped, files=files, split_bytes=30_011)  # shorter than the longest words
    job.start()

    assert all(outcome.complete for outcome in job.wait())
    assert stepped.counts(job.name) == [expected] * 3
    assert [job.queued(host) for host in job.spec.origins] == [0, 0, 0]


def test_a_new_host_publishes_jobs_that_started_before_it_joined(stepped, monkeypatch):
    monkeypatch.setattr(Cluster, "origins", property(lambda cluster: cluster.nodes[:2]))
    job = submit_job(stepped)
    job.start()
    job.wait_and_verify()

    stepped.driver("h3")
    stepped.run(2)
    assert stepped.counts_of(job.name, ["h3"]) == [job.expected_counts()]


def test_a_worker_claims_and_commits_small_files_in_batches(make_stepped):
    cluster = make_stepped(nodes=1)
    job = submit_job(cluster, files=256, batch=64)
    job.enqueue()
    worker = cluster.worker("h1")
    worker.commit()
    assert job.applied("h1") == 64
    worker.resume()
    job.wait_and_verify()


def test_a_finished_job_is_restored_after_a_replica_loses_all_its_data(stepped):
    job = submit_job(stepped)
    job.start()
    before = job.wait()

    stepped.restart_redis("h2")  # there is no checkpoint, so even the function library is lost
    job.wait_until_reopened("h2")

    after = job.wait_and_verify()
    assert after[1].ended > before[1].ended
    assert [outcome.first for outcome in after] == [outcome.first for outcome in before]


def test_invalid_utf8_is_reported_with_its_position(stepped):
    job = submit_job(stepped, files=NOT_UTF8, split_bytes=2000)
    job.start()
    outcomes = job.wait()
    assert not any(outcome.complete for outcome in outcomes)
    (error,) = {dead["error"] for outcome in outcomes for dead in outcome.dead.values()}
    assert f"{job.inputs}/bad.txt is not valid UTF-8 at byte 5003, line 501." in error
    assert "--encoding cp1252" in error


def test_invalid_utf8_is_accepted_with_errors_replace(make_stepped):
    cluster = make_stepped(nodes=1)
    job = submit_job(cluster, files=NOT_UTF8, split_bytes=2000, errors="replace")
    cluster.start()
    job.wait_and_verify()


def test_concurrent_jobs_have_separate_counts_and_options(make_stepped):
    cluster = make_stepped(nodes=1)
    files = {"a.txt": b"One, two", "b.txt": b"one"}
    submit_job(cluster, "first", files=files)
    submit_job(cluster, "second", files=files, tokenizer="letters")
    cluster.start()
    cluster.wait("first")
    cluster.wait("second")
    assert cluster.counts("first") == [{"One,": 1, "two": 1, "one": 1}]
    assert cluster.counts("second") == [{"one": 2, "two": 1}]
