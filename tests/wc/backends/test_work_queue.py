"""The work queue and its leases. Each test runs against both function libraries."""

from __future__ import annotations

import itertools
import os

import pytest

from tests.runner.machine import hdrh
from tests.wc.support.cluster import Cluster
from wc.backends.backend_types import Claim, Commit, DueSplit
from wc.backends.redis import work_queue
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica
from wc.backends.redis.work_queue import WorkQueue
from wc.counts import delta
from wc.jobs.manifests.splits import FileSplit, SharedFile, SharedSplit, Split

pytestmark = pytest.mark.cluster

AWKWARD_NAMES = [os.fsdecode(b"/in/\xff\xe9.txt"), '/in/", 0, 7]\n\x1b[31m.txt', "/in/é\u2028"]
#: Lease durations in milliseconds. LONG outlasts any test, and EXPIRED runs out immediately.
LONG, EXPIRED = 3_600_000, 0
#: The consumer names of two workers on h1 and one worker on h2.
ME, OTHER, ELSEWHERE = "h1/worker-0:1", "h1/worker-1:2", "h2/worker-0:3"
DELTA = delta.pack({"a": 1})
_jobs = itertools.count(1)


def splits(seqs: range) -> list[tuple[int, Split]]:
    return [(seq, FileSplit("/in/a.txt", seq, 7, 12, -1, "none")) for seq in seqs]


@pytest.fixture
def job() -> str:
    return f"job{next(_jobs)}"


@pytest.fixture
def queue(replica: Replica, job: str) -> WorkQueue:
    """h1's queue, which contains splits 1 to 5."""
    queue = replica.queue(job)
    assert queue.enqueue("h1", splits(range(1, 6))) == 5
    return queue


def seqs(claims: list[Claim]) -> list[int]:
    return [claim.seq for claim in claims]


def take_over(queue: WorkQueue, consumer: str, lease_ms: int, most: int = 9) -> list[Claim]:
    return queue.takeover(consumer, lease_ms, most, 3, ["h2", "h1"])


def test_the_queue_preserves_unusual_file_names(backend: Cluster, replica: Replica) -> None:
    wanted = [
        *(FileSplit(name, 5, 7, 12, -1, "none") for name in AWKWARD_NAMES),
        SharedSplit(tuple(SharedFile(name, 3, 1) for name in AWKWARD_NAMES)),
    ]
    queue = replica.queue("names")
    queue.enqueue("h1", list(enumerate(wanted, 1)))
    claims = queue.claim(ME, 10, ["h1"])
    assert [claim.split for claim in claims] == wanted
    started = backend.client("h1").hvals(JobKeys("names").started("h1"))
    assert [int(text.split()[1]) for text in started] == [7, 7, 7, 9]

    # With a limit of one delivery, the second expiry marks every split as failed.
    for _ in range(2):
        assert queue.takeover(ELSEWHERE, EXPIRED, 10, 1, ["h1"]) == []
    dead = replica.job("names").dead()
    assert len(dead) == len(wanted)
    assert all("/in/" in why["error"] for why in dead.values())


def test_unprintable_file_names_are_escaped_for_display() -> None:
    split = FileSplit(AWKWARD_NAMES[0] + "\x1b[31m", 0, 1, 1, 0, "none")
    assert split.describe() == r"/in/\xff\xe9.txt\x1b[31m bytes 0 to 1"


def test_each_split_is_claimed_by_one_worker(queue: WorkQueue) -> None:
    assert seqs(queue.claim(ME, 2, ["h2", "h1"])) == [1, 2]
    assert seqs(queue.claim(OTHER, 9, ["h2", "h1"])) == [3, 4, 5]
    assert queue.claim(ME, 9, ["h2", "h1"]) == []

    # Claimed splits stay in the backlog until they are committed.
    assert queue.backlog("h1") == 5
    assert queue.backlog("h2") == 0


