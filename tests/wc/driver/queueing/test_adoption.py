"""Hosts that go away for good, or come back with nothing: the job ends, and all catch up."""

from __future__ import annotations

import json
import shutil
import signal
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.wc.driver.test_revisions import folded, revise, row
from tests.wc.support.cluster import Cluster, Node, eventually, kill
from tests.wc.support.texts import write_files
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.core import config
from wc.driver import daemon
from wc.jobs.folder import JobFolder
from wc.replication.bases.compaction import compact

pytestmark = pytest.mark.cluster

ORIGINS = ("h1", "h2", "h3")


def destroy(node: Node) -> None:
    """Everything on a host dies at once."""
    for process in node.processes:
        kill(process)
    node.processes.clear()
    node.kill_redis()


def applied(cluster: Cluster, name: str, job: str) -> int:
    return ResultStore(cluster.client(name), job).status(ORIGINS).applied


def end_without(cluster: Cluster, job: str, gone: str) -> list[dict[str, object]]:
    nodes = [node for node in cluster.nodes if node.name != gone]
    return [
        eventually(lambda n=node: cluster.outcome(n, job), f"{job} ends on {node.name}")
        for node in nodes
    ]


def begin_anew(cluster: Cluster, node: Node, half: str = "") -> None:
    """Start a destroyed host as a new machine: without data, workers, jobs; ``half`` a one."""
    shutil.rmtree(node.folder / "jobs")
    (node.folder / "jobs" / half).mkdir(parents=True)
    node.start_redis()
    cluster.load(node)
    cluster.spawn(node, "driver")


