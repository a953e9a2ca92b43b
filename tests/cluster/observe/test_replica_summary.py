"""The summary of the replicas stays accurate even if the hosts are read at different times."""

from __future__ import annotations

import base64
import io
import re
import sys
import time
import zlib
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from faultline.cluster.counts.words import with_job_state
from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.jobs.progress.job_state import STREAM_END
from faultline.cluster.observe import cluster_status, show_status, status_screen
from faultline.dashboard import metrics
from faultline.dashboard.collector import FIRST_SECONDS, Collector
from faultline_common.reporting.printer import Printer
from provision.inventory.inventory_file import load
from tests.cluster.jobs.test_job_state import answer, host_state, origin
from tests.support.netns import CHECKOUT
from wc.crdt import bitmap
from wc.protocol.host_state import FaultFacts

INVENTORY = load(CHECKOUT / "inventory.toml")
WITHOUT_ROOT = replace(INVENTORY, cluster=replace(INVENTORY.cluster, connection="loopback"))
WITH_FIREWALL = replace(INVENTORY, cluster=replace(INVENTORY.cluster, connection="netns"))
HOSTS = ("h1", "h2", "h3")


def packed(splits):
    return base64.b64encode(zlib.compress(bitmap.bits_up_to(splits))).decode()


def snapshot(splits, *, earlier=None, retracted=0, digest=None):
    """Return the snapshot of a host whose replica has the first ``splits`` of 100 splits."""
    digest = digest or f"{splits} less {retracted}"
    job = answer(published=False, ended=False, digest=digest, created=1.0, stats={})["job"]
    job["origins"] = {"h1": origin(100, splits, digest=digest, retracted=retracted)}
    job["dots"] = {"h1": packed(splits)} | (
        {"h1/retracted": packed(retracted)} if retracted else {}
    )
    if earlier is not None:
        job["earlier_dots"] = {"h1": packed(earlier)}
    empty = {key: [] for key in ("processes", "faults", "past_faults", "log", "damage")}
    empty |= {key: {} for key in ("not_ready", "reaches", "work", "row")}
    return empty | {"at": 0.0, "state": host_state(job)}


def status_of(*snapshots):
    return cluster_status.compose(INVENTORY, dict(zip(HOSTS, snapshots, strict=True)))


def explain(status):
    return status["explanation"]


def cut(snapshots, links):
    """Add the results of a probe in which only these links, such as "h1:h3", were blocked."""
    for source, one in zip(HOSTS, snapshots, strict=True):
        blocked = [host for host in HOSTS if f"{source}:{host}" in links]
        one["reaches"] = dict.fromkeys(HOSTS, "") | dict.fromkeys(blocked, reachability.NO_ANSWER)
    return snapshots


def shown(*snapshots):
    return " ".join(line.plain for line in status_screen.summary(status_of(*snapshots)))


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
    wiped["state"]["redis"] = {"uptime": 5}
    wiped["state"]["job"]["manual_repair"] = True
    assert explain(status_of(*cut([snapshot(10), snapshot(10), wiped], "h1:h3"))) == (
        "h3 is missing 10 splits, and the workers on h1 cannot reach it. Run `fab heal`, and then"
        " `fab read-repair`."
    )


@pytest.mark.parametrize(
    ("own_probe", "is_blocked"), [(reachability.REDIS_DOWN, False), ("", True)]
)
def test_a_refusal_is_only_a_blocked_link_if_the_host_can_reach_its_redis(own_probe, is_blocked):
    snapshots = cut([snapshot(10), snapshot(10), snapshot(10)], "")
    snapshots[0]["reaches"]["h3"] = reachability.REDIS_DOWN
    snapshots[2]["reaches"]["h3"] = own_probe
    assert ("blocked" in shown(*snapshots)) == is_blocked


def test_the_replicas_are_not_called_converged_while_those_of_another_job_differ():
    snapshots = [snapshot(10), snapshot(10), snapshot(10)]
    for one, digest in zip(snapshots, "aab", strict=True):
        one["state"]["digests"] = {"books": "x", "same": "y", "tweets": digest}
    assert status_of(*snapshots)["other_differing_jobs"] == ["tweets"]
    assert "in sync" not in shown(*snapshots)
    assert "1 other job (tweets) are not identical" in explain(status_of(*snapshots))


