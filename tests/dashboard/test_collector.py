"""What the dashboard makes of the hosts' snapshots."""

import re
import time
from dataclasses import replace

import pytest

from faultline.cluster.faults.network import reachability
from faultline.cluster.observe.snapshots import Snapshot
from faultline.dashboard import metrics
from faultline.dashboard.collector import FIRST_SECONDS, SILENCE_SECONDS, Collector
from faultline.dashboard.page_summary import MAX_PROBLEMS
from tests.cluster.observe.states import HOSTS, WITHOUT_ROOT, active_fault, process, snapshot
from wc.protocol.host_state import HostState, SolutionFacts

RAFT = replace(WITHOUT_ROOT, redis=replace(WITHOUT_ROOT.redis, replication="raft"))


class Clock:
    now = 100.0


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(time, "monotonic", lambda: clock.now)
    return clock


def host(splits=10, *, worker="RUNNING", faults=(), **job):
    """Return the snapshot of a host that is counting a job."""
    result = snapshot(splits, processes=[process("worker-0", worker)], faults=list(faults))
    for name, value in job.items():
        setattr(result.state.job, name, value)
    return result


def without_job():
    return Snapshot(processes=[process("worker-0")], state=HostState(reachable=True))


def summary_of(*snapshots):
    collector = Collector(WITHOUT_ROOT)
    for name, one in zip(HOSTS, snapshots, strict=False):
        collector.receive(name, one)
    return collector.snapshot()["summary"]


def test_the_header_is_green_if_nothing_is_wrong():
    summary = summary_of(host(), host(), host())
    assert (summary["level"], summary["other_problems"]) == ("good", [])


def test_the_header_says_why_a_job_has_failed():
    dead = {f"h1/{number}": {"error": "not valid UTF-8"} for number in range(11, 61)}
    summary = summary_of(*(host(dead=dead) for _ in HOSTS))
    assert summary["level"] == "bad"
    assert summary["health"].endswith("failed: not valid UTF-8")
    assert summary["other_problems"][MAX_PROBLEMS:] == ["and 29 more (see `fab status --all`)"]


def test_the_header_is_red_if_every_worker_is_stopped():
    summary = summary_of(*(host(worker="STOPPED") for _ in HOSTS))
    assert summary["level"] == "bad"
    assert summary["health"].startswith("No worker is running")


def test_only_an_obvious_next_step_is_suggested():
    def behind(**fields):
        return [host(splits, **fields) for splits in (10, 10, 4)]

    still_cut = behind(manual_repair=True)
    still_cut[0].reaches = {"h1": "", "h2": "", "h3": reachability.NO_ANSWER}
    power_cut = Snapshot(faults=[active_fault("power")])
    partition = active_fault("network", traits=["cuts-off"])
    cases = {
        "no processes": ([host(), host(), Snapshot()], "provision"),
        "first response pending": ([host(), host()], None),
        "power cut": ([host(), host(), power_cut], None),
        "no job": ([without_job()] * 3, "start-job"),
        "job unknown": ([without_job()] * 2, None),
        "running": ([host()] * 3, "partition"),
        "no workers": ([host(worker="STOPPED")] * 3, None),
        "partitioned": (behind(faults=[partition]), "heal"),
        "healed": (behind(manual_repair=True), "read-repair"),
        "still cut": (still_cut, None),
        "automatic repair": (behind(manual_repair=False), None),
    }
    for name, (snapshots, command) in cases.items():
        assert summary_of(*snapshots)["next_step"] == command, name


def test_a_job_that_reuses_a_name_does_not_show_the_previous_jobs_word():
    collector = Collector(WITHOUT_ROOT)

    def shown(created, top):
        progress = {"added": 10, "acknowledged": 10, "has_work": True, "stalled": 0}
        solution = SolutionFacts(**progress, began=True, finished=False, top=top)
        collector.receive("h1", host(created=created, solution=solution, counts={"zebra": 7}))
        status = collector.snapshot()
        return status["word"], status["counts"]

    assert shown(1.0, [("zebra", 7)]) == ("zebra", {"h1": 7})
    assert shown(2.0, [("other", 9), ("zebra", 7)]) == ("other", {"h1": None})


def test_a_replica_is_not_shown_as_behind_just_because_its_snapshot_is_late(clock):
    collector = Collector(WITHOUT_ROOT)
    for name, splits in (("h1", 10), ("h2", 10), ("h3", 4)):
        collector.receive(name, host(splits))
    clock.now += 1
    collector.receive("h1", host(20))
    assert collector.snapshot()["job"]["missing"] == {"h1": 0, "h2": 0, "h3": 6}


def test_a_log_line_is_shown_every_time_that_a_program_prints_it():
    collector = Collector(WITHOUT_ROOT)
    for _ in range(2):
        collector.receive("h1", snapshot(1, log=["node: retrying"]))
    assert collector.snapshot()["log"] == ["h1 node: retrying"] * 2


def raft_node(leader, term):
    node = host()
    node.state.redis = {"uptime": 9, "raft": {"leader": leader, "term": term}}
    return node


def test_only_the_elections_that_a_host_has_seen_are_listed():
    collector = Collector(RAFT)

    def report(name, leader, term):
        collector.receive(name, raft_node(leader, term))
        raft = collector.snapshot()["raft"]
        won = [(one["leader"], one["term"], one["unseen"]) for one in raft["elections"]]
        return raft["leader"], won

    assert report("h1", "h1", 3) == ("h1", [])
    assert report("h2", "h3", 6) == ("h3", [("h3", 6, 2)])
    assert report("h1", "h1", 3) == ("h3", [("h3", 6, 2)])  # a late snapshot
    assert report("h2", "h1", 1) == ("h1", [("h3", 6, 2)])  # the cluster was recreated
    assert report("h1", "h2", 2) == ("h2", [("h3", 6, 2), ("h2", 2, 0)])


def test_the_header_is_red_while_the_hosts_look_for_a_raft_leader(clock):
    collector = Collector(RAFT)
    for name in HOSTS:
        collector.receive(name, raft_node("h1", 1))
    assert collector.snapshot()["summary"]["level"] == "good"

    clock.now += 7
    assert collector.snapshot()["summary"]["health"] == "no Raft leader is answering"


def test_a_shared_replica_is_shown_without_waiting_for_the_first_host_to_give_up(clock):
    collector = Collector(RAFT)
    collector.chosen_word = "the"
    collector.receive("h1", host(4, counts={"the": 40}))
    clock.now += SILENCE_SECONDS + 1
    collector.receive("h2", host(10, counts={"the": 100}))
    status = collector.snapshot()
    assert status["replicas"]["h1"]["applied"] == 10
    assert status["counts"] == {"h1": 100}


def test_the_metrics_do_not_report_a_host_as_down_before_it_has_had_time_to_respond(clock):
    collector = Collector(WITHOUT_ROOT)

    def states():
        pattern = r"^(?:faultline_host_up|redis_up|faultline_replicas_converged).* (.*)$"
        return re.findall(pattern, metrics.text(collector.snapshot).decode(), re.MULTILINE)

    assert states() == []
    collector.receive("h1", host())
    assert states() == ["1.0", "1.0"]
    clock.now += FIRST_SECONDS
    assert states() == ["0.0"] * 7
