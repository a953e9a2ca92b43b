"""The queue, by streams and by sorted sets: leases, and how they are renewed, lost and ended."""

from __future__ import annotations

import itertools
import os

import pytest

from tests.machine import hdrh
from tests.wc.support.cluster import Cluster
from wc.backends.api import Claim, Commit, DueSplit
from wc.backends.redis import work_queue
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica
from wc.backends.redis.work_queue import WorkQueue
from wc.counts import delta
from wc.jobs.manifests.splits import FileSplit, SharedFile, SharedSplit, Split

pytestmark = pytest.mark.cluster

NAMES = [os.fsdecode(b"/in/\xff\xe9.txt"), '/in/", 0, 7]\n\x1b[31m.txt', "/in/é\u2028"]
#: A lease that has not expired in any test, and one that expires at once, ms.
LONG, NONE = 3_600_000, 0
ME, OTHER, ELSEWHERE = "h1/worker-0:1", "h1/worker-1:2", "h2/worker-0:3"
DELTA = delta.pack({"a": 1})
_jobs = itertools.count(1)


def splits(seqs: range) -> list[tuple[int, Split]]:
    return [(seq, FileSplit("/in/a.txt", seq, 7, 12, -1, "none")) for seq in seqs]


@pytest.fixture
def job() -> str:
    return f"job{next(_jobs)}"


@pytest.fixture
def queue(one: Replica, job: str) -> WorkQueue:
    """A queue of h1 with splits 1 to 5."""
    queue = one.queue(job)
    assert queue.enqueue("h1", splits(range(1, 6))) == 5
    return queue


def seqs(claims: list[Claim]) -> list[int]:
    return [claim.seq for claim in claims]


def take(queue: WorkQueue, consumer: str, lease_ms: int, most: int = 9) -> list[Claim]:
    return queue.takeover(consumer, lease_ms, most, 3, ["h2", "h1"])


def test_names_that_are_no_text(backend: Cluster, one: Replica) -> None:
    # Given splits whose files' names are not UTF-8, or look like JSON
    wanted = [
        *(FileSplit(name, 5, 7, 12, -1, "none") for name in NAMES),
        SharedSplit(tuple(SharedFile(name, 3, 1) for name in NAMES)),
    ]
    queue = one.queue("names")
    queue.enqueue("h1", list(enumerate(wanted, 1)))
    # If they are claimed, taken over and given up
    claims = queue.claim(ME, 10, ["h1"])
    assert [claim.split for claim in claims] == wanted
    started = backend.client("h1").hvals(JobKeys("names").started("h1"))
    assert [int(text.split()[1]) for text in started] == [7, 7, 7, 9]
    assert queue.takeover(ELSEWHERE, NONE, 10, 1, ["h1"]) == []
    # Expect each to be named
    dead = one.job("names").dead()
    assert len(dead) == len(wanted)
    assert all("/in/" in why["error"] for why in dead.values())


def test_names_as_people_see_them() -> None:
    split = FileSplit(NAMES[0] + "\x1b[31m", 0, 1, 1, 0, "none")
    assert split.describe() == r"/in/\xff\xe9.txt\x1b[31m bytes 0 to 1"


def test_each_split_goes_to_one_consumer(queue: WorkQueue) -> None:
    # If two consumers claim; expect each split once, in order, from the first origin that has any
    assert seqs(queue.claim(ME, 2, ["h2", "h1"])) == [1, 2]
    assert seqs(queue.claim(OTHER, 9, ["h2", "h1"])) == [3, 4, 5]
    assert queue.claim(ME, 9, ["h2", "h1"]) == []
    # and all to be there until they are settled
    assert queue.backlog("h1") == 5
    assert queue.backlog("h2") == 0


def test_what_was_enqueued_is_not_enqueued_again(queue: WorkQueue) -> None:
    assert queue.enqueue("h1", splits(range(4, 8))) == 2
    assert seqs(queue.claim(ME, 9, ["h1"])) == [1, 2, 3, 4, 5, 6, 7]


def test_a_lease_lasts_as_long_as_it_is_renewed(queue: WorkQueue) -> None:
    claims = queue.claim(ME, 9, ["h1"])
    entries = [claim.entry for claim in claims]
    # Given leases that have not expired; expect nobody to get them
    assert take(queue, OTHER, LONG) == []
    assert queue.renew(ME, "h1", entries[:2]) == [True, True]
    assert queue.renew(OTHER, "h1", entries[:1]) == [False]
    # If they expire; expect another to get them, as one delivery more
    taken = take(queue, OTHER, NONE, 2)
    assert [claim.deliveries for claim in taken] == [2, 2]
    lost = [claim.entry for claim in taken]
    assert queue.renew(ME, "h1", lost) == [False, False]
    assert queue.renew(OTHER, "h1", lost) == [True, True]
    # and the other's lease to be a new one
    assert take(queue, ELSEWHERE, LONG) == []


