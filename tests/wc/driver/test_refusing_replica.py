"""If a replica rejects writes, the error is reported and the replica is repaired later."""

import random
import re
from contextlib import closing, contextmanager

import pytest

from tests.wc.support.cluster import Port, eventually
from tests.wc.support.sample_job import submit_job
from wc.backends.redis.keys import JobKeys
from wc.errors import Rejected, Unavailable
from wc.worker.committer import WRITE_TIMEOUT

pytestmark = pytest.mark.cluster

OOM = "OOM command not allowed when used memory > 'maxmemory'."


@contextmanager
def out_of_memory(cluster, host):
    cluster.client(host).config_set("maxmemory", 1)
    yield
    cluster.client(host).config_set("maxmemory", 0)


@contextmanager
def nearly_out_of_memory(cluster, host, free):
    client = cluster.client(host)
    client.config_set("maxmemory", client.info("memory")["used_memory"] + free)
    yield
    client.config_set("maxmemory", 0)


@contextmanager
def read_only(cluster, host):
    unused = Port()
    cluster.client(host).replicaof("127.0.0.1", unused.number)
    yield
    cluster.client(host).replicaof("NO", "ONE")
    unused.release()


@contextmanager
def unable_to_save(cluster, host):
    client, dump = cluster.client(host), cluster.node(host).folder / "dump.rdb"
    dump.unlink(missing_ok=True)
    dump.mkdir()  # a directory at this path makes every checkpoint fail
    client.config_set("save", "3600 1")
    client.bgsave()
    eventually(
        lambda: client.info("persistence")["rdb_last_bgsave_status"] == "err", "the save fails"
    )
    yield
    dump.rmdir()
    client.save()


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        pytest.param(out_of_memory, OOM, id="OOM"),
        pytest.param(read_only, "READONLY", id="READONLY"),
        pytest.param(unable_to_save, "MISCONF Redis is configured to save RDB", id="MISCONF"),
    ],
)
def test_a_replica_is_treated_as_unreachable_if_it_rejects_writes(make_stepped, fault, error):
    cluster = make_stepped(nodes=2, adopt_after_seconds=0.5)
    node = cluster.node("h2")
    cluster.start()
    with fault(cluster, "h2"):
        job = submit_job(cluster)
        (outcome,) = job.wait_and_verify("h1")
        assert outcome.away == ["h2"]
        assert error in job.troubles("h2")["replica h2"]
        state = cluster.ask(node, "state")
        assert state["reachable"]
        assert error in state["refuses"]

    job.wait_and_verify()
    assert cluster.ask(node, "state")["refuses"] == ""


def test_a_health_check_treats_an_error_reply_as_a_sign_of_life(make_cluster):
    cluster = make_cluster(nodes=1)
    with closing(cluster.replicas()) as replicas, unable_to_save(cluster, "h1"):
        (replica,) = replicas.all
        replica.check()  # Redis answers the PING with a MISCONF error
        assert replica.available()


def test_a_successful_probe_does_not_reset_the_downtime_if_the_replica_is_low_on_memory(
    make_cluster, monkeypatch
):
    monkeypatch.setattr("wc.backends.redis.replica.RELAPSE_SECONDS", 3600)
    cluster = make_cluster(nodes=1)
    with closing(cluster.replicas()) as replicas, nearly_out_of_memory(cluster, "h1", 1 << 20):
        (replica,) = replicas.all
        for _ in range(2):
            with pytest.raises(Rejected, match="maxmemory"):
                replica.job("large").apply("h1", [(1, bytes(2 << 20))])
            eventually(lambda: replica.available() and not replica.write_error(), "a probe passes")
        assert replica.unavailable_seconds() > 0
        monkeypatch.setattr("wc.backends.redis.replica.RELAPSE_SECONDS", 0)
        assert replica.unavailable_seconds() == 0


def test_a_job_finishes_even_if_one_replica_has_too_little_memory_for_a_split(make_stepped):
    """The nearly full replica is h1, which would otherwise be the host that adopts splits."""
    cluster = make_stepped(nodes=2, adopt_after_seconds=0.5)
    words = random.Random(1).randbytes(1 << 20).hex(" ", 500)  # at least 1 MB, even if compressed
    with nearly_out_of_memory(cluster, "h1", free=1 << 20):
        job = submit_job(cluster, files={"a.txt": words.encode()}, split_bytes=1 << 30, publish=1)
        cluster.start()
        (outcome,) = job.wait("h2")
        assert (outcome.complete, outcome.away) == (True, ["h1"])
        assert outcome.published["distinct"] == len(words.split())
    assert job.wait("h1")[0].state == outcome.state


def test_every_driver_reports_a_rejected_call_and_retries_it(make_stepped):
    cluster = make_stepped(nodes=2)
    key = JobKeys("job").files
    cluster.client("h2").set(key, "not a hash")
    job = submit_job(cluster)
    cluster.start()
    cluster.run(1)
    assert "WRONGTYPE" in job.troubles("h1")["replica h2"]
    assert "WRONGTYPE" in job.troubles("h2")["replica h2"]

    cluster.client("h2").delete(key)
    job.wait_and_verify()


def test_a_worker_reports_that_it_lacks_permission_to_claim_splits(make_stepped):
    cluster = make_stepped(nodes=1)
    cluster.client("h1").execute_command("ACL", "SETUSER", "worker", "-xreadgroup")
    job = submit_job(cluster)
    cluster.start()
    cluster.run(1)
    trouble = job.troubles("h1")["h1/worker-0"]
    assert trouble.startswith("replica h1: ")
    assert "users have been modified" in trouble
    assert "`fab provision`" in trouble

    cluster.client("h1").acl_load()
    job.wait_and_verify()
    assert not list(job.folder("h1").path.glob("wait.*"))


def test_a_worker_reports_that_it_is_waiting_for_a_write_quorum(make_stepped):
    cluster = make_stepped(adopt_after_seconds=60.0)
    job = submit_job(cluster, write_quorum=3)
    driver, *_ = job.enqueue()
    worker = cluster.worker("h1")
    with out_of_memory(cluster, "h3"):
        worker.run()
        cluster.clock.advance(WRITE_TIMEOUT + 1)
        worker.run()
        driver.turn()
        trouble = job.troubles("h1")["h1/worker-0"]
        assert "1 of 3 replicas acknowledged 1 split from h1" in trouble
        assert f"replica h3: {OOM}" in trouble
        assert job.queued("h1") == 1, "the split left the queue without a quorum"
    job.wait_and_verify()


def test_a_call_returns_the_remaining_answers_if_one_replica_rejects_it(cluster, monkeypatch):
    monkeypatch.setattr("wc.backends.redis.replica.REFUSAL_SECONDS", 3600)
    with closing(cluster.replicas()) as replicas:
        replicas.by_name["h2"].job("job").seal("h1", 0, 5, 0)  # h2 now accepts only a total of 5
        answers = replicas.ask_all(lambda replica: replica.job("job").seal("h1", 0, 4, 0))
        assert sorted(answers) == ["h1", "h3"]
        assert re.search(r"SEALED .*h1 .* 5, not 4", replicas.failure_reasons()["h2"])
    assert issubclass(Rejected, Unavailable)
