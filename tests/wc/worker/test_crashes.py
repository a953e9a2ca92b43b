"""Workers that die at every named instant, or only seem dead: counts stay exact."""

from __future__ import annotations

import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from tests.wc.support.cluster import (
    SECONDS,
    Cluster,
    Node,
    Process,
    eventually,
    stop_with_a_split,
)
from tests.wc.support.texts import write_files
from wc.worker.crash_points import INCREMENTS, NAMES

pytestmark = pytest.mark.cluster

#: Those of a job whose commits are atomic.
POINTS = [name for name in NAMES if name not in ("before-exit", *INCREMENTS)]


def arm(node: Node, at: str, worker: int = 0, **order: object) -> Path:
    file = node.folder / "crash" / f"worker-{worker}.json"
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({"at": at, **order}))
    return file


def test_dying_at_each_crash_point(cluster: Cluster, tmp_path: Path) -> None:
    # Given a job, and workers that are told to die, each at another point
    expected = write_files(tmp_path / "in", 6, 60)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("crash", f"{tmp_path}/in/*.txt", split_bytes=1000, speculate=False)
    for points in (POINTS[:3], POINTS[3:]):
        workers = []
        for node, point in zip(cluster.nodes, points, strict=True):
            order = arm(node, point)
            workers.append(cluster.spawn(node, "worker"))
        # Expect each to die there, and to say so
        for node, point, worker in zip(cluster.nodes, points, workers, strict=True):
            assert worker.wait(SECONDS) == -signal.SIGKILL, point
            assert f"crash point {point}\n" in node.log()
        assert not order.exists()
    # If others come, expect them to take over what those had in their hands, and exact counts
    workers = [cluster.spawn(node, "worker") for node in cluster.nodes]
    outcomes = cluster.wait("crash")
    assert sum(outcome["stats"]["takeovers"] for outcome in outcomes) >= 1
    assert cluster.counts("crash") == [expected] * 3
    # If a running worker gets a bad order; expect that to be told, and to harm nothing
    (node, *_), (worker, *_) = cluster.nodes, workers
    arm(node, "nowhere")
    worker.send_signal(signal.SIGUSR1)
    eventually(lambda: "Unknown crash point 'nowhere'" in node.log(), "the worker complains")
    # If it is told to die when it is asked to stop; expect a sudden death, and the same counts
    arm(node, "before-exit")
    worker.send_signal(signal.SIGUSR1)
    eventually(lambda: "crash point before-exit is armed" in node.log(), "the worker is armed")
    worker.terminate()
    assert worker.wait(SECONDS) == -signal.SIGKILL
    assert cluster.counts("crash") == [expected] * 3


def hold_a_split(cluster: Cluster, job: str) -> Process:
    """A worker of h1 that counts slowly, stopped with a split in its hands; others are quick."""
    cluster.count_slowly()
    worker = cluster.spawn(cluster.nodes[0], "worker")
    cluster.environment.clear()
    stop_with_a_split(cluster, job, worker)
    return worker


def test_a_stopped_worker_that_wakes_changes_nothing(cluster: Cluster, tmp_path: Path) -> None:
    # Given a worker that is stopped while it holds a split
    expected = write_files(tmp_path / "in", 3, 20_000)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("wakes", f"{tmp_path}/in/*.txt", split_bytes=300_000, speculate=False)
    sleeper = hold_a_split(cluster, "wakes")
    # If another worker does the job meanwhile
    cluster.spawn(cluster.nodes[1], "worker")
    outcomes = cluster.wait("wakes")
    assert sum(outcome["stats"]["takeovers"] for outcome in outcomes) >= 1
    # Expect that its waking up changes nothing
    before = cluster.counts("wakes")
    sleeper.send_signal(signal.SIGCONT)
    eventually(
        lambda: (
            "abandoned" in cluster.nodes[0].log()
            or cluster.ask(cluster.nodes[0], "state")["job"]["stats"]["duplicates"] >= 1
        ),
        "the worker finds that it is late",
    )
    assert before == cluster.counts("wakes") == [expected] * 3
    # and what it says it has wasted to be work, not the time it slept: nothing, if it was stopped
    # before its first word
    wasted = cluster.ask(cluster.nodes[0], "state")["job"]["stats"]["wasted_ms"]
    used = psutil.Process(sleeper.pid).cpu_times()
    assert wasted <= 1000 * (used.user + used.system)


