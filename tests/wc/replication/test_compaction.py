"""Compaction replaces deltas with their sum (the base). No counts or digests change."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from tests.wc.support.replicated_job import HOSTS, JOB, ORIGINS, look_up, packed, total
from tests.wc.support.texts import write_files
from wc.backends.backend_types import Commit
from wc.backends.redis import result_store
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.counts.delta import DeltaError, pack
from wc.crdt import compaction
from wc.crdt.merged_view import View
from wc.driver import mid_job_compaction
from wc.driver.job_context import JobContext
from wc.driver.mid_job_compaction import MidJobCompaction
from wc.host import config
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec

pytestmark = pytest.mark.cluster


def test_compaction_removes_deltas_without_changing_any_counts_or_digests(job) -> None:
    job.apply(range(1, 41))
    job.apply(range(1, 11), origin="h2")
    before = job.digests()
    view = View(ORIGINS)
    view.refresh(job.store("h1"))
    expected = Counter(total(range(1, 41))) + Counter(total(range(1, 11)))

    # The first compaction creates the bases.
    assert job.compact() == [50, 50, 50]
    assert job.digests() == before
    assert job.all_counts() == [expected] * 3

    # The second compaction extends a base. The view predates both compactions, and must catch up.
    job.apply(range(41, 61))
    assert job.compact("h1") == [20]
    expected += Counter(total(range(41, 61)))
    assert job.all_counts() == [expected] * 3
    view.refresh(job.store("h1"))
    assert dict(view.tally.items()) == expected
    assert job.cluster.client("h1").hlen(job.store("h1").keys.deltas("h1")) == 0
    assert job.compact("h1") == [0]


def test_a_large_duplicate_of_a_compacted_split_is_not_stored(
    job, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(result_store, "LARGE_BYTES", 0)  # treat every delta as large
    job.apply(range(1, 6))
    assert job.compact() == [5, 5, 5]
    replica = job.store("h1")
    for seq, new in ((3, False), (6, True), (6, False)):
        commit = Commit(seq, "", packed(seq))
        assert replica.commit("h1", [commit], settle=False) == [new]
    assert job.cluster.client("h1").hkeys(replica.keys.deltas("h1")) == [b"6"]
    assert job.counts("h1") == total(range(1, 7))


@pytest.mark.parametrize("replaced_at", range(1, 8))
def test_word_lookup_is_correct_if_the_base_is_replaced_between_two_reads(
    job, replaced_at: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    job.apply(range(1, 11), origin="h2")
    job.apply(range(1, 11))
    job.compact("h1")
    job.apply(range(11, 41))
    expected = Counter(total(range(1, 41))) + Counter(total(range(1, 11)))
    store = job.store("h1")
    read, parts = store.base_part, 0

    def base_part(origin: str, start: int, end: int) -> bytes:
        nonlocal parts
        parts += origin == "h1"
        if parts == replaced_at:
            job.compact("h1")
        return read(origin, start, end)

    monkeypatch.setattr(store, "base_part", base_part)
    words = ["the", "w3", "only-3", "only-33", "absent"]
    assert look_up(store, words) == {word: expected[word] for word in words}
    assert parts >= replaced_at


def test_word_lookup_rejects_a_corrupt_base(job) -> None:
    job.apply(range(1, 11))
    job.compact("h1")
    job.cluster.client("h1").setrange(job.store("h1").keys.base("h1"), 0, b"nonsense")
    with pytest.raises(DeltaError, match="not a delta"):
        look_up(job.store("h1"), ["the"])


def test_deltas_are_kept_if_the_base_would_be_too_large_for_redis(
    job, monkeypatch: pytest.MonkeyPatch
) -> None:
    job.apply(range(1, 11))
    monkeypatch.setattr(compaction, "LARGEST_VALUE", 100)
    with pytest.raises(compaction.BaseTooLarge, match=r"h1 \(18 words.* limit of 100 bytes"):
        job.compact("h1")
    assert job.store("h1").delta_seqs("h1") == list(range(1, 11))
    assert job.counts("h1") == total(range(1, 11))


def test_a_split_is_compacted_only_if_every_replica_has_it(job) -> None:
    job.apply(range(1, 11))
    job.apply([11, 12], "h1", "h2")
    assert job.compact("h1") == [10]

    # Nothing is compacted while a replica is unreachable.
    job.cluster.node("h3").kill_redis()
    assert job.compact("h1") == [None]
    assert job.counts("h1") == total(range(1, 13))


def test_repair_copies_the_base_to_a_wiped_replica(job) -> None:
    job.apply(range(1, 31))
    job.compact()
    job.apply(range(31, 36))
    digest = job.digests()
    job.wipe("h2")
    job.apply([3, 33], "h2")  # late commits, one of which the base already includes
    assert job.repair() == 33
    assert job.digests() == digest
    assert job.counts("h2") == total(range(1, 36))
    assert job.repair() == 0


def test_deltas_are_archived_if_a_copied_base_already_includes_them(job) -> None:
    job.apply(range(1, 11))
    job.compact("h1", "h3")
    job.wipe("h2")
    job.apply([3, 4], "h2")
    assert job.repair() == 8
    assert job.compact("h2") == [0]
    assert job.store("h2").delta_seqs("h1") == []
    known = {seq: packed(seq) for seq in (3, 4)}
    assert job.archives["h2"].get("h1", range(1, 11)) == known


def test_replicas_have_the_same_counts_even_if_their_bases_cover_different_splits(job) -> None:
    job.apply(range(1, 11))
    job.compact("h1")
    job.apply(range(11, 21))
    job.compact("h2")
    job.apply(range(21, 26))

    # Splits 2 and 5 are in both bases, split 15 is only in h2's base, and split 25 is in neither.
    job.retract([2, 5, 15, 25])
    expected = total(range(1, 26), [2, 5, 15, 25])
    assert job.all_counts() == [expected] * 3

    # Compact the replicas at different times, with another retraction in between.
    job.compact("h3")
    job.retract([3])
    job.compact("h1")
    expected = total(range(1, 26), [2, 3, 5, 15, 25])
    assert job.all_counts() == [expected] * 3

    # Each replica can be restored from another replica's base.
    for name in ("h1", "h2", "h3"):
        job.wipe(name)
        job.repair()
        assert job.counts(name) == expected
        assert len(job.digests()) == 1


def test_retracting_a_compacted_split_requires_its_counts(job) -> None:
    job.apply(range(1, 11))
    job.compact()
    assert job.store("h1").retract("h1", [(4, b"")]) == [-1]
    assert job.counts("h1") == total(range(1, 11))

    # Given the archived counts, h1 accepts the retraction. Repair then copies it to h2 and h3.
    assert job.store("h1").retract("h1", job.archives["h1"].get("h1", [4]).items()) == [1]
    assert job.repair() == 2
    assert job.all_counts() == [total(range(1, 11), [4])] * 3
    assert len(job.digests()) == 1


def test_a_view_stays_correct_across_retractions_and_compaction(job) -> None:
    job.apply(range(1, 11))
    view = View(ORIGINS)
    view.refresh(job.store("h1"))
    job.retract([1, 2])
    view.refresh(job.store("h1"))
    assert dict(view.tally.items()) == total(range(1, 11), [1, 2])
    job.retract([3])
    job.compact()
    job.apply(range(11, 14))
    view.refresh(job.store("h1"))
    assert dict(view.tally.items()) == total(range(1, 14), [1, 2, 3])


@pytest.mark.parametrize(("distinct", "is_compacted"), [(1, True), (10_000, False)])
def test_a_running_job_is_compacted_only_if_that_saves_memory(
    job, distinct: int, is_compacted: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(mid_job_compaction, "STEP_SECONDS", 0)
    monkeypatch.setattr(mid_job_compaction, "MANY_WORDS", 0)
    for replica in job.replicas.all:
        replica.job(JOB).apply("h1", [(seq, packed(seq)) for seq in range(1, 21)])
    spec = JobSpec(JOB, "", "whitespace", "strict", 1, 1, ("h1",), True, 0.0)
    own = job.replicas.by_name["h1"]
    store = own.job(JOB)
    settings = replace(config.load(job.cluster.node("h1").config_path), compact_bytes=1)
    compaction = MidJobCompaction(JobContext(spec, JobFolder(tmp_path), job.replicas, settings))
    for _ in range(2):  # the first step only measures the deltas
        status = store.status(spec.origins)
        compaction.note_vocabulary(status, distinct)
        compaction.run_if_due(status, own.sum_offer(spec.name).is_growing)
    assert store.dot_sets("h1").through == (20 if is_compacted else 0)


def test_a_running_job_rewrites_a_base_once_the_deltas_are_half_its_size(
    job, monkeypatch, tmp_path
):
    monkeypatch.setattr(mid_job_compaction, "STEP_SECONDS", 0)
    monkeypatch.setattr(MidJobCompaction, "idle_seconds", 0)
    spec = JobSpec(JOB, "", "whitespace", "strict", 1, 1, ("h1",), True, 0.0)
    settings = replace(config.load(job.cluster.node("h1").config_path), compact_bytes=1)
    compaction = MidJobCompaction(JobContext(spec, JobFolder(tmp_path), job.replicas, settings))
    store = job.store("h1")

    def compacted_after_adding(seqs):
        deltas = [(seq, pack({f"{seq:03}-{word:04}": 1 for word in range(1000)})) for seq in seqs]
        for replica in job.replicas.all:
            replica.job(JOB).apply("h1", deltas)
        compaction.run_if_due(store.status(spec.origins), lambda: False)
        return store.dot_sets("h1").through

    assert compacted_after_adding(range(1, 21)) == 20
    assert compacted_after_adding(range(21, 26)) == 20
    assert compacted_after_adding(range(26, 32)) == 31


def test_drivers_compact_a_job_while_it_is_running(make_stepped, tmp_path):
    cluster = make_stepped(compact_bytes=1, lease_seconds=600.0)
    expected = write_files(tmp_path / "in", files=9, repeat=3)
    cluster.submit("job", f"{tmp_path}/in/*.txt", speculate=False)
    for driver in cluster.drivers():
        driver.turn()
    straggler = cluster.worker("h1")
    straggler.claim()  # the job cannot finish until this worker resumes
    cluster.worker("h2")

    def has_base(status):
        return any(origin.through for origin in status.origins.values())

    cluster.wait_until(
        lambda: all(map(has_base, cluster.statuses("job"))), "each replica has a base"
    )
    assert not any(cluster.outcome(node, "job") for node in cluster.nodes)
    straggler.resume()
    cluster.wait("job")
    assert cluster.counts("job") == [expected] * 3


def test_a_split_is_recounted_if_compaction_finds_that_its_delta_is_corrupt(make_stepped, tmp_path):
    cluster = make_stepped(compact_after_seconds=2.0)
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    cluster.start()
    cluster.submit("job", f"{tmp_path}/in/*.txt")
    cluster.wait("job")
    key = JobKeys("job").deltas("h1")
    for client in map(cluster.client, HOSTS):
        client.hset(key, "1", client.hget(key, "1")[:-1] + b"\xff")

    cluster.wait_until(lambda: cluster.is_compacted("job"), "the job is compacted", tick=0.25)
    for host in HOSTS:
        view = View(HOSTS)
        view.refresh(ResultStore(cluster.client(host), "job"))
        assert dict(view.tally.items()) == expected
    assert any("discarded corrupt counts" in node.log() for node in cluster.nodes)
