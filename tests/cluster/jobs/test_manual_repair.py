"""In a job with --repair manual, only `fab read-repair` copies splits or reassigns them."""

from types import SimpleNamespace

import pytest

from faultline.cluster.jobs.progress.job_queries import ask, job_state
from faultline.cluster.replicas import after_heal
from faultline.cluster.replicas.after_heal import PROBE_SECONDS, settled_job
from faultline.cluster.replicas.read_repair_command import repair_replicas
from faultline.cluster.wc_client.repair_records import repair_texts
from tests.wc.support.texts import write_files
from wc.backends.redis.keys import JobKeys
from wc.backends.replica_set import ReplicaSet
from wc.crdt.compaction import compact
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream

pytestmark = pytest.mark.cluster

#: How long to wait, in simulated seconds. Automatic repair would recover a job within this time if
#: it were enabled.
LONG_WAIT = 12


@pytest.fixture
def expected(stepped, tmp_path):
    """Submit a job with one split per host, start all the daemons, and return the right counts."""
    counts = write_files(tmp_path / "in", files=3, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt", manual_repair=True)
    stepped.start()
    for node in stepped.nodes:
        stepped.repair_daemon(node.name)
    return counts


def state(controller):
    return job_state("job", ask(controller, "job"))


def read_repair(controller):
    return repair_replicas(controller, "job", (), (), check=False)


def test_replicas_do_not_converge_after_a_partition_until_read_repair_is_run(
    stepped, controller, expected
):
    stepped.network.partition("h3")
    stepped.run(LONG_WAIT, tick=1.0)
    stepped.network.heal()
    stepped.run(LONG_WAIT, tick=1.0)
    assert state(controller).comparison.missing_counts == {"h1": 1, "h2": 1, "h3": 2}
    assert state(controller).needs_repair

    assert read_repair(controller)["copied"] == 4
    stepped.wait("job")
    assert stepped.counts("job") == [expected] * 3


def test_a_split_that_is_committed_right_after_a_heal_reaches_every_replica(
    stepped, controller, tmp_path
):
    write_files(tmp_path / "in", files=3, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt", manual_repair=True)
    stepped.driver("h1").turn()
    worker = stepped.worker("h1")
    stepped.network.partition("h3")
    with stepped.hold("h1", "before-commit") as held:
        held.wait()
        stepped.run(LONG_WAIT, tick=1.0)  # the worker's circuit breaker for h3 opens
        stepped.network.heal()
        settled_job(controller, has_healed=True)
    worker.commit()

    assert [status.origins["h1"].applied for status in stepped.statuses("job")] == [1, 1, 1]


def test_heal_waits_for_the_workers_of_a_host_that_cannot_be_told(
    stepped, controller, expected, monkeypatch
):
    pauses = []
    (stepped.node("h2").folder / "jobs/.healed").mkdir()
    monkeypatch.setattr(after_heal, "time", SimpleNamespace(sleep=pauses.append))
    stepped.wait_until(lambda: state(controller), "the job is registered")
    settled_job(controller, has_healed=True)
    assert pauses == [PROBE_SECONDS]


def test_splits_are_recounted_if_their_only_copy_is_lost(stepped, controller, expected):
    stepped.network.partition("h3")
    stepped.wait_until(lambda: stepped.statuses("job")[2].origins["h3"].applied, "h3 has counted")
    stepped.client("h3").flushall()
    stepped.network.heal()
    stepped.run(LONG_WAIT, tick=1.0)

    assert read_repair(controller)["converged"]
    stepped.wait("job")
    assert stepped.counts("job") == [expected] * 3


def test_the_splits_of_a_lost_host_are_adopted_only_after_read_repair(
    stepped, controller, expected
):
    stepped.node("h3").kill_redis()
    stepped.run(LONG_WAIT, tick=1.0)
    waiting = state(controller)
    assert waiting.applied == 2
    assert "`fab read-repair` to reassign its splits" in waiting.waits_for[0]

    assert read_repair(controller)["adopting"] == ["job"]
    for node in stepped.nodes[:2]:
        stepped.wait_until(lambda n=node: stepped.outcome(n, "job"), "the job finishes")
    assert "h1 driver adopted splits from h3" in repair_texts(state(controller).repairs)
    assert stepped.counts_of("job", ["h1", "h2"]) == [expected] * 2


def test_a_stream_is_not_compacted_while_a_replica_is_unreachable(stepped, tmp_path):
    """Read repair will need the counts of individual splits to update the unreachable replica."""
    write_files(tmp_path / "in", files=3, repeat=3)
    stream = Stream(Schedule(stepped.now(), seconds=600.0, rate=3.0, loop=True))
    stepped.submit("job", f"{tmp_path}/in/*.txt", stream=stream, manual_repair=True)
    stepped.start()
    stepped.wait_until(
        lambda: all(status.origins["h1"].applied for status in stepped.statuses("job")),
        "every replica has a split from h1",
    )
    stepped.node("h3").kill_redis()

    def compact_h1(config):
        replicas = ReplicaSet(config, "driver")
        results.append(compact(replicas.counter("job"), "h1", ["h1"], fills_gaps=True))

    results = []
    stepped.call("h1", compact_h1)
    assert stepped.wait_until(lambda: results, "compaction returns") == [None]
    assert stepped.client("h1").exists(JobKeys("job").deltas("h1"))