@contextmanager
def crawling(worker: Process, share: float) -> Iterator[None]:
    """Let a process run for this share of the time only, in slices of 0.2 s."""
    stop = threading.Event()

    def crawl() -> None:
        while not stop.is_set():
            worker.send_signal(signal.SIGSTOP)
            stop.wait(0.2 * (1 - share))
            worker.send_signal(signal.SIGCONT)
            stop.wait(0.2 * share)

    thread = threading.Thread(target=crawl)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        worker.send_signal(signal.SIGCONT)


def test_a_straggler_is_outrun(make_cluster: Callable[..., Cluster], tmp_path: Path) -> None:
    # Given a lease longer than the job, and a worker that stands still with a split
    cluster = make_cluster(lease_seconds=600.0)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    expected = write_files(tmp_path / "in", 6, 10_000)
    cluster.submit("crawl", f"{tmp_path}/in/*.txt", split_bytes=100_000)
    hold_a_split(cluster, "crawl")
    # If others come
    for node in cluster.nodes[1:]:
        cluster.spawn(node, "worker")
    outcomes = cluster.wait("crawl")
    # Expect them to have run a speculative copy of its split, and its lease to have held
    stats = [outcome["stats"] for outcome in outcomes]
    assert sum(stat["speculations"] for stat in stats) >= 1
    assert sum(stat["takeovers"] for stat in stats) == 0
    assert cluster.counts("crawl") == [expected] * 3


def test_a_live_long_split_is_never_taken_over(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    # Given a worker with a split that takes much longer than the lease, and other idle workers
    lease = 2.0  # of which a heartbeat gets through in time on a busy machine, too
    cluster = make_cluster(lease_seconds=lease)
    expected = write_files(tmp_path / "in", 1, 200_000)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("long", f"{tmp_path}/in/*.txt", split_bytes=1 << 30, speculate=False)
    worker = hold_a_split(cluster, "long")
    begun = time.monotonic()
    with crawling(worker, 0.1):
        for node in cluster.nodes[1:]:
            cluster.spawn(node, "worker")
        eventually(lambda: time.monotonic() > begun + 1.5 * lease, "a lease would have ended")
        assert not any(cluster.outcome(node, "long") for node in cluster.nodes)
    outcomes = cluster.wait("long")
    # Expect its heartbeat to have kept the lease
    assert sum(outcome["stats"]["takeovers"] for outcome in outcomes) == 0
    assert cluster.counts("long") == [expected] * 3


def test_given_up_splits_are_tried_again_when_told(cluster: Cluster, tmp_path: Path) -> None:
    # Given a job that ended incomplete because a file was away
    expected = write_files(tmp_path / "in", 4, 50)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("retry", f"{tmp_path}/in/*.txt")
    victim, hidden = tmp_path / "in" / "00001.txt", tmp_path / "hidden"
    victim.rename(hidden)
    for node in cluster.nodes:
        cluster.spawn(node, "worker")
    assert not any(outcome["complete"] for outcome in cluster.wait("retry"))
    # If it is back and the splits are retried
    hidden.rename(victim)
    revived = [
        cluster.ask(node, "retry-dead", "--job", "retry")["revived"] for node in cluster.nodes
    ]
    assert sum(revived) == 1
    # Expect the job to be complete and exact everywhere

    def complete() -> bool:
        outcomes = [cluster.outcome(node, "retry") for node in cluster.nodes]
        return all(outcome and outcome["complete"] for outcome in outcomes)

    eventually(complete, "the job is complete")
    assert cluster.counts("retry") == [expected] * 3


def test_with_manual_repair_no_worker_copies_a_split(cluster: Cluster, tmp_path: Path) -> None:
    # Given a split of h1 that only h2 has, as its worker died between two commits
    expected = write_files(tmp_path / "in", 1, 60)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("hand", f"{tmp_path}/in/*.txt", manual_repair=True)
    h1, h2, _ = cluster.nodes
    arm(h2, "between-commits")
    assert cluster.spawn(h2, "worker").wait(SECONDS) == -signal.SIGKILL
    # If another worker takes it over; expect the copies to be left to read repair
    cluster.spawn(h1, "worker")
    eventually(lambda: not cluster.client("h1").xlen("{hand}:tasks:h1"), "the queue is empty")
    assert not cluster.client("h1").bitcount("{hand}:applied:h1")
    eventually(lambda: cluster.ask(h1, "repair")["converged"], "read repair has copied it")
    cluster.wait("hand")
    assert cluster.counts("hand") == [expected] * 3