def test_a_split_is_not_enqueued_twice(queue: WorkQueue) -> None:
    assert queue.enqueue("h1", splits(range(4, 8))) == 2
    assert seqs(queue.claim(ME, 9, ["h1"])) == [1, 2, 3, 4, 5, 6, 7]


def test_a_worker_can_renew_its_lease_until_another_worker_takes_it_over(
    queue: WorkQueue,
) -> None:
    claims = queue.claim(ME, 9, ["h1"])
    entries = [claim.entry for claim in claims]
    assert take_over(queue, OTHER, LONG) == []
    assert queue.renew(ME, "h1", entries[:2]) == [True, True]
    assert queue.renew(OTHER, "h1", entries[:1]) == [False]

    # Another worker takes over two expired leases.
    taken = take_over(queue, OTHER, EXPIRED, 2)
    assert [claim.deliveries for claim in taken] == [2, 2]
    lost = [claim.entry for claim in taken]
    assert queue.renew(ME, "h1", lost) == [False, False]
    assert queue.renew(OTHER, "h1", lost) == [True, True]

    # The takeover starts a new lease.
    assert take_over(queue, ELSEWHERE, LONG) == []


def test_a_commit_ends_the_lease_even_after_a_takeover(
    replica: Replica, job: str, queue: WorkQueue
) -> None:
    store = replica.job(job)
    claims = queue.claim(ME, 3, ["h1"])
    taken = take_over(queue, OTHER, EXPIRED)
    commits = [Commit(claim.seq, claim.entry, DELTA) for claim in claims]
    assert store.commit("h1", commits, settle=True) == [True] * 3
    assert queue.backlog("h1") == 2

    # The second worker has now lost the leases that it took over, and its commit is a duplicate.
    assert queue.renew(OTHER, "h1", [claim.entry for claim in taken]) == [False] * 3
    assert store.commit("h1", commits[:1], settle=True) == [False]
    assert store.status(["h1"]).stats["duplicates"] == 1

    # Latency is recorded once per split.
    assert len(store.latencies()) == 3
    assert all(0 <= seconds < 3600 for seconds in store.latencies())


def test_a_split_fails_after_too_many_takeovers(
    replica: Replica, job: str, queue: WorkQueue
) -> None:
    queue.claim(ME, 1, ["h1"])
    assert [claim.deliveries for claim in take_over(queue, ME, EXPIRED)] == [2]
    assert [claim.deliveries for claim in take_over(queue, ME, EXPIRED)] == [3]
    assert take_over(queue, ME, EXPIRED) == []
    assert not replica.job(job).dead(), "the worker gets one more lease"
    assert take_over(queue, ME, EXPIRED) == []
    assert "delivered 3 times" in replica.job(job).dead()["h1/1"]["error"]
    assert queue.backlog("h1") == 4


def test_a_split_is_marked_as_dead_only_if_its_failure_is_final(
    replica: Replica, job: str, queue: WorkQueue
) -> None:
    first, second = queue.claim(ME, 2, ["h1"])
    assert not queue.fail(first, {"error": "e"}, final=False, max_deliveries=3)
    assert queue.fail(second, {"error": "e"}, final=True, max_deliveries=3)
    assert list(replica.job(job).dead()) == ["h1/2"]
    assert queue.backlog("h1") == 4

    # A failure is ignored if the split has already been committed.
    replica.job(job).commit("h1", [Commit(first.seq, first.entry, DELTA)], settle=True)
    assert not queue.fail(first, {"error": "e"}, final=True, max_deliveries=3)
    assert list(replica.job(job).dead()) == ["h1/2"]


def test_a_split_is_offered_to_other_hosts_at_once_if_one_host_cannot_read_it(
    queue: WorkQueue,
) -> None:
    (claim,) = queue.claim(ME, 1, ["h1"])
    options = {"final": True, "max_deliveries": 3, "consumer": ME}
    assert not queue.fail(claim, {"error": "e"}, others=["h2"], **options)
    assert take_over(queue, OTHER, LONG) == []
    assert [(c.seq, c.deliveries) for c in take_over(queue, ELSEWHERE, LONG)] == [(1, 1)]

    # The failure becomes final after every host has tried to read the split.
    options["consumer"] = ELSEWHERE
    assert queue.fail(claim, {"error": "e"}, others=["h1"], **options)


