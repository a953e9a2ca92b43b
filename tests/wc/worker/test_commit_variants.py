"""After a crash, atomic commit variants stay exact, but non-atomic ones can double-count words."""

import json
from collections import Counter
from contextlib import closing
from dataclasses import replace

import pytest

from tests.wc.support.sample_job import submit_job
from wc.backends.backend_types import Commit, Extent
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt.state_file import StateError
from wc.jobs.job_options import COMMITS
from wc.jobs.spec import JobSpec, SpecError
from wc.queries import word_counts
from wc.transfer.job_export import export
from wc.worker.commit_variants import EMPTY

TEXT = "one two two three three three é\n"
WORDS = Counter(TEXT.split())
SPEC = JobSpec("job", "", "whitespace", "strict", 1, 1, ("h1",), True, 0.0)
#: Crash points that come after the only replica has marked the split as done.
AFTER_COMMIT = ("between-commits", "after-first-ack", "before-ack-handled")


@pytest.fixture
def single(make_stepped):
    """A one-host cluster in single mode, which is the only mode that supports every variant."""
    return make_stepped(nodes=1, replication="single")


def enqueue_job(cluster, commit, splits=1):
    """Submit and enqueue a job in which every split contains TEXT."""
    files = {f"{number}.txt": TEXT.encode() for number in range(splits)}
    job = submit_job(cluster, files=files, commit=commit)
    job.enqueue()
    return job


def published(job):
    return Counter(job.cluster.counts(job.name)[0])


def kill_worker_at(job, point):
    worker = job.cluster.worker("h1")
    worker.run_to(point)
    worker.kill()


def finish_with_another_worker(job):
    job.cluster.clock.advance(job.cluster.options["lease_seconds"])
    job.cluster.worker("h1", index=1)
    job.wait()


def test_an_unknown_commit_variant_is_refused():
    with pytest.raises(SpecError, match=r"--commit .*delta, fcall.*'twice'"):
        replace(SPEC, commit="twice")


@pytest.mark.cluster
def test_the_fcall_variant_applies_a_large_split_once_even_if_it_is_committed_twice(single):
    words = {f"word{n}": 1 + n % 3 for n in range(12_000)}  # too many for Lua's stack
    commits = [Commit(1, "", delta.pack(words))]
    store = ResultStore(single.client("h1", "driver"), "job")
    assert store.commit_increments("h1", commits, settle=False) == [True]
    assert store.commit_increments("h1", commits, settle=False) == [False]
    assert dict(store.published()) == words
    assert store.deltas("h1", [1]) == [EMPTY]

    # The totals are not final until the driver marks them as published.
    assert store.extent() is None
    digest = store.status(["h1"]).digest
    assert store.note_published(digest) == store.extent() == Extent(12_000, 12_000, 0)
    assert store.status(["h1"]).published == digest


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("commit", "point"),
    [
        ("delta", "after-claim"),  # test_crashes.py covers the other crash points
        *(
            (commit, point)
            for commit in ("fcall", "pipeline")
            for point in ("after-claim", "while-counting", "before-commit", *AFTER_COMMIT)
        ),
        *(("per-word", point) for point in ("after-claim", *AFTER_COMMIT)),
    ],
)
def test_counts_stay_exact_if_a_worker_crashes_before_or_after_the_whole_commit(
    single, commit, point
):
    job = enqueue_job(single, commit)
    kill_worker_at(job, point)
    finish_with_another_worker(job)
    assert published(job) == WORDS


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("commit", "point", "already_added"),
    [
        ("pipeline", "after-increments", WORDS),
        ("per-word", "between-increments", Counter(one=1)),
        ("per-word", "while-counting", WORDS),
        ("per-word", "after-increments", WORDS),
        ("per-word", "before-commit", WORDS),
    ],
)
def test_words_are_counted_twice_if_a_worker_crashes_during_a_non_atomic_commit(
    single, commit, point, already_added
):
    job = enqueue_job(single, commit)
    kill_worker_at(job, point)
    assert published(job) == already_added
    finish_with_another_worker(job)
    assert published(job) == WORDS + already_added


