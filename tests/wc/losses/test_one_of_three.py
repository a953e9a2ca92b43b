"""One of three replicas rolls back, runs out of disk space or sends errors, and then catches up."""

import subprocess
from contextlib import closing

import pytest

from tests.runner.machine import require_root
from tests.wc.support.cluster import eventually
from tests.wc.support.false_server import FalseServer
from tests.wc.support.sample_job import submit_job
from wc.backends import error_counts
from wc.errors import Unavailable

APPEND_ONLY = ("--appendonly", "yes", "--appendfsync", "always")
#: Replies from a faulty server, keyed by the kind of error that the client should record.
REPLIES = {
    "MISCONF": b"-MISCONF Errors writing to the AOF file\r\n",
    "OOM": b"-OOM command not allowed\r\n",
    "READONLY": b"-READONLY You can't write against a read only replica.\r\n",
    "BUSY": b"-BUSY Redis is busy running a script\r\n",
    "LOADING": b"-LOADING Redis is loading the dataset in memory\r\n",
    "NOAUTH": b"-NOAUTH Authentication required.\r\n",
    "WRONGPASS": b"-WRONGPASS invalid username-password pair\r\n",
    "NOPERM": b"-NOPERM User worker has no permissions\r\n",
    "NOSCRIPT": b"-NOSCRIPT No matching script.\r\n",
    "protocol": b"HTTP/1.1 400 Bad Request\r\n\r\n",
    "no answer": b"$1000\r\nhalf of it",
}


@pytest.fixture
def disk(tmp_path):
    """A directory on a 1 MB file system."""
    require_root()
    folder = tmp_path / "disk"
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "faultline-test", folder], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)  # Redis may still be using it


def fill(disk):
    """Use up all free space with one file, and return its path."""
    with pytest.raises(OSError, match="No space left"):
        (disk / "filler").write_bytes(bytes(2 << 20))
    return disk / "filler"


def restart_with_options(cluster, host, *options):
    cluster.restart_redis(host, *options)
    cluster.load(cluster.node(host))


def wait_for_status(client, field, status):
    eventually(lambda: client.info("persistence")[field] == status, f"{field} is {status}")


@pytest.mark.cluster
def test_a_replica_stays_available_when_its_checkpoint_does_not_fit_on_disk(stepped, disk):
    # As on a provisioned host, configure Redis to accept writes after a failed checkpoint.
    restart_with_options(stepped, "h3", "--dir", str(disk), "--stop-writes-on-bgsave-error", "no")
    filler, client = fill(disk), stepped.client("h3")
    job = submit_job(stepped)
    job.enqueue()
    client.bgsave()
    wait_for_status(client, "rdb_last_bgsave_status", "err")

    stepped.worker("h3")
    assert [outcome.away for outcome in job.wait_and_verify()] == [[], [], []]

    filler.unlink()
    assert client.save()


@pytest.mark.cluster
def test_a_job_finishes_even_if_one_replica_cannot_extend_its_append_only_file(make_stepped, disk):
    cluster = make_stepped(adopt_after_seconds=0.5)
    restart_with_options(cluster, "h3", "--dir", str(disk), "--appendonly", "yes")
    filler, client = fill(disk), cluster.client("h3")
    client.set("padding", bytes(1 << 17))  # more than the append-only file has room for
    wait_for_status(client, "aof_last_write_status", "err")

    job = submit_job(cluster)
    job.start()
    assert [outcome.away for outcome in job.wait_and_verify("h1", "h2")] == [["h3"], ["h3"]]

    filler.unlink()
    wait_for_status(client, "aof_last_write_status", "ok")
    job.wait_and_verify()


@pytest.mark.cluster
def test_a_crashed_replica_loses_nothing_if_it_has_an_append_only_file(stepped):
    restart_with_options(stepped, "h3", *APPEND_ONLY)
    job = submit_job(stepped)
    job.enqueue()
    worker = stepped.worker("h3")
    for committed in (1, 2):
        worker.commit()
        stepped.restart_redis("h3", *APPEND_ONLY)
        assert job.applied("h3") == committed

    worker.resume()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 0, "copied": 0}


@pytest.mark.cluster
def test_a_commit_is_copied_from_a_peer_if_the_append_only_file_is_truncated(stepped):
    restart_with_options(stepped, "h3", *APPEND_ONLY)
    job, node = submit_job(stepped), stepped.node("h3")
    job.enqueue()
    worker = stepped.worker("h3")
    worker.commit()

    node.kill_redis()
    (file,) = node.folder.glob("appendonlydir/*.incr.aof")
    file.write_bytes(file.read_bytes()[:-5])  # simulate a power cut during a write
    stepped.restart_redis("h3", *APPEND_ONLY)
    assert (job.applied("h3"), job.queued("h3")) == (0, 1)

    worker.resume()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 0, "copied": 1}


