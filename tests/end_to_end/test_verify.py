"""`fab verify` detects altered counts, and gives the verdict "unknown" if it cannot check them."""

import os
import time
from contextlib import contextmanager

import pytest

from faultline.cluster.counts import verify
from faultline.cluster.jobs.inputs import plan_files
from tests.end_to_end.support import (
    JOB_SECONDS,
    admin,
    host_names,
    shares_cluster,
    write_texts,
)
from wc.backends.redis.keys import JobKeys
from wc.counts import delta
from wc.verify import uncounted

pytestmark = [pytest.mark.cluster, shares_cluster]

KEYS = JobKeys("verified")
VERIFY = ("verify", "--job", "verified")


@pytest.fixture(scope="module", autouse=True)
def inputs(cluster, public):
    """The input folder of a finished job named "verified", which has one file per host."""
    (folder := public / "verified").mkdir(mode=0o755)
    files = write_texts(folder, cat="the cat sat", dog="the dog ran", end="the end")
    cluster.call("start-job", "--input", files, "--name", "verified")
    return folder


@pytest.fixture
def h2(cluster):
    """A client for the replica that the tests tamper with."""
    return admin(cluster, "h2")


@contextmanager
def restored(client, key):
    """Restore a key's original value after the block."""
    original = client.dump(key)
    try:
        yield
    finally:
        client.restore(key, 0, original, replace=True)


def find_split(cluster, client, word):
    """Return the key, field and stored counts of the split that contains ``word``."""
    return next(
        (key, field, packed)
        for key in map(KEYS.deltas, host_names(cluster))
        for field, packed in client.hgetall(key).items()
        if word in packed
    )


def test_verify_reports_wrong_counts_and_extra_words_in_the_sorted_set(cluster, h2):
    with restored(h2, KEYS.counts):
        h2.zadd(KEYS.counts, {"the": 5, "unicorn": 7})
        shown = cluster.fab(*VERIFY, code=1).stdout
    assert "invalid: verified " in shown
    assert "0 differences on h1, 2 differences on h2, 0 differences on h3" in shown
    assert "h2 (published): expected 3 for 'the', found 5" in shown
    assert "h2 (published): expected 0 for 'unicorn', found 7" in shown


def test_verify_detects_a_wrong_number_of_distinct_words(cluster, h2):
    with restored(h2, KEYS.extent):
        h2.hincrby(KEYS.extent, "distinct", 1)
        verdict = cluster.call(*VERIFY, code=1)
    assert verdict["verdict"] == "invalid"
    assert verdict["differences"] == [["h2", "extent", "distinct", 6, 7]]


def test_verify_detects_a_wrong_count_in_one_split(cluster, h2):
    key, field, packed = find_split(cluster, h2, b"dog")
    with restored(h2, key):
        h2.hset(key, field, delta.pack(dict(delta.unpack(packed)) | {"dog": 5}))
        verdict = cluster.call(*VERIFY, code=1)
    assert verdict["verdict"] == "invalid"
    assert verdict["differences"] == [["h2", "merged", "dog", 1, 5]]
    different = {name: replica["different"] for name, replica in verdict["replicas"].items()}
    assert different == {"h1": 0, "h2": 1, "h3": 0}


def test_verify_tells_a_missed_file_from_one_that_appeared_later(cluster, public, monkeypatch):
    (folder := public / "missed").mkdir(mode=0o755)
    files, assign = write_texts(folder, first="one", second="two"), plan_files.assign_files
    time.sleep(2 * uncounted.TICK)
    monkeypatch.setattr(plan_files, "assign_files", lambda rows, hosts: assign(rows[1:], hosts))
    cluster.call("start-job", "--input", files, "--name", "missed")
    write_texts(folder, third="three")

    shown = cluster.fab("verify", "--job", "missed", code=1).stdout
    assert f"missed 1 matching file ({folder}/first.txt)" in shown
    assert f"1 matching file ({folder}/third.txt) that appeared" in shown
    (folder / "first.txt").unlink()
    assert cluster.call("verify", "--job", "missed")["verdict"] == "valid"
    cluster.call("delete-job", "--job", "missed")


def test_a_corrupt_split_makes_the_verdict_unknown(cluster, h2):
    key, field, packed = find_split(cluster, h2, b"dog")
    with restored(h2, key):
        h2.hset(key, field, packed[:-1])
        verdict = cluster.call(*VERIFY, code=2)
    assert verdict["verdict"] == "unknown"
    assert verdict["reason"].startswith("h2: ")


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda path: path.write_text("the dog ran on"), "--update --name verified"),
        (lambda path: path.touch(), "--update --name verified"),
        (lambda path: path.unlink(), "No such file"),
    ],
    ids=["edited", "touched", "deleted"],
)
def test_a_changed_input_file_makes_the_verdict_unknown(cluster, inputs, change, reason):
    """The verdict is not "invalid", because the counts may have been right before the change."""
    path = inputs / "dog.txt"
    text, original = path.read_text(), path.stat()
    change(path)
    try:
        verdict = cluster.call(*VERIFY, code=2)
    finally:
        path.write_text(text)
        os.utime(path, ns=(original.st_atime_ns, original.st_mtime_ns))
    assert verdict["verdict"] == "unknown"
    assert str(path) in verdict["reason"]
    assert reason in verdict["reason"]


def test_verify_waits_for_a_wiped_replica_to_recover(cluster, monkeypatch):
    monkeypatch.setattr(verify, "CONVERGENCE_TIMEOUT", JOB_SECONDS)
    cluster.call("delete-job", "--all-but", "1")  # so that h2 has only this job to recover
    cluster.call("wipe-redis", "--host", "h2", "--yes")
    assert cluster.call(*VERIFY)["verdict"] == "valid"
