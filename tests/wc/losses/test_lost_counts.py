"""A Redis loses counts, and keeps the marks that say that it has them."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from tests.wc.losses.jobs import Job
from tests.wc.support.cluster import Cluster, eventually
from wc.backends.redis.keys import JobKeys
from wc.replication.repair_jobs import repair_jobs

pytestmark = pytest.mark.cluster


def _damage(client: redis.Redis, keys: JobKeys) -> None:
    """Change the last byte of one delta."""
    seq, packed = next(iter(client.hgetall(keys.deltas("h1")).items()))
    client.hset(keys.deltas("h1"), seq, packed[:-1] + bytes([packed[-1] ^ 1]))


def _lose_deltas(client: redis.Redis, keys: JobKeys) -> None:
    assert client.unlink(keys.deltas("h1"))


def test_each_replica_loses_something_else(three: Cluster, tmp_path: Path) -> None:
    # Given a job with some counts; if the replicas lose deltas, a digest, marks, and a right byte
    job = Job(three, "each", tmp_path / "in")
    job.start()
    job.until_applied(1)
    keys = JobKeys(job.name)
    _lose_deltas(three.client("h2"), keys)
    three.client("h3").unlink(keys.digest, keys.applied("h2"))
    _damage(three.client("h1"), keys)
    # Expect the job to end, exactly
    job.ends()


def test_all_replicas_lose_the_same(three: Cluster, tmp_path: Path) -> None:
    # Given a job with some counts; if no replica has them any more
    job = Job(three, "all", tmp_path / "in")
    job.start()
    job.until_applied(1)
    for node in three.nodes:
        _lose_deltas(three.client(node.name), JobKeys(job.name))
    # Expect their splits to be counted again
    job.ends()
    replicas = three.replicas()

    def whole() -> bool:
        found = repair_jobs(replicas, job.name, check=True)
        return bool(found["converged"]) and not found["lost"] and not found["uncounted"]

    eventually(whole, "every replica has every count, also if the job had just ended")
    # If that happens after the end, and a replica loses what it has published
    three.client("h2").unlink(JobKeys(job.name).counts)
    for node in three.nodes:
        _lose_deltas(three.client(node.name), JobKeys(job.name))
    # Expect the same, and nobody to say that all is well before
    eventually(whole, "every replica has every count")
    replicas.close()
    job.ends()