def test_a_commit_ends_the_lease_whoever_has_it(one: Replica, job: str, queue: WorkQueue) -> None:
    store = one.job(job)
    claims = queue.claim(ME, 3, ["h1"])
    taken = take(queue, OTHER, NONE)
    commits = [Commit(claim.seq, claim.entry, DELTA) for claim in claims]
    # If the first one commits what another has taken over
    assert store.commit("h1", commits, settle=True) == [True] * 3
    # Expect the queue to be without it, and the other to learn that it was a duplicate
    assert queue.backlog("h1") == 2
    assert queue.renew(OTHER, "h1", [claim.entry for claim in taken]) == [False] * 3
    assert store.commit("h1", commits[:1], settle=True) == [False]
    assert store.status(["h1"]).stats["duplicates"] == 1
    # and what it took since it was enqueued
    assert len(store.latencies()) == 3
    assert all(0 <= seconds < 3600 for seconds in store.latencies())


def test_what_kills_its_workers_is_given_up(one: Replica, job: str, queue: WorkQueue) -> None:
    queue.claim(ME, 1, ["h1"])
    assert [claim.deliveries for claim in take(queue, ME, NONE)] == [2]
    assert [claim.deliveries for claim in take(queue, ME, NONE)] == [3]
    assert take(queue, ME, NONE) == []
    assert list(one.job(job).dead()) == ["h1/1"]
    assert queue.backlog("h1") == 4


def test_a_failure_is_tried_again_until_it_is_final(
    one: Replica, job: str, queue: WorkQueue
) -> None:
    first, second = queue.claim(ME, 2, ["h1"])
    assert not queue.fail(first, {"error": "e"}, final=False, max_deliveries=3)
    assert queue.fail(second, {"error": "e"}, final=True, max_deliveries=3)
    assert list(one.job(job).dead()) == ["h1/2"]
    assert queue.backlog("h1") == 4
    # A late failure of what is settled is none
    one.job(job).commit("h1", [Commit(first.seq, first.entry, DELTA)], settle=True)
    assert not queue.fail(first, {"error": "e"}, final=True, max_deliveries=3)
    assert list(one.job(job).dead()) == ["h1/2"]


def test_a_file_that_one_host_lacks_is_free_for_others_at_once(queue: WorkQueue) -> None:
    (claim,) = queue.claim(ME, 1, ["h1"])
    options = {"final": True, "max_deliveries": 3, "consumer": ME}
    assert not queue.fail(claim, {"error": "e"}, others=["h2"], **options)  # type: ignore[arg-type]
    # Expect the host itself not to get it, another at once, as its first delivery
    assert take(queue, OTHER, 60_000) == []
    assert [(c.seq, c.deliveries) for c in take(queue, ELSEWHERE, 60_000)] == [(1, 1)]
    # and once it fails there too, it is final
    options["consumer"] = ELSEWHERE
    assert queue.fail(claim, {"error": "e"}, others=["h1"], **options)  # type: ignore[arg-type]


def test_an_idle_worker_gets_a_copy_of_a_straggler(
    one: Replica, job: str, queue: WorkQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_queue, "STRAGGLER_SECONDS", 0)
    monkeypatch.setattr(work_queue, "STRAGGLER_FACTOR", 0)
    claims = queue.claim(ME, 4, ["h1"])
    assert queue.speculate(OTHER, 9, ["h1"]) == []  # no pace is known yet
    done = [Commit(claim.seq, claim.entry, DELTA) for claim in claims[:3]]
    one.job(job).commit("h1", done, settle=True)
    copies = queue.speculate(OTHER, 9, ["h2", "h1"])
    assert [(c.seq, c.entry, c.deliveries) for c in copies] == [(4, claims[3].entry, 0)]
    assert copies[0].split == claims[3].split
    # Its lease stays, there is one copy, and none for who has it
    assert queue.renew(ME, "h1", [claims[3].entry]) == [True]
    assert queue.speculate(OTHER, 9, ["h1"]) == []
    assert queue.speculate(ME, 9, ["h1"]) == []


def test_only_what_was_lost_is_put_back(one: Replica, job: str, queue: WorkQueue) -> None:
    # Given a leased split, a free one, and three that have left the queue, one of them applied
    leased, *gone = queue.claim(ME, 4, ["h1"])
    assert queue.requeue("h1", splits(range(1, 6))) == 0
    queue.drop("h1", gone)
    one.job(job).commit("h1", [Commit(2, "", DELTA)], settle=False)
    # If all are put back; expect the two lost ones to be added, and the lease to stay
    assert queue.requeue("h1", splits(range(1, 6))) == 2
    assert take(queue, OTHER, LONG) == []
    assert sorted(seqs(queue.claim(OTHER, 9, ["h1"]))) == [3, 4, 5]
    assert queue.renew(ME, "h1", [leased.entry]) == [True]


def test_latencies_of_a_stream(one: Replica, job: str) -> None:
    """Given splits that are injected after they were due, one of them with five inputs. If they are
    committed, expect how long each took, as an HdrHistogram would keep it, and that only once."""
    queue, store = one.queue(job), one.job(job)
    late = [
        DueSplit(1, splits(range(1, 2))[0][1], 1.25, 5),
        DueSplit(2, splits(range(2, 3))[0][1], 60.0, 1),
    ]
    assert queue.inject("h1", late) == 2
    assert queue.inject("h1", late) == 2  # again, as after a time-out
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
    # ... and nothing of a duplicate
    assert store.commit("h1", done, settle=True) == [False, False]
    assert queue.take_latencies() == {}
