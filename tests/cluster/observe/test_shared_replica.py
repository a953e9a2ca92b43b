"""With Raft or Sentinel, the replica is read from a host that reaches the majority."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from faultline.cluster.counts import words
from faultline.cluster.jobs import list_and_delete
from faultline.cluster.observe.cluster_status import compose
from faultline.cluster.observe.snapshots import Snapshot
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.updates import redis_queries
from tests.cluster.jobs.test_job_state import host_state
from tests.cluster.observe.states import HOSTS, WITHOUT_ROOT, snapshot
from wc.protocol.host_state import ListedJob
from wc.requests.job_requests import JobsReply, ListJobs, ReadState

RAFT = replace(WITHOUT_ROOT, redis=replace(WITHOUT_ROOT.redis, replication="raft"))
SENTINEL = replace(WITHOUT_ROOT, redis=replace(WITHOUT_ROOT.redis, replication="wait"))
CUT_OFF = Snapshot(state=host_state(None, reachable=False, error="no leader"))


def seen_by(host, splits, sentinels=(), **job):
    """Return the snapshot of a host that reads ``splits`` of 100 splits from the replica."""
    answer = snapshot(splits)
    answer.state.host = host
    answer.state.job = msgspec.structs.replace(answer.state.job, **job)
    if sentinels:
        answer.state.servers = [{"host": name, "sentinel": name in sentinels} for name in HOSTS]
    return answer


def majority(splits, **details):
    return {host: seen_by(host, splits, **details) for host in ("h2", "h3")}


@pytest.mark.parametrize("first", [CUT_OFF, HostError("h1", "timed out")], ids=["cut off", "down"])
def test_the_replica_is_reachable_without_the_first_host(first):
    status = compose(RAFT, {"h1": first, **majority(10)})
    replica = status["replicas"]["h1"]
    assert (replica["reachable"], replica["applied"], replica["read_by"]) == (True, 10, "h2")
    assert "h1, which runs the driver" in status["job"]["waits_for"][-1]


def test_the_replica_is_unreachable_if_no_host_finds_a_leader():
    replica = compose(RAFT, dict.fromkeys(HOSTS, CUT_OFF))["replicas"]["h1"]
    assert (replica["reachable"], replica["error"]) == (False, "no leader")


def test_the_first_host_is_preferred_while_it_reaches_the_majority():
    status = compose(RAFT, {**majority(10), "h1": seen_by("h1", 9)})
    assert "read_by" not in status["replicas"]["h1"]


def test_the_stale_figures_of_a_deposed_primary_are_not_shown():
    deposed = seen_by("h1", 4, sentinels=["h1"])
    status = compose(SENTINEL, {"h1": deposed, **majority(10, sentinels=["h2", "h3"])})
    assert status["job"]["applied"] == 10


@pytest.mark.parametrize(("is_split_three_ways", "primary"), [(False, "h3"), (True, "h1")])
def test_the_primary_is_named_by_the_majority_if_there_is_one(
    monkeypatch, is_split_three_ways, primary
):
    def ask(_cluster, host, _action):
        if host.name == "h1":
            return {"primary": "h1", "minority": True}
        return {"primary": "h3", "minority": is_split_three_ways}

    monkeypatch.setattr(redis_queries, "ask", ask)
    assert redis_queries.primary(None, SENTINEL.hosts) == primary


def test_a_published_job_is_not_called_complete_without_its_driver():
    status = compose(RAFT, {"h1": CUT_OFF, **majority(100, published=True)})
    assert not status["job"]["complete"]
    assert "the driver on h1 to confirm" in status["job"]["waits_for"][0]


@pytest.fixture
def first_host_cut_off(monkeypatch):
    """Answer requests about a finished job as the hosts do while h1 cannot find the leader."""
    snapshots = {"h1": CUT_OFF, **majority(100, published=True)}

    def call(_cluster, host, request):
        state = snapshots[host.name].state
        if isinstance(request, ReadState):
            return state
        if not state.reachable:
            raise HostError(host.name, state.error)
        if isinstance(request, ListJobs):
            job = ListedJob(
                **msgspec.structs.asdict(state.job),
                memory=1,
                files=0,
                bytes=0,
                former={},
                confirmed=0,
            )
            return JobsReply(host.name, [job], deleted=[])
        return {"job": "books", "host": "h1", "complete": True, "words": [("the", 7)]}

    monkeypatch.setattr(JobHosts, "call", call)


def test_words_can_be_looked_up_without_the_first_host(first_host_cut_off):
    counts = words.count(RAFT, "", ["the"], RAFT.replicas, each=False).answer
    assert (counts["complete"], counts["words"]) == (False, [("the", 7)])


def test_jobs_are_listed_without_the_input_that_only_the_first_host_knows(first_host_cut_off):
    (job,) = list_and_delete.jobs(RAFT).answer["jobs"]
    assert (job["state"], job["without"]) == ("publishing", ["h1"])