def test_an_idle_worker_gets_a_copy_of_a_straggler(
    replica: Replica, job: str, queue: WorkQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_queue, "STRAGGLER_SECONDS", 0)
    monkeypatch.setattr(work_queue, "STRAGGLER_FACTOR", 0)
    claims = queue.claim(ME, 4, ["h1"])
    assert queue.speculate(OTHER, 9, ["h1"]) == []  # there are no timings to compare with yet
    done = [Commit(claim.seq, claim.entry, DELTA) for claim in claims[:3]]
    replica.job(job).commit("h1", done, settle=True)
    copies = queue.speculate(OTHER, 9, ["h2", "h1"])
    assert [(c.seq, c.entry, c.deliveries) for c in copies] == [(4, claims[3].entry, 0)]
    assert copies[0].split == claims[3].split

    # The original worker keeps its lease, and no further copies are handed out.
    assert queue.renew(ME, "h1", [claims[3].entry]) == [True]
    assert queue.speculate(OTHER, 9, ["h1"]) == []
    assert queue.speculate(ME, 9, ["h1"]) == []


def test_requeuing_restores_only_the_splits_that_were_lost(
    replica: Replica, job: str, queue: WorkQueue
) -> None:
    leased, *gone = queue.claim(ME, 4, ["h1"])
    assert queue.requeue("h1", splits(range(1, 6))) == 0

    # Splits 2, 3 and 4 disappear from the queue, but split 2 has been counted.
    queue.drop("h1", gone)
    replica.job(job).commit("h1", [Commit(2, "", DELTA)], settle=False)
    assert queue.requeue("h1", splits(range(1, 6))) == 2
    assert take_over(queue, OTHER, LONG) == []
    assert sorted(seqs(queue.claim(OTHER, 9, ["h1"]))) == [3, 4, 5]
    assert queue.renew(ME, "h1", [leased.entry]) == [True]


def test_stream_latencies_are_recorded_once_per_input(replica: Replica, job: str) -> None:
    queue, store = replica.queue(job), replica.job(job)

    # Split 1 has five inputs and is 1.25 s late. Split 2 has one input and is 60 s late.
    late = [
        DueSplit(1, splits(range(1, 2))[0][1], 1.25, 5),
        DueSplit(2, splits(range(2, 3))[0][1], 60.0, 1),
    ]
    assert queue.inject("h1", late) == 2
    assert queue.inject("h1", late) == 2  # simulates a retry after a timeout
    assert 0 <= queue.oldest("h1") < 60
    claims = queue.claim(ME, 9, ["h1"])
    done = [Commit(claim.seq, claim.entry, DELTA) for claim in claims]
    assert store.commit("h1", done, settle=True) == [True, True]
    found = queue.take_latencies()
    assert {stage: sum(counts.values()) for stage, counts in found.items()} == dict.fromkeys(
        ("total", "injection", "queueing", "processing"), 6
    )
    reference = hdrh().HdrHistogram(1, 3_600_000_000, 2)
    for microseconds in [value for counts in found.values() for value in counts]:
        assert reference.get_lowest_equivalent_value(microseconds) == microseconds
    least = [reference.get_lowest_equivalent_value(seconds) for seconds in (1_250_000, 60_000_000)]
    assert sorted(found["injection"].items()) == [(least[0], 5), (least[1], 1)]
    assert all(value >= least[0] for value in found["total"])
    assert queue.take_latencies() == {}
    assert queue.oldest("h1") == 0

    # No latencies are recorded for duplicate commits.
    assert store.commit("h1", done, settle=True) == [False, False]
    assert queue.take_latencies() == {}
