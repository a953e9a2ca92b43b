"""The summary of the replicas stays accurate even if the hosts are read at different times."""

from __future__ import annotations

import io
import sys
from types import SimpleNamespace

import pytest

from faultline.cluster.counts.words import with_job_state
from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.jobs.progress.job_state import STREAM_END
from faultline.cluster.observe import cluster_status, show_status, status_screen
from faultline.cluster.observe.snapshots import Snapshot
from faultline_common.reporting.printer import Printer
from provision.agent.probe import Probe
from provision.agent.snapshot import HostSnapshot, TakeSnapshot
from tests.cluster.jobs.test_job_state import answer, host_state, origin
from tests.cluster.observe.states import (
    HOSTS,
    INVENTORY,
    WITH_FIREWALL,
    WITHOUT_ROOT,
    active_fault,
    packed,
    process,
    snapshot,
    status_of,
)
from wc.protocol.host_state import Work


def explain(status):
    return status["explanation"]


def cut(snapshots, links):
    """Add the results of a probe in which only these links, such as "h1:h3", were blocked."""
    for source, one in zip(HOSTS, snapshots, strict=True):
        blocked = [host for host in HOSTS if f"{source}:{host}" in links]
        one.reaches = dict.fromkeys(HOSTS, "") | dict.fromkeys(blocked, reachability.NO_ANSWER)
    return snapshots


def shown(*snapshots):
    return " ".join(line.text for line in status_screen.summary(status_of(*snapshots)))


def test_replicas_are_shown_as_in_sync_only_if_their_digests_are_equal():
    assert "replicas in sync" in shown(snapshot(10), snapshot(10), snapshot(10))
    text = shown(*(snapshot(splits, earlier=9) for splits in (10, 11, 12)))
    assert "in sync" not in text
    assert "new ones were still arriving" in text


def test_replicas_differ_if_they_have_the_same_splits_but_different_digests():
    text = shown(snapshot(10), snapshot(10), snapshot(10, digest="disputed"))
    assert "replicas differ" in text
    assert "disagree about their counts" in text


@pytest.mark.parametrize(
    ("cuts", "text"),
    [
        ("h1:h3 h2:h3 h3:h1 h3:h2", "h3 is missing 6 splits because it cannot reach h1 and h2."),
        ("h1:h3", "h3 is missing 6 splits because the workers on h1 cannot reach it."),
        ("h3:h1", "h3 is missing 6 splits. Run `fab read-repair`"),
        ("", "The network is connected, but h3 is missing 6 splits."),
    ],
)
def test_only_links_that_lead_to_a_replica_are_blamed_for_its_missing_splits(cuts, text):
    status = status_of(*cut([snapshot(10), snapshot(10), snapshot(4)], cuts))
    assert explain(status).startswith(text)


def test_a_partition_is_not_blamed_for_splits_that_a_restart_may_have_lost():
    wiped = snapshot(0)
    wiped.state.redis = {"uptime": 5, "raft": None}
    wiped.state.job.manual_repair = True
    assert explain(status_of(*cut([snapshot(10), snapshot(10), wiped], "h1:h3"))) == (
        "h3 is missing 10 splits, and the workers on h1 cannot reach it. Run `fab heal`, and then"
        " `fab read-repair`."
    )


@pytest.mark.parametrize(
    ("own_probe", "is_blocked"), [(reachability.REDIS_DOWN, False), ("", True)]
)
def test_a_refusal_is_only_a_blocked_link_if_the_host_can_reach_its_redis(own_probe, is_blocked):
    snapshots = cut([snapshot(10), snapshot(10), snapshot(10)], "")
    snapshots[0].reaches["h3"] = reachability.REDIS_DOWN
    snapshots[2].reaches["h3"] = own_probe
    assert ("blocked" in shown(*snapshots)) == is_blocked


def test_the_replicas_are_not_called_converged_while_those_of_another_job_differ():
    snapshots = [snapshot(10), snapshot(10), snapshot(10)]
    for one, digest in zip(snapshots, "aab", strict=True):
        one.state.digests = {"books": "x", "same": "y", "tweets": digest}
    assert status_of(*snapshots)["other_differing_jobs"] == ["tweets"]
    assert "in sync" not in shown(*snapshots)
    assert "1 other job (tweets) are not identical" in explain(status_of(*snapshots))


