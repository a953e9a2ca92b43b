"""Replicas with the same dots and different counts of them: named, and counted again."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from faultline.replicas.read_repair import repair_lines
from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.texts import write_files
from wc.backends.redis.result_store import ResultStore
from wc.core import config
from wc.counts import delta
from wc.jobs.spec import JobSpec
from wc.replication.anti_entropy import AntiEntropy
from wc.replication.read_repair import Repair
from wc.replication.repair_jobs import repair_jobs

pytestmark = pytest.mark.cluster

ORIGINS = ("h1", "h2", "h3")


def store(cluster: Cluster, name: str, job: str) -> ResultStore:
    return ResultStore(cluster.client(name), job)


def put(cluster: Cluster, job: str, contents: Mapping[str, Mapping[str, int]]) -> None:
    """Give h1's first dot to replicas, with these counts."""
    for name, counts in contents.items():
        store(cluster, name, job).apply("h1", [(1, delta.pack(counts))])


def test_splits_that_replicas_disagree_about_are_counted_again(
    cluster: Cluster, tmp_path: Path
) -> None:
    # Given a job in which a split was counted in three ways, all of them wrong
    expected = write_files(tmp_path / "in", 6, 100)
    put(cluster, "odd", {"h1": {"a": 1}, "h2": {"a": 2}, "h3": {"a": 2, "b": 1}})
    # If it runs; expect the right counts everywhere in the end, and to be told of it
    cluster.start()
    cluster.submit("odd", f"{tmp_path}/in/*.txt")
    cluster.wait("odd")
    assert cluster.counts("odd") == [expected] * 3
    assert "differ between replicas: h1/1\n" in cluster.node("h1").log()

    # Given an ended job, and a replica that has come back with other counts of one of its splits
    assert store(cluster, "h3", "odd").unapply("h1", [1]) == 1
    put(cluster, "odd", {"h3": {"other": 7}})
    replicas = cluster.replicas("h2")
    found = Repair(replicas, "odd", ORIGINS).run()
    replicas.close()
    assert (found.missing, found.disputed) == (0, ["h1/1"])
    # If the origin's background repair finds that; expect the same again
    loop = AntiEntropy(config.load(cluster.node("h1").config_path))
    loop.round()
    loop.replicas.close()

    def right() -> bool:
        digests = {store(cluster, name, "odd").status(ORIGINS).digest for name in ORIGINS}
        return len(digests) == 1 and cluster.counts("odd") == [expected] * 3

    eventually(right, "all have the right counts again")


def test_a_dispute_inside_a_base_is_told_with_what_to_do(servers: Cluster) -> None:
    # Given replicas with different counts of a split, which two of them have folded
    spec = JobSpec("odd", "/in/*", "whitespace", "strict", 9, 1, ORIGINS, True, 1.0)
    put(servers, "odd", {"h1": {"a": 1}, "h2": {"a": 2}, "h3": {"a": 2}})
    for name in ("h2", "h3"):
        base = delta.pack({"a": 2})
        assert store(servers, name, "odd").rebase("h1", base, 1, b"", "0" * 40)
    replicas = servers.replicas("h1")
    replicas.by_name["h1"].registry.open(spec)
    # If they are compared; expect the origin to be named, and no dot
    answer = repair_jobs(replicas, "", check=True)
    assert answer["disputed"] == []
    assert answer["disputed_bases"] == [{"job": "odd", "origin": "h1", "input": "/in/*"}]
    told = "\n".join(repair_lines(answer, check=True))
    assert "from h1 that were already compacted" in told
    assert "fab start-job --replace --name odd --input '/in/*'" in told
    # If one lacks a split besides; expect nothing to be said of counts before it has that
    store(servers, "h2", "odd").apply("h1", [(2, delta.pack({"b": 1}))])
    assert repair_jobs(replicas, "", check=True)["disputed_bases"] == []
    replicas.close()


def test_what_was_forgotten_is_as_if_it_had_never_been(servers: Cluster) -> None:
    # Given a replica with two dots, one of them retracted; if one more is applied, and forgotten
    one = store(servers, "h1", "forget")
    deltas = {seq: delta.pack({"w": seq}) for seq in (1, 2, 3)}
    one.apply("h1", [(1, deltas[1]), (2, deltas[2])])
    one.retract("h1", [(2, b"")])
    before = one.status(["h1"])
    one.apply("h1", [(3, deltas[3])])
    assert one.checksums("h1", [1, 3, 4]) == [deltas[1][4:20], deltas[3][4:20], b""]
    assert [one.unapply("h1", [3, 4]), one.unapply("h1", [3])] == [1, 0]
    # Expect all to be as before, and the reader to be told
    assert one.status(["h1"]).origins == before.origins
    assert one.status(["h1"]).stats == before.stats | {"recounted": 1}
    # If a retracted one is forgotten, and one inside the base; expect it to be void, and to stay
    assert one.unapply("h1", [2]) == 1
    assert one.status(["h1"]).origins["h1"].retracted_unapplied == 1
    digest = one.status(["h1"]).origins["h1"].digest
    one.rebase("h1", deltas[1], 1, b"", "0" * 40)
    assert one.unapply("h1", [1]) == 0
    assert one.status(["h1"]).origins["h1"].digest == digest


def test_lost_counts_are_told(servers: Cluster) -> None:
    # Given three replicas with all ten splits of a job, one of which loses their counts
    spec = JobSpec("lossy", "/in/*", "whitespace", "strict", 9, 1, ORIGINS, True, 1.0)
    stores = [store(servers, name, "lossy") for name in ORIGINS]
    for one in stores:
        one.apply("h1", [(seq, delta.pack({"w": seq})) for seq in range(1, 11)])
        for origin, total in zip(ORIGINS, (10, 0, 0), strict=True):
            one.seal(origin, 0, total, 0)
    replicas = servers.replicas("h1")
    replicas.by_name["h1"].registry.open(spec)
    deltas = stores[0].keys.deltas("h1")
    servers.client("h2").unlink(deltas)

    def repair(*, check: bool) -> tuple[bool, str]:
        answer = repair_jobs(replicas, "lossy", check=check)
        return answer["converged"], "\n".join(repair_lines(answer, check=check))

    # Expect a comparison to say so, and a repair to copy them
    converged, told = repair(check=True)
    assert not converged
    assert "lost the counts for 10 splits" in told
    assert "replicas differ" in told
    converged, told = repair(check=False)
    assert converged
    assert "10 missing, copied 10" in told
    # If all replicas lose the same two; expect nobody to say that all is well
    for name in ORIGINS:
        servers.client(name).hdel(deltas, "3", "4")
    for check in (True, False):
        converged, told = repair(check=check)
        assert not converged
        assert "No reachable replica has the counts for 2 splits" in told
    # If a key has a wrong type; expect to be told which, and what to do
    servers.client("h3").unlink(deltas)
    servers.client("h3").sadd(deltas, "odd")
    converged, told = repair(check=False)
    assert not converged
    assert "replica h3: WRONGTYPE {lossy}:deltas:h1 is a set, not a hash. Delete this key" in told
    replicas.close()
