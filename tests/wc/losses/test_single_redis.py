"""The only Redis server crashes at each stage of a job, so lost splits must be recounted."""

import os

import pytest

from tests.wc.support.sample_job import submit_job
from wc.cli.main import main
from wc.driver.queueing import outbox

pytestmark = pytest.mark.cluster


@pytest.fixture
def host(make_stepped):
    """A one-host cluster whose Redis has saved a checkpoint with no jobs in it."""
    cluster = make_stepped(nodes=1)
    cluster.client("h1").save()
    return cluster


def test_a_job_recovers_if_redis_crashes_while_the_driver_is_enqueuing(host, monkeypatch):
    monkeypatch.setattr(outbox, "ENQUEUE_SPLITS", 2)
    job = submit_job(host, files=5)
    driver = host.driver("h1")
    driver.run_to("after-enqueue")
    assert job.queued("h1") == 2

    host.restart_redis("h1")

    driver.resume()
    host.worker("h1")
    job.wait_and_verify()


def test_a_running_job_recovers_if_redis_crashes_before_saving_it(host):
    job = submit_job(host)
    (driver,), worker = job.enqueue(), host.worker("h1")
    worker.commit()
    worker.commit()
    driver.turn()

    host.restart_redis("h1")

    driver.turn()
    worker.resume()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 2, "copied": 0}


def test_a_worker_keeps_counting_while_redis_is_down(host):
    job = submit_job(host, files=1)
    job.enqueue()
    worker = host.worker("h1")
    with host.hold("h1", "while-counting") as held:
        held.wait()
        host.node("h1").kill_redis()
        host.run(host.options["lease_seconds"])
        assert "cannot renew 1 lease on h1" in host.node("h1").log()

    host.restart_redis("h1")
    worker.commit()
    assert job.applied("h1") == 1
    worker.resume()
    job.wait_and_verify()


def test_a_crash_loses_only_the_splits_committed_since_the_last_checkpoint(host):
    job = submit_job(host, files=4)
    (driver,), worker = job.enqueue(), host.worker("h1")
    for crashes in (1, 2):
        worker.commit()
        host.client("h1").save()
        worker.commit()
        driver.turn()

        host.restart_redis("h1")

        driver.turn()
        assert job.applied("h1") == crashes
        assert job.losses() == {"recounted": crashes, "copied": 0}
    worker.resume()
    job.wait_and_verify()


def test_redis_restores_the_previous_checkpoint_if_it_crashes_while_saving(host):
    job, client = submit_job(host), host.client("h1")
    job.enqueue()
    worker = host.worker("h1")
    worker.commit()
    client.save()
    worker.commit()
    client.config_set("rdb-key-save-delay", 600_000_000)  # in microseconds
    client.bgsave()
    assert client.info("persistence")["rdb_bgsave_in_progress"]

    host.restart_redis("h1")

    assert (job.applied("h1"), job.queued("h1")) == (1, 2)
    worker.resume()
    job.wait_and_verify()


def test_a_finished_job_is_recounted_if_redis_crashes_before_saving_it(host):
    job = submit_job(host)
    host.start()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 0, "copied": 0}

    host.restart_redis("h1")
    assert host.counts(job.name) == [{}]

    job.wait_until_reopened("h1")
    (outcome,) = job.wait_and_verify()
    assert outcome.losses == job.losses() == {"recounted": 3, "copied": 0}


def test_a_job_recovers_if_redis_crashes_while_loading_its_checkpoint(host):
    job, node, client = submit_job(host), host.node("h1"), host.client("h1")
    job.enqueue()
    worker = host.worker("h1")
    worker.commit()
    worker.resume()
    client.mset(dict.fromkeys(range(5000), os.urandom(1024)))
    client.save()

    # With these options, loading takes 100 s, and Redis answers clients after every key.
    node.kill_redis()
    node.start_redis("--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")
    host.wait_until(lambda: "LOADING" in node.log(), "the driver or worker gets a LOADING error")

    host.restart_redis("h1")
    job.wait_and_verify()


@pytest.mark.parametrize("name", ["job", ""], ids=["by name", "latest job"])
def test_a_command_waits_for_the_driver_to_restore_a_lost_job(host, name):
    job, node = submit_job(host), host.node("h1")
    host.start()
    job.wait()

    host.restart_redis("h1")

    assert host.ask(node, "names")["jobs"] == ["job"]
    assert host.ask(node, "top", "--job", name, "--limit", "1")["job"] == "job"


def test_a_command_waits_for_redis_to_restart_if_there_is_only_one_server(make_stepped, capsys):
    cluster = make_stepped(nodes=1, replication="single")
    node = cluster.node("h1")
    node.kill_redis()
    command = cluster.call("h1", lambda _: main(["job", "--config", str(node.config_path)]))
    cluster.run(1)
    assert command.returncode is None

    cluster.restart_redis("h1")
    cluster.run(1)
    assert command.returncode == 0
    assert capsys.readouterr().out == "{}\n"


def test_a_job_waits_while_redis_is_out_of_memory(host):
    job, client = submit_job(host), host.client("h1")
    job.enqueue()
    worker = host.worker("h1")
    worker.count()

    client.config_set("maxmemory", 1)
    worker.resume()
    host.run(1)
    assert "OOM" in host.node("h1").log()
    assert job.applied("h1") == 0

    client.config_set("maxmemory", 0)
    job.wait_and_verify()