def with_workers(*, ended, batches):
    """Return the status of a job in which h1's first worker was slowed down at 50 s."""
    slow = active_fault("worker-0")
    snapshots = [snapshot(100), snapshot(100), snapshot(100)]
    for one in snapshots:
        one.at = 55.0
        one.processes = [process("worker-0")]
        if ended:
            one.state = answer(stats={})
        one.state.work = {"worker-0": [Work("books", 54.0, 1.0, 1.0, 1, 100)]}

    snapshots[0].faults = [slow]
    snapshots[0].past_faults = [{"target": "worker-0", "began": 50.0, "ended": None}]
    snapshots[0].state.work = {"worker-0": batches}
    return status_of(*snapshots)


FAST_BATCH = Work("books", 49.0, 1.0, 1.0, 1, 100)
SLOW_BATCH = Work("books", 52.0, 2.0, 1.0, 1, 100)


@pytest.mark.parametrize("ended", [False, True])
def test_a_slowed_worker_is_named_as_a_straggler(ended):
    status = with_workers(ended=ended, batches=[FAST_BATCH, FAST_BATCH, SLOW_BATCH])
    assert status["stragglers"] == ["h1 worker-0 is a straggler, at 50% of the others' speed."]


def test_a_limit_is_not_shown_next_to_the_cpu_usage_from_before_it_began():
    status = with_workers(ended=True, batches=[FAST_BATCH])
    assert (status["workers"][0]["cpu"], status["stragglers"]) == (None, [])


def test_the_explanation_does_not_claim_that_there_is_no_job_if_no_replica_can_be_read():
    down = Snapshot(state=host_state(None, reachable=False))
    assert "not known whether there is a job" in explain(status_of(down, down, down))


def watched(monkeypatch, *, is_terminal):
    """Return what `fab status --watch` prints before it is interrupted."""

    def press_ctrl_c(_):
        raise KeyboardInterrupt

    out = io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True)
    out.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stdout", out)
    status = status_of(snapshot(10), snapshot(10), snapshot(4))
    monkeypatch.setattr(show_status, "gather", lambda *_, **__: status)
    monkeypatch.setattr(show_status.time, "sleep", press_ctrl_c)
    show_status.status(WITHOUT_ROOT, "", Printer(), every=1, everything=False)
    return out.buffer.getvalue().decode()


@pytest.mark.parametrize(
    ("is_terminal", "term"), [(True, "xterm"), (True, "dumb"), (False, "xterm")]
)
def test_fab_status_watch_shows_the_status_on_any_output(monkeypatch, is_terminal, term):
    monkeypatch.setenv("TERM", term)
    text = watched(monkeypatch, is_terminal=is_terminal)
    assert "10 of 100 splits applied" in text
    assert ("▇▄▁" in text) == is_terminal


def test_a_replica_that_has_lost_the_whole_job_is_missing_every_split():
    wiped = Snapshot(state=host_state(None))
    assert "h3 is missing 10 splits" in shown(snapshot(10), snapshot(10), wiped)


def test_the_explanation_names_a_replica_that_could_not_be_read():
    down = Snapshot(state=host_state(None, reachable=False, error="timed out"))
    text = explain(status_of(snapshot(10), down, snapshot(10)))
    assert text.startswith("h1 and h3 hold the same 10 splits. h2 could not be read")


def test_missing_retractions_are_not_called_missing_splits():
    snapshots = [snapshot(10, retracted=2), snapshot(10), snapshot(1)]
    status = cluster_status.compose(INVENTORY, dict(zip(HOSTS, snapshots, strict=True)))
    assert status["job"]["missing"] == {"h1": 0, "h2": 2, "h3": 11}
    assert explain(status).startswith(
        "h3 is missing 9 splits and 2 retractions, and h2 is missing 2 retractions."
    )


def test_replicas_that_differ_in_a_retracted_split_are_not_said_to_disagree_about_counts():
    snapshots = [snapshot(10, retracted=2) for _ in range(2)]
    snapshots.append(snapshot(10, retracted=2, digest="without the first split"))
    snapshots[2].state.job.dots["h1/unapplied"] = packed(1)
    assert explain(status_of(*snapshots)).startswith("h3 is missing 1 split.")


