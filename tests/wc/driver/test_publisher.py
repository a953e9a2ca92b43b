"""One driver, the leader, adds up a job's counts and shares the totals with the other drivers."""

from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from faultline_common import host_speed
from tests.wc.support.cluster import eventually
from tests.wc.support.sample_job import submit_job
from wc.backends.backend_types import Extent
from wc.backends.redis import keys, sum_offer
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.counts.tally import new_tally
from wc.driver import publisher
from wc.driver.job_context import JobContext
from wc.driver.publisher import FEW_WORDS, SUM_TIMEOUT, SumLeadership
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec

pytestmark = pytest.mark.cluster

HOSTS = ("h1", "h2", "h3")
#: A made-up digest, which identifies the set of splits that a sum covers.
DIGEST = "h1:a,h2:b,h3:c"
WORDS = {f"word-{n}": n for n in range(1, 500)}
#: The job's name, which determines the leader. With this name, h1 leads and h2 is next in line.
JOB = "count"


def tally(words):
    result = new_tally()
    result.add(delta.pack(words))
    return result


def leadership(replicas, job=JOB):
    """Return the SumLeadership of the host that ``replicas`` belongs to."""
    spec = JobSpec(job, "", "whitespace", "strict", 1, 1, HOSTS, True, 0.0)
    config = SimpleNamespace(host=replicas.all[0].name)
    return SumLeadership(JobContext(spec, JobFolder(Path(job)), replicas, config))


@pytest.fixture
def replica_sets(servers, monkeypatch):
    """Each host's connections to three empty replicas."""
    monkeypatch.setattr(sum_offer, "PIECE_BYTES", 1000)  # divides the sum into several chunks
    with ExitStack() as stack:
        for host in HOSTS:
            servers.client(host).flushall()
        yield [stack.enter_context(closing(servers.replicas(host))) for host in HOSTS]


@pytest.fixture
def leader(replica_sets):
    return leadership(replica_sets[0])


@pytest.fixture
def follower(replica_sets):
    return leadership(replica_sets[1])


def test_each_job_has_one_leader_and_every_host_leads_some_jobs(replica_sets):
    leaders = set()
    for number in range(30):
        (leader,) = (r for r in replica_sets if leadership(r, f"job-{number}").is_leader())
        leaders.add(leader.all[0].name)
    assert leaders == set(HOSTS)


def test_the_next_host_leads_if_the_leader_is_unreachable(cluster):
    cluster.node("h1").kill_redis()
    for host in ("h2", "h3"):
        with closing(cluster.replicas(host)) as replicas:
            replicas.ping()
            assert leadership(replicas).is_leader() == (host == "h2")


def test_a_follower_accepts_the_leaders_sum_only_if_the_digests_match(leader, follower):
    leader.offer(DIGEST, tally(WORDS))
    taken = follower.take(DIGEST)
    assert taken.tally.pack() == tally(WORDS).pack()
    assert taken.distinct == len(WORDS)
    assert follower.take("another digest") is None


def test_the_leaders_shared_sum_expires(servers, leader):
    leader.offer(DIGEST, tally(WORDS))
    assert 0 < servers.client("h1").ttl(JobKeys(JOB).sum) <= sum_offer.KEPT_SECONDS


def test_a_new_shared_sum_replaces_the_old_one_even_if_the_old_one_is_larger(leader, follower):
    leader.offer(DIGEST, tally(WORDS))
    leader.offer("next", tally({"one": 1}))
    assert dict(follower.take("next").tally.items()) == {"one": 1}
    assert follower.take(DIGEST) is None


def test_a_shared_sum_reports_the_full_vocabulary_size_even_if_it_has_only_the_top_words(
    leader, follower
):
    leader.offer(DIGEST, tally(WORDS), limit=10)
    taken = follower.take(DIGEST)
    assert (taken.tally.top(0), taken.distinct) == (tally(WORDS).top(10), len(WORDS))


def test_a_follower_ignores_a_sum_in_an_older_format(servers, leader, follower):
    leader.offer(DIGEST, tally(WORDS))
    servers.client("h1").hdel(JobKeys(JOB).sum, "distinct")
    assert follower.take(DIGEST) is None