def with_workers(*, ended, batches):
    """Return the status of a job in which h1's first worker was slowed down at 50 s."""
    slow = dict.fromkeys(FaultFacts.__annotations__, "") | {"target": "worker-0", "text": "slow"}
    snapshots = [snapshot(100), snapshot(100), snapshot(100)]
    for one in snapshots:
        one["at"] = 55.0
        one["processes"] = [{"name": "worker-0", "memory": 1}]
        one["work"] = {"worker-0": [("books", 54.0, 1.0, 1.0, 1, 100)]}
        if ended:
            one["state"] = answer(stats={})

    snapshots[0]["faults"] = [slow]
    snapshots[0]["past_faults"] = [{"target": "worker-0", "began": 50.0, "ended": None}]
    snapshots[0]["work"] = {"worker-0": batches}
    return status_of(*snapshots)


FAST_BATCH = ("books", 49.0, 1.0, 1.0, 1, 100)
SLOW_BATCH = ("books", 52.0, 2.0, 1.0, 1, 100)


@pytest.mark.parametrize("ended", [False, True])
def test_a_slowed_worker_is_named_as_a_straggler(ended):
    status = with_workers(ended=ended, batches=[FAST_BATCH, FAST_BATCH, SLOW_BATCH])
    assert status["stragglers"] == ["h1 worker-0 is a straggler, at 50% of the others' speed."]


def test_a_limit_is_not_shown_next_to_the_cpu_usage_from_before_it_began():
    status = with_workers(ended=True, batches=[FAST_BATCH])
    assert (status["workers"][0]["cpu"], status["stragglers"]) == (None, [])


def test_the_explanation_does_not_claim_that_there_is_no_job_if_no_replica_can_be_read():
    down = snapshot(0) | {"state": host_state(None, reachable=False)}
    assert "not known whether there is a job" in explain(status_of(down, down, down))


def test_fab_status_watch_draws_the_splits_on_a_terminal(monkeypatch):
    def press_ctrl_c(_):
        raise KeyboardInterrupt

    terminal = io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True)
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stdout", terminal)
    status = status_of(snapshot(10), snapshot(10), snapshot(4))
    monkeypatch.setattr(show_status, "gather", lambda *_: status)
    monkeypatch.setattr(show_status.time, "sleep", press_ctrl_c)
    monkeypatch.setenv("TERM", "xterm")
    show_status.status(WITHOUT_ROOT, "", Printer(), every=1, everything=False)
    assert "▇▄▁" in terminal.buffer.getvalue().decode()


def test_a_replica_that_has_lost_the_whole_job_is_missing_every_split():
    wiped = snapshot(0) | {"state": host_state(None)}
    assert "h3 is missing 10 splits" in shown(snapshot(10), snapshot(10), wiped)


def test_the_explanation_names_a_replica_that_could_not_be_read():
    down = snapshot(0) | {"state": host_state(None, reachable=False, error="timed out")}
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
    snapshots[2]["state"]["job"]["dots"]["h1/unapplied"] = packed(1)
    assert explain(status_of(*snapshots)).startswith("h3 is missing 1 split.")


def test_a_replica_is_not_shown_as_behind_just_because_it_was_read_first(monkeypatch):
    first = {"h1": snapshot(10), "h2": snapshot(20), "h3": snapshot(5)}
    second = {"h1": snapshot(30), "h2": snapshot(31), "h3": snapshot(5)}
    monkeypatch.setattr(cluster_status, "take_snapshot", lambda host, *_: first[host.name])
    cluster = SimpleNamespace(
        inventory=INVENTORY,
        connector=lambda host: host,
        on_all=lambda work, hosts=INVENTORY.hosts: {host.name: work(host) for host in hosts},
        call_each=lambda hosts, _: {host.name: second[host.name]["state"] for host in hosts},
    )
    assert cluster_status.gather(cluster)["job"]["missing"] == {"h1": 0, "h2": 0, "h3": 15}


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
def test_a_silent_link_gets_a_longer_try_unless_a_partition_blocks_it(
    monkeypatch, blocks, ports, retried
):
    connected = dict.fromkeys(HOSTS, "")
    snapshots = {host: snapshot(10) | {"reaches": dict(connected)} for host in HOSTS}
    snapshots["h1"]["reaches"]["h3"] = reachability.NO_ANSWER
    snapshots["h3"]["reaches"]["h1"] = reachability.NO_ANSWER
    fault = dict.fromkeys(FaultFacts.__annotations__, "")
    snapshots["h3"]["faults"] = [fault | {"blocks": blocks, "ports": ports}]
    probed = []

    def probe(host, request):
        probed.append(host.name)
        return dict.fromkeys(request.targets, "")

    monkeypatch.setattr(cluster_status, "take_snapshot", lambda host, *_: snapshots[host.name])
    cluster = SimpleNamespace(
        inventory=WITH_FIREWALL,
        connector=lambda host: host,
        on_all=lambda work, hosts=INVENTORY.hosts: {host.name: work(host) for host in hosts},
        call=probe,
    )
    assert cluster_status.gather(cluster)["reachability"]["h1"]["h3"] == bool(retried)
    assert probed == retried


