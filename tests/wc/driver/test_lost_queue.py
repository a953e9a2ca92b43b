"""What workers find their work by is lost while the Redis lives: the driver makes it again."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.texts import write_files
from wc.backends.redis import keys
from wc.backends.redis.keys import GROUP, JobKeys
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.stream import Stream

pytestmark = pytest.mark.cluster

LEASE = "XREADGROUP GROUP {group} other COUNT 2 STREAMS {queue} >"
#: Commands of another client, which leave splits that no worker can claim.
DAMAGES = {
    "consumer deleted": [LEASE, "XGROUP DELCONSUMER {queue} {group} other"],
    "acknowledged": [LEASE, "XACK {queue} {group} {first}"],
    "read without a lease": [LEASE.replace("STREAMS", "NOACK STREAMS")],
    "group moved past all future entries": ["XGROUP SETID {queue} {group} 99999999999999"],
    "group made at the end": ["XGROUP DESTROY {queue} {group}", "XGROUP CREATE {queue} {group} $"],
    "leased entry deleted": [LEASE, "XDEL {queue} {first}"],
    "trimmed": ["XTRIM {queue} MAXLEN 1"],
    "foreign entries": [
        "XADD {queue} * note 1",
        "XREADGROUP GROUP {group} other STREAMS {queue} >",
        "XADD {queue} * seq 1 task none",
    ],
}


def test_a_lost_group_a_lost_stream_and_a_lost_registry(cluster: Cluster, tmp_path: Path) -> None:
    # Given a job whose splits are all queued, and of which no worker has any
    expected = write_files(tmp_path / "in", 9, 500)
    for node in cluster.nodes:
        cluster.spawn(node, "driver")
    job = JobKeys("lost")
    cluster.submit("lost", f"{tmp_path}/in/*.txt", split_bytes=9_000)
    clients = {node.name: cluster.client(node.name) for node in cluster.nodes}
    for name, client in clients.items():
        eventually(lambda c=client, n=name: c.hexists(job.manifest, n), f"{name} is sealed")
    # If one host's queue loses its consumer group, one its stream, and one all specifications
    assert clients["h1"].xgroup_destroy(job.tasks("h1"), GROUP) == 1
    assert clients["h2"].delete(job.tasks("h2")) == 1
    for client in clients.values():
        client.delete(keys.REGISTRY)
    for node in cluster.nodes:
        cluster.spawn(node, "worker")
    # Expect all to be counted all the same, and once
    cluster.wait("lost")
    assert cluster.counts("lost") == [expected] * 3


@pytest.mark.parametrize("damage", DAMAGES)
def test_unclaimable_splits_are_queued_again(damage: str, tmp_path: Path) -> None:
    # Given a job and a long stream, each with a queue of h1 and an adopted one of h2
    expected = write_files(tmp_path / "in", 6, 50)
    with Cluster(tmp_path, nodes=2, adopt_after_seconds=0.5) as cluster:
        stream = Stream(schedule=Schedule(begins=time.time(), seconds=600.0, rate=20.0, loop=True))
        cluster.submit("job", f"{tmp_path}/in/*.txt")
        cluster.submit("stream", f"{tmp_path}/in/*.txt", batch=8, stream=stream)
        cluster.node("h2").kill_redis()
        cluster.spawn(cluster.node("h1"), "driver")
        client, origins = cluster.client("h1"), ("h1", "h2")
        # If another client damages all four queues
        for queue in (JobKeys(job).tasks(o) for job in ("job", "stream") for o in origins):
            eventually(lambda q=queue: client.xlen(q) >= 3, f"{queue} has splits")
            first = client.xrange(queue, count=1)[0][0].decode()
            at_once = client.pipeline()  # otherwise the driver may mend between two commands
            for command in DAMAGES[damage]:
                words = command.format(queue=queue, group=GROUP, first=first).split()
                at_once.execute_command(*words)
            at_once.execute()
        sent = {o: int(client.hget(JobKeys("stream").manifest, f"{o}/high")) for o in origins}
        cluster.spawn(cluster.node("h1"), "worker")
        # Expect the job to end with all words, and the running stream to leave no gap
        assert eventually(lambda: cluster.outcome(cluster.node("h1"), "job"), "the job ends")
        assert cluster.counts_of("job", ["h1"]) == [expected]
        for origin, high in sent.items():
            applied = JobKeys("stream").applied(origin)
            eventually(
                lambda a=applied, n=high: client.bitcount(a, 1, n, "BIT") == n,
                f"the stream's splits 1 to {high} of {origin} are applied",
            )