@pytest.mark.parametrize("damage", ["missing", "truncated", "reversed"])
def test_a_sum_with_a_damaged_chunk_is_ignored(servers, leader, follower, damage):
    leader.offer(DIGEST, tally(WORDS))
    client, key = servers.client("h1"), JobKeys(JOB).sum
    chunk = client.hget(key, "2")
    if damage == "missing":
        assert client.hdel(key, "2")
    else:
        client.hset(key, "2", chunk[:-1] if damage == "truncated" else chunk[::-1])
    assert follower.take(DIGEST) is None


def test_a_follower_does_not_share_its_sum(servers, follower):
    follower.offer(DIGEST, tally({"one": 1}))
    assert not any(servers.client(host).exists(JobKeys(JOB).sum) for host in HOSTS)


def test_a_driver_follows_the_leader_only_for_a_large_job(servers, leader, follower, monkeypatch):
    store, packed = ResultStore(servers.client("h2"), JOB), delta.pack(WORDS)
    store.apply("h1", [(1, packed)])
    assert not follower.is_follower()

    monkeypatch.setattr(publisher, "LEADER_BYTES", len(packed))
    assert follower.is_follower()
    assert not leader.is_follower()

    # The job's size includes counts that have been compacted.
    store.rebase("h1", packed, 1, b"", store.status(HOSTS).origins["h1"].digest)
    store.trim("h1", [1])
    assert follower.is_follower()


def test_a_follower_waits_only_while_the_leader_is_working(servers, leader, follower, monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(publisher, "time", clock)
    monkeypatch.setattr(publisher, "BEAT_SECONDS", 0.01)
    timeout = host_speed.timeout(SUM_TIMEOUT) + 1
    assert follower.is_late(DIGEST), "the leader does not have the job open"

    client = servers.client("h1")
    client.hset(keys.REGISTRY, JOB, "{}")
    client.sadd(keys.OPEN, JOB)
    assert not follower.is_late(DIGEST)
    clock.now += timeout
    assert follower.is_late(DIGEST)

    # The follower's timeout restarts when the leader sends a heartbeat or the digest changes.
    with leader.summing():
        eventually(sum_offer.SumOffer(client, JOB).beats, "the leader sends a heartbeat")
    clock.now += timeout
    assert not follower.is_late(DIGEST)
    clock.now += timeout
    assert not follower.is_late("next")


def used_leaders_sum(cluster):
    return [node.name for node in cluster.nodes if "computed by another driver" in node.log()]


@pytest.mark.parametrize("publish", [5, FEW_WORDS + 1], ids=["top words", "whole sum"])
def test_only_the_leader_adds_up_the_counts_of_a_large_job(stepped, monkeypatch, publish):
    monkeypatch.setattr(publisher, "LEADER_BYTES", 1)
    job = submit_job(stepped, JOB, publish=publish)
    job.start()
    job.wait()

    assert used_leaders_sum(stepped) == ["h2", "h3"]
    counts = job.expected_counts()
    top = dict(sorted(counts.items(), key=lambda row: (row[1], row[0]), reverse=True)[:publish])
    assert stepped.counts(JOB) == [top] * 3
    extents = [job.store(host).extent() for host in HOSTS]
    assert extents == [Extent(len(top), len(counts), publish)] * 3

    stepped.clock.advance(sum_offer.LAST_SECONDS + 0.1)
    assert not any(stepped.client(host).exists(job.keys.sum) for host in HOSTS)


def test_followers_add_up_the_counts_themselves_if_the_leader_hangs(stepped, monkeypatch):
    monkeypatch.setattr(publisher, "LEADER_BYTES", 1)
    job = submit_job(stepped, JOB)
    leader, *_ = job.enqueue()
    leader.pause()
    worker = stepped.worker("h2")
    worker.drain()
    worker.kill()
    stepped.run(1)
    assert job.outcome("h2") is job.outcome("h3") is None

    stepped.clock.advance(SUM_TIMEOUT)
    job.wait_and_verify("h2", "h3")
    assert used_leaders_sum(stepped) == []

    leader.resume()
    job.wait_and_verify()