def test_the_summary_leaves_out_the_waits_that_it_explains_elsewhere():
    behind = snapshot(4)
    behind["state"]["job"]["troubles"] = {"replica h1": "timed out", "replica h2": "read-only"}
    behind["reaches"] = {"h1": reachability.NO_ANSWER, "h2": "", "h3": ""}
    status = status_of(snapshot(10), snapshot(10), behind)
    status["job"]["waits_for"].append(STREAM_END)

    def waits(seconds):
        status["job"]["stream"] = {"passed": 1.0, "seconds": seconds, "stopped": False}
        return " ".join(line.plain for line in status_screen.summary(status))

    assert any("timed out" in step for step in status["job"]["waits_for"])
    assert "timed out" not in waits(150)
    assert "read-only" in waits(150)
    assert "end-stream" not in waits(150)
    assert "end-stream" in waits(0)  # nothing else says how an endless stream ends


def test_the_dashboard_does_not_show_a_replica_as_behind_just_because_its_snapshot_is_late(
    monkeypatch,
):
    monkeypatch.setattr(Collector, "_follow", lambda *_: None)
    monkeypatch.setattr(time, "monotonic", lambda: clock)
    clock = 100.0
    collector = Collector(WITHOUT_ROOT)
    for host, splits in (("h1", 10), ("h2", 10), ("h3", 4)):
        collector.receive(host, snapshot(splits))
    clock += 1
    collector.receive("h1", snapshot(20))
    assert collector.snapshot()["job"]["missing"] == {"h1": 0, "h2": 0, "h3": 6}
    collector.close()


def test_the_dashboard_shows_a_log_line_every_time_that_a_program_prints_it(monkeypatch):
    monkeypatch.setattr(Collector, "_follow", lambda *_: None)
    with closing(Collector(WITHOUT_ROOT)) as collector:
        for _ in range(2):
            collector.receive("h1", snapshot(1) | {"log": ["node: retrying"]})
        assert collector.snapshot()["log"] == ["h1 node: retrying"] * 2


def test_the_dashboard_lists_only_the_elections_that_a_host_has_seen(monkeypatch):
    monkeypatch.setattr(Collector, "_follow", lambda *_: None)
    inventory = replace(WITHOUT_ROOT, redis=replace(INVENTORY.redis, replication="raft"))

    def report(host, leader, term):
        answer = snapshot(1)
        answer["state"]["redis"] = {"uptime": 9, "raft": {"leader": leader, "term": term}}
        collector.receive(host, answer)
        raft = collector.snapshot()["raft"]
        won = [(one["leader"], one["term"], one["unseen"]) for one in raft["elections"]]
        return raft["leader"], won

    with closing(Collector(inventory)) as collector:
        assert report("h1", "h1", 3) == ("h1", [])
        assert report("h2", "h3", 6) == ("h3", [("h3", 6, 2)])
        assert report("h1", "h1", 3) == ("h3", [("h3", 6, 2)])  # a late snapshot
        assert report("h2", "h1", 1) == ("h1", [("h3", 6, 2)])  # the cluster was recreated
        assert report("h1", "h2", 2) == ("h2", [("h3", 6, 2), ("h2", 2, 0)])


def test_word_counts_are_marked_incomplete_if_the_replica_has_just_lost_splits():
    words = {"job": "books", "host": "h1", "complete": False, "applied": 5, "total": 9, "words": []}
    counts = with_job_state(words, job_state("books", {"h1": answer()}))
    assert (counts["complete"], counts["state"]) == (False, "converging")


def test_a_job_is_not_complete_while_its_failed_splits_are_being_retried():
    assert not job_state("books", {"h1": answer(h1=origin(4, 3, dead=1))}).complete


def test_the_metrics_do_not_report_a_host_as_down_before_it_has_had_time_to_respond(monkeypatch):
    monkeypatch.setattr(Collector, "_follow", lambda *_: None)
    monkeypatch.setattr(time, "monotonic", lambda: clock)
    clock = 100.0

    def states():
        pattern = r"^(?:faultline_host_up|redis_up|faultline_replicas_converged).* (.*)$"
        return re.findall(pattern, metrics.text(collector.snapshot).decode(), re.MULTILINE)

    with closing(Collector(WITHOUT_ROOT)) as collector:
        assert states() == []
        collector.receive("h1", snapshot(1))
        assert states() == ["1.0", "1.0"]
        clock += FIRST_SECONDS
        assert states() == ["0.0"] * 7
