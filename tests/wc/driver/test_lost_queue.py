"""The driver rebuilds queues that another Redis client has deleted or damaged."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.backends.redis import keys
from wc.backends.redis.keys import GROUP
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream
from wc.stream import stream_outbox

pytestmark = pytest.mark.cluster

LEASE = "XREADGROUP GROUP {group} other COUNT 2 STREAMS {queue} >"
#: Sequences of Redis commands that make splits impossible to claim.
DAMAGES = {
    "consumer deleted": [LEASE, "XGROUP DELCONSUMER {queue} {group} other"],
    "acknowledged": [LEASE, "XACK {queue} {group} {first}"],
    "read without a lease": [LEASE.replace("STREAMS", "NOACK STREAMS")],
    "group moved past all future entries": ["XGROUP SETID {queue} {group} 99999999999999"],
    "group recreated": ["XGROUP DESTROY {queue} {group}", "XGROUP CREATE {queue} {group} $"],
    "leased entry deleted": [LEASE, "XDEL {queue} {first}"],
    "trimmed": ["XTRIM {queue} MAXLEN 1"],
    "foreign entries": [
        "XADD {queue} * note 1",
        "XREADGROUP GROUP {group} other STREAMS {queue} >",
        "XADD {queue} * seq 1 task none",
    ],
}


def test_drivers_recreate_deleted_queues_consumer_groups_and_job_registries(stepped):
    job = submit_job(stepped)
    job.enqueue()
    assert stepped.client("h1").xgroup_destroy(job.keys.tasks("h1"), GROUP) == 1
    assert stepped.client("h2").delete(job.keys.tasks("h2")) == 1
    for host in job.spec.origins:
        assert stepped.client(host).delete(keys.REGISTRY) == 1

    stepped.worker("h1")
    job.wait_and_verify()


@pytest.mark.parametrize("damage", DAMAGES)
def test_unclaimable_splits_are_queued_again(make_stepped, monkeypatch, damage):
    """The test damages h1's own queue and an adopted queue, for both a job and a stream."""
    monkeypatch.setattr(stream_outbox, "REQUEUE_SECONDS", 0.3)
    cluster = make_stepped(nodes=2, adopt_after_seconds=0.1)
    schedule = Schedule(begins=cluster.now(), seconds=20.0, rate=6.0, loop=True)
    job = submit_job(cluster, files=6)
    stream = submit_job(cluster, "stream", files=6, batch=8, stream=Stream(schedule=schedule))
    cluster.node("h2").kill_redis()
    cluster.driver("h1")
    client, origins = cluster.client("h1"), ("h1", "h2")
    queues = [each.keys.tasks(origin) for each in (job, stream) for origin in origins]
    cluster.wait_until(lambda: min(map(client.xlen, queues)) >= 3, "every queue has three splits")

    for queue in queues:
        first = client.xrange(queue, count=1)[0][0].decode()
        for command in DAMAGES[damage]:
            client.execute_command(*command.format(queue=queue, group=GROUP, first=first).split())
    sent = {origin: int(client.hget(stream.keys.manifest, f"{origin}/high")) for origin in origins}

    def stream_has_no_gaps():
        return all(
            client.bitcount(stream.keys.applied(o), 1, n, "BIT") == n for o, n in sent.items()
        )

    cluster.worker("h1")
    job.wait_and_verify("h1")
    cluster.wait_until(stream_has_no_gaps, "the stream's damaged splits are counted")
    assert cluster.now() < schedule.begins + schedule.seconds, "the stream has already ended"