def fake_cluster(inventory, call, **more):
    def on_all(work, hosts=inventory.hosts):
        return {host.name: work(host) for host in hosts}

    return SimpleNamespace(inventory=inventory, on_all=on_all, call=call, **more)


def test_a_replica_is_not_shown_as_behind_just_because_it_was_read_first(monkeypatch):
    first = {"h1": snapshot(10), "h2": snapshot(20), "h3": snapshot(5)}
    second = {"h1": snapshot(30).state, "h2": snapshot(31).state, "h3": snapshot(5).state}
    monkeypatch.setattr(cluster_status, "BETWEEN_SECONDS", 0)
    monkeypatch.setattr(cluster_status, "take_snapshots", lambda *_: first)
    cluster = fake_cluster(INVENTORY, None, call_each=lambda *_: second)
    assert cluster_status.gather(cluster)["job"]["missing"] == {"h1": 0, "h2": 0, "h3": 15}


def test_programs_are_told_the_cpu_usage_of_processes_while_a_job_runs(monkeypatch):
    first = {host: snapshot(10, at=5.0, processes=[process("redis")]) for host in HOSTS}
    later = HostSnapshot(at=5.5, processes=[process("redis", cpu_seconds=1.1)])
    monkeypatch.setattr(cluster_status, "BETWEEN_SECONDS", 0)
    monkeypatch.setattr(cluster_status, "take_snapshots", lambda *_: first)
    status = cluster_status.gather(fake_cluster(INVENTORY, lambda *_: later), with_cpu_usage=True)
    assert status["hosts"]["h1"]["processes"][0]["cpu"] == 20.0


@pytest.mark.parametrize(
    ("blocks", "ports", "retried"),
    [
        (["198.18.0.1"], [], []),
        (["198.18.0.2"], [], ["h1", "h3"]),
        (["198.18.0.1"], [7000], ["h1", "h3"]),
        ([], [], ["h1", "h3"]),
    ],
    ids=["blocked one way", "another link", "another port", "only slow or lossy"],
)
def test_a_silent_link_gets_a_longer_try_unless_a_partition_blocks_it(blocks, ports, retried):
    silent_peers = {"h1": "198.18.0.3", "h3": "198.18.0.1"}
    probed_again = []

    def call(host, request):
        if isinstance(request, Probe):
            probed_again.append(host.name)
            return dict.fromkeys(request.targets, "")
        if not isinstance(request, TakeSnapshot):
            return snapshot(10).state

        probed = dict.fromkeys(request.probe.targets, "")
        if peer := silent_peers.get(host.name):
            probed[f"{peer}:{INVENTORY.redis.port}"] = "ETIMEDOUT"
        faults = [active_fault("cut", blocks=blocks, ports=ports)] if host.name == "h3" else []
        return HostSnapshot(probed=probed, faults=faults)

    status = cluster_status.gather(fake_cluster(WITH_FIREWALL, call))
    assert status["reachability"]["h1"]["h3"] == bool(retried)
    assert probed_again == retried


def test_the_summary_leaves_out_the_waits_that_it_explains_elsewhere():
    behind = snapshot(4)
    behind.state.job.troubles = {"replica h1": "timed out", "replica h2": "read-only"}
    behind.reaches = {"h1": reachability.NO_ANSWER, "h2": "", "h3": ""}
    status = status_of(snapshot(10), snapshot(10), behind)
    status["job"]["waits_for"].append(STREAM_END)

    def waits(seconds):
        status["job"]["stream"] = {"passed": 1.0, "seconds": seconds, "stopped": False}
        return " ".join(line.text for line in status_screen.summary(status))

    assert any("timed out" in step for step in status["job"]["waits_for"])
    assert "timed out" not in waits(150)
    assert "read-only" in waits(150)
    assert "end-stream" not in waits(150)
    assert "end-stream" in waits(0)  # nothing else says how an endless stream ends


def test_word_counts_are_marked_incomplete_if_the_replica_has_just_lost_splits():
    words = {"job": "books", "host": "h1", "complete": False, "applied": 5, "total": 9, "words": []}
    counts = with_job_state(words, job_state("books", {"h1": answer()}))
    assert (counts["complete"], counts["state"]) == (False, "converging")


def test_a_job_is_not_complete_while_its_failed_splits_are_being_retried():
    assert not job_state("books", {"h1": answer(h1=origin(4, 3, dead=1))}).complete