def test_a_host_destroyed_in_the_middle_of_a_job(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    cluster = make_cluster(adopt_after_seconds=1.0)
    # Given a job in its middle
    expected = write_files(tmp_path / "in", 60, 1_500)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    cluster.submit("lost", f"{tmp_path}/in/*.txt", split_bytes=50_000)
    cluster.count_slowly()
    workers = [cluster.spawn(node, "worker") for node in cluster.nodes]
    eventually(lambda: applied(cluster, "h1", "lost") > 5, "some splits are applied")
    for worker in workers:  # the job stays in its middle, on a machine of any speed
        worker.send_signal(signal.SIGSTOP)
    victim = cluster.node("h2")
    # If a host is gone for good: Redis, driver, workers
    destroy(victim)
    for worker in (workers[0], workers[2]):
        worker.send_signal(signal.SIGCONT)
    outcomes = end_without(cluster, "lost", "h2")
    # Expect the others to have done its part as well, and exactly
    assert all(outcome["complete"] and outcome["away"] == ["h2"] for outcome in outcomes)
    assert cluster.counts_of("lost", ["h1", "h3"]) == [expected] * 2

    # If it comes back as a new machine, while there is no worker: no data, no jobs, not even the
    # function library
    for worker in (workers[0], workers[2]):
        kill(worker)
    begin_anew(cluster, victim)
    # Expect it to get the job back from its peers, to publish the same, and to know that the job
    # ended before
    outcome = eventually(lambda: cluster.outcome(victim, "lost"), "h2 has the job again")
    assert outcome["first"] == {}
    assert cluster.counts("lost") == [expected] * 3
    assert cluster.ask(victim, "files", "--job", "lost")["files"]


def test_what_a_new_host_has_yet_to_learn_is_folded_later(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Given a job that has ended without a host
    cluster = make_cluster(adopt_after_seconds=1.0, compact_after_seconds=0.0)
    write_files(tmp_path / "in", 6, 100)
    late = cluster.node("h3")
    late.kill_redis()

    def fold_when_all_answer(replicas: ReplicaSet, *given: Any, **options: Any) -> int | None:
        eventually(lambda: all(replica.available() for replica in replicas.all), "all answer")
        return compact(replicas, *given, **options)

    monkeypatch.setattr(daemon, "compact", fold_when_all_answer)
    first = daemon.Driver(config.load(cluster.node("h1").config_path))
    Thread(target=first.serve, daemon=True).start()
    cluster.spawn(cluster.node("h2"), "driver")
    for node in cluster.nodes[:2]:
        cluster.spawn(node, "worker")
    cluster.submit("later", f"{tmp_path}/in/*.txt")
    end_without(cluster, "later", "h3")
    # If the others look at its Redis while that has nothing yet, one just when it answers again
    late.start_redis()
    cluster.load(late)
    client = cluster.client("h3")

    def looks() -> int:  # each audit reads there which jobs were deleted
        return int(client.info("commandstats").get("cmdstat_hgetall", {"calls": 0})["calls"])

    eventually(lambda: looks() > 10, "the others have looked a few times")
    # Expect all to fold the job, once it has everything
    cluster.spawn(late, "driver")
    try:
        eventually(lambda: folded(cluster, "later"), "every replica has folded every split", 30)
    finally:
        first.end()


def cut(cluster: Cluster, lonely: str) -> Callable[[], None]:
    """Let what starts from now on reach no Redis across a partition that isolates a host; what is
    returned ends that, for what starts then."""
    whole = {node: node.config_path.read_text() for node in cluster.nodes}
    for node, text in whole.items():
        config = json.loads(text)
        for replica in config["replicas"]:
            if (replica["host"] == lonely) != (node.name == lonely):
                replica["port"] = 1
        node.config_path.write_text(json.dumps(config))

    def heal() -> None:
        for node, text in whole.items():
            node.config_path.write_text(text)

    return heal


def restart(cluster: Cluster) -> None:
    for node in cluster.nodes:
        for process in node.processes:
            kill(process)
    cluster.start()


def test_both_sides_of_a_partition_end_a_job_that_begins_under_it(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    # Given hosts that are cut off from each other before anything was told
    cluster = make_cluster(adopt_after_seconds=1.0)
    expected = write_files(tmp_path / "in", 6, 100)
    heal = cut(cluster, "h3")
    cluster.start()
    # If a job begins; expect each side to end it by itself, as all was planned on both
    cluster.submit("sides", f"{tmp_path}/in/*.txt", split_bytes=2_000)
    assert [o["away"] for o in cluster.wait("sides")] == [["h3"], ["h3"], ["h1", "h2"]]
    assert cluster.counts("sides") == [expected] * 3
    # If a revision begins under it as well; expect it not to be called done where its files are
    # not known
    new = tmp_path / "in/new.txt"
    new.write_text("new words")
    revise(cluster, "sides", 1, {"h3": {"files": [row(new)]}})
    for node in cluster.nodes[:2]:
        eventually(lambda n=node: "cannot confirm revision 1" in n.log(), "the driver tells")
        # ... and everybody to be told so
        folder = JobFolder(node.folder / "jobs/sides")
        eventually(lambda f=folder: "origin h3" in f.read_progress()[0]["troubles"], "it is shown")
        assert (
            "start-job --update --name sides" in folder.read_progress()[0]["troubles"]["origin h3"]
        )
        assert cluster.outcome(node, "sides") is None
    # Expect that once they reach each other, the same dots were the same
    heal()
    restart(cluster)
    cluster.wait("sides")
    folder = JobFolder(cluster.nodes[0].folder / "jobs/sides")
    assert "origin h3" not in folder.read_progress()[0]["troubles"]
    assert cluster.counts("sides") == [Counter(expected) + Counter(new=1, words=1)] * 3


def test_what_a_replica_knows_beside_dots_is_repaired_by_its_own_driver(
    cluster: Cluster, tmp_path: Path
) -> None:
    # Given a job that has ended, and a replica with all dots that was not told how many there are
    expected = write_files(tmp_path / "in", 6, 100)
    cluster.start()
    cluster.submit("told", f"{tmp_path}/in/*.txt")
    cluster.wait("told")
    keys, client = JobKeys("told"), cluster.client("h3")
    client.hdel(keys.manifest, "h1", "h1/revision", "h1/retracted")
    client.hdel(keys.files, "h1", "h1/revision")
    # If its driver runs the job again, and the others' do not
    JobFolder(cluster.node("h3").folder / "jobs/told").reopen()
    # Expect the job to end there, with the manifest that was missing
    eventually(lambda: cluster.outcome(cluster.node("h3"), "told"), "h3 ends the job")
    assert client.hget(keys.files, "h1/revision") == b"0"
    assert cluster.counts("told") == [expected] * 3