@pytest.mark.cluster
@pytest.mark.parametrize("has_checkpoint", [True, False], ids=["old checkpoint", "no checkpoint"])
def test_splits_are_copied_rather_than_recounted_if_one_replica_loses_them(stepped, has_checkpoint):
    if has_checkpoint:
        stepped.client("h2").save()
    job = submit_job(stepped)
    _, driver, _ = job.enqueue()
    worker = stepped.worker("h2")
    worker.commit()
    driver.turn()

    stepped.restart_redis("h2")

    driver.turn()
    worker.resume()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 0, "copied": 1}


@pytest.mark.cluster
def test_a_split_is_not_recounted_if_a_restarting_peer_has_a_copy(make_stepped):
    cluster = make_stepped(nodes=2, adopt_after_seconds=60.0)
    job = submit_job(cluster, files=1)
    driver, worker = cluster.driver("h1"), cluster.worker("h1")
    driver.turn()
    worker.commit()
    driver.turn()
    cluster.client("h2").save()

    cluster.node("h2").kill_redis()
    cluster.restart_redis("h1")
    driver.turn()
    cluster.restart_redis("h2")

    cluster.driver("h2")
    worker.resume()
    job.wait_and_verify()
    assert job.losses()["recounted"] == 0


@pytest.mark.cluster
def test_repair_is_retried_if_its_source_crashes_just_before_the_copy(make_stepped):
    cluster = make_stepped(nodes=2, adopt_after_seconds=60.0)
    job = submit_job(cluster, files=1)
    driver, _ = job.enqueue()
    cluster.worker("h1").commit()
    cluster.client("h2").save()
    cluster.restart_redis("h1")
    driver.run_to("before-copy")

    cluster.node("h2").kill_redis()
    driver.run()
    assert job.applied("h1") == 0

    cluster.restart_redis("h2")
    driver.resume()
    job.wait_and_verify()


@pytest.mark.cluster
def test_splits_are_recounted_if_all_replicas_lose_them(stepped):
    job = submit_job(stepped, files=6)
    drivers, workers = job.enqueue(), stepped.workers()
    for driver, worker in zip(drivers, workers, strict=True):
        worker.commit()
        driver.turn()

    for host in job.spec.origins:
        stepped.restart_redis(host)

    for driver in drivers:
        driver.turn()
    workers[0].resume()
    job.wait_and_verify()
    assert job.losses() == {"recounted": 3, "copied": 0}


@pytest.mark.cluster
@pytest.mark.parametrize("kind", REPLIES)
def test_a_replica_is_unavailable_while_it_replies_with_errors(servers, kind):
    node = servers.node("h3")
    node.kill_redis()
    with closing(servers.replicas("h1", "worker")) as replicas:
        replica = replicas.by_name["h3"]
        try:
            with FalseServer(node.port, REPLIES[kind], closes=kind == "no answer"):
                with pytest.raises(Unavailable):
                    replica.job("job").status(["h1"])
                assert not replica.available()
                assert replica.failure_reason()
                errors = replica.errors.kinds()
                assert {name: error["count"] for name, error in errors.items()} == {kind: 1}
        finally:
            node.start_redis()
        eventually(replica.available, "the replica is available again")


@pytest.mark.cluster
def test_a_job_finishes_even_if_one_replica_replies_with_garbage(make_stepped):
    cluster = make_stepped(adopt_after_seconds=0.5, repair_interval_seconds=0.5)
    job = submit_job(cluster)
    cluster.node("h3").kill_redis()
    with FalseServer(cluster.node("h3").port, REPLIES["protocol"]):
        job.start()
        cluster.repair_daemon("h1")
        cluster.run(1.5, tick=0.5)  # processes save their error counts once a second
        assert "protocol" in cluster.ask(cluster.node("h1"), "state")["errors"]["h3"]
        job.wait_and_verify("h1", "h2")

    cluster.restart_redis("h3")
    job.wait_and_verify()


def test_error_counts_are_summed_across_restarts_and_processes(tmp_path):
    earlier = {"h3": {"OOM": {"count": 2, "text": "OOM first", "at": 1.0}}}
    later = {"h3": {"OOM": {"count": 1, "text": "OOM last", "at": 2.0}}}
    error_counts.ErrorFile(tmp_path, "driver").write(earlier)
    error_counts.ErrorFile(tmp_path, "driver").write(later)
    error_counts.ErrorFile(tmp_path, "worker-0").write(earlier)
    total = error_counts.read(tmp_path)["h3"]["OOM"]
    assert (total["count"], total["text"]) == (5, "OOM last")


def test_a_file_of_error_counts_without_a_message_is_ignored(tmp_path):
    path = tmp_path / error_counts.FOLDER / "driver"
    path.parent.mkdir()
    path.write_text('{"h3": {"OOM": {"count": 2, "at": 1.0}}}')
    assert error_counts.read(tmp_path) == {}