@pytest.mark.cluster
def test_half_of_the_words_are_counted_twice_if_a_worker_crashes_mid_pipeline(single):
    job = enqueue_job(single, "pipeline")
    kill_worker_at(job, "between-increments")
    already_added = published(job)
    assert len(already_added) == len(WORDS) // 2
    finish_with_another_worker(job)
    assert published(job) == WORDS + already_added


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("commit", "merged", "differences"),
    [
        ("delta", len(WORDS), []),
        ("fcall", None, []),
        ("per-word", None, [["published", "one", 1, 2], ["published", "three", 3, 6]]),
    ],
)
def test_the_compare_command_detects_double_counting(single, tmp_path, commit, merged, differences):
    job = enqueue_job(single, commit)
    kill_worker_at(job, "before-commit")
    finish_with_another_worker(job)
    expected = tmp_path / "expected.json"
    expected.write_text(json.dumps(WORDS))

    assert job.ask("h1", "compare", "--expected", str(expected), "--limit", "2") == {
        "host": "h1",
        "published": len(WORDS),
        "merged": merged,  # only a job with deltas has per-split counts to add up
        "different": len(WORDS) if differences else 0,
        "differences": differences,
    }


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("commit", "point", "counted_twice"),
    [
        ("delta", "before-commit", Counter()),
        ("fcall", "before-commit", Counter()),
        ("pipeline", "after-increments", WORDS),  # the worker resends the whole pipeline
        ("per-word", "before-commit", Counter()),  # the worker only resends the final call
        ("per-word", "between-increments", Counter(one=1)),  # all the words are sent again
    ],
)
def test_increments_are_applied_twice_if_they_are_resent_after_a_redis_crash(
    single, commit, point, counted_twice
):
    job = enqueue_job(single, commit)
    worker = single.worker("h1")
    worker.run_to(point)

    single.client("h1").save()  # so that no acknowledged write is lost in the crash
    single.node("h1").kill_redis()
    worker.run()
    single.restart_redis("h1")

    worker.resume()
    job.wait()
    assert published(job) == WORDS + counted_twice


@pytest.mark.cluster
@pytest.mark.parametrize("commit", COMMITS)
def test_every_variant_stays_exact_when_redis_rolls_back(single, commit):
    """The counts and the list of applied splits are in one checkpoint, so both roll back."""
    job = enqueue_job(single, commit, splits=3)
    worker = single.worker("h1")
    worker.commit()
    single.client("h1").save()
    worker.commit()

    single.restart_redis("h1")
    assert job.applied("h1") == 1

    worker.resume()
    job.wait_and_verify()


@pytest.mark.cluster
@pytest.mark.parametrize("commit", COMMITS)
def test_word_counts_can_be_queried_with_every_commit_variant(single, commit, monkeypatch):
    monkeypatch.setattr(word_counts, "PAGE_WORDS", 2)
    job = enqueue_job(single, commit, splits=2)
    worker = single.worker("h1")

    worker.commit()
    top = job.ask("h1", "top", "--limit", "0")["words"]
    assert top == [["three", 3], ["two", 2], ["é", 1], ["one", 1]]
    assert job.ask("h1", "count", stdin=["two", "no"])["words"] == [["two", 2], ["no", 0]]

    worker.commit()
    job.wait()
    final = [(word, 2 * number) for word, number in top]
    assert job.store("h1").published_top(0) == final
    _, rows, groups = word_counts.top_groups(job.store("h1"), job.spec, 0)
    assert [(word, number) for number, words in groups for word in words] == final
    assert rows == len(WORDS)


@pytest.mark.cluster
def test_an_export_skips_jobs_that_have_no_deltas(single, tmp_path):
    with closing(single.replicas()) as replicas:
        (replica,) = replicas.all
        replica.registry.register([replace(SPEC, name=c, commit=c) for c in ("delta", "fcall")])
        with pytest.raises(StateError, match=r"fcall .*started with --commit fcall"):
            export(replica, "fcall", tmp_path / "one")
        answer = export(replica, "", tmp_path / "all")
    assert (list(answer["jobs"]), list(answer["without_deltas"])) == (["delta"], ["fcall"])
