"""One of three Redis has a full disk, goes back in time or answers with errors: it is filled again,
and nobody ends of it."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.machine import require_root
from tests.wc.losses.jobs import Job, restart
from tests.wc.support.cluster import Cluster, Node, eventually
from tests.wc.support.false_server import FalseServer
from wc.backends.api import Unavailable
from wc.backends.error_counts import ErrorFile, read
from wc.backends.redis.keys import JobKeys

pytestmark = pytest.mark.cluster

#: As provisioned: a checkpoint that fails refuses no writes.
LIKE_PROVISIONED = ("--stop-writes-on-bgsave-error", "no")


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of 4 MB."""
    require_root()
    folder = tmp_path / "disk"
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "faultline-test", folder], check=True)
    yield folder
    subprocess.run(["umount", "-l", folder], check=True)  # Redis is still in it


def fill(disk: Path) -> Path:
    """Leave no room; the file to delete."""
    filler = disk / "filler"
    with filler.open("wb", buffering=0) as file:
        try:
            while file.write(bytes(65536)):
                pass
        except OSError:
            return filler
    raise AssertionError(f"{disk} is endless")


@pytest.fixture
def moved(three: Cluster) -> Iterator[Node]:
    """h3, whose Redis a test starts elsewhere; it goes back with what it had before."""
    node = three.node("h3")
    yield node
    restart(node)


def test_the_disk_is_full_during_a_checkpoint(
    three: Cluster, moved: Node, disk: Path, tmp_path: Path
) -> None:
    restart(moved, "--dir", str(disk), *LIKE_PROVISIONED)
    three.load(moved)
    filler = fill(disk)
    job, client = Job(three, "full", tmp_path / "in"), three.client("h3")
    job.start()
    job.until_applied(0, "h3")
    # If a checkpoint fails in the middle of a job; expect the job to go on, with that Redis too
    client.bgsave()
    eventually(
        lambda: client.info("persistence")["rdb_last_bgsave_status"] == "err", "no room to save"
    )
    job.ends()
    # And the next checkpoint to succeed once there is room
    filler.unlink()
    assert client.save()


def test_the_disk_is_full_of_an_append_only_file(
    three: Cluster, moved: Node, disk: Path, tmp_path: Path
) -> None:
    restart(moved, "--dir", str(disk), "--appendonly", "yes")
    three.load(moved)
    filler = fill(disk)
    job, client = Job(three, "append", tmp_path / "in"), three.client("h3")
    job.start()
    # If Redis cannot write down what it is told; expect it to refuse that, and the others to go on
    eventually(
        lambda: client.info("persistence")["aof_last_write_status"] == "err", "no room to append"
    )
    key = JobKeys(job.name).published
    eventually(lambda: three.client("h1").exists(key), "the others end the job")
    # ... and it to be filled once there is room
    filler.unlink()
    job.ends()


def test_an_append_only_file_that_ends_too_early(
    three: Cluster, moved: Node, disk: Path, tmp_path: Path
) -> None:
    job = Job(three, "tail", tmp_path / "in")
    restart(moved, "--dir", str(disk), "--appendonly", "yes", "--appendfsync", "always")
    three.load(moved)
    job.start()
    job.until_applied(0, "h3")
    # Given the end of the last write cut off, as by a power cut
    moved.kill_redis()
    (tail,) = (disk / "appendonlydir").glob("*.incr.aof")
    tail.write_bytes(tail.read_bytes()[:-5])
    # Expect Redis to start with what is before it, and the peers to give it the rest
    moved.start_redis("--dir", str(disk), "--appendonly", "yes")
    assert moved.server is not None
    client: redis.Redis = three.client("h3")
    eventually(lambda: client.exists(JobKeys(job.name).manifest), "Redis has the job")
    assert job.ends()["recounted"] == 0


@pytest.mark.parametrize("what", ["older", "empty"])
def test_one_is_back_with_less_while_its_peers_are_ahead(
    three: Cluster, tmp_path: Path, what: str
) -> None:
    job, node = Job(three, what, tmp_path / "in"), three.node("h2")
    job.start()
    job.until_applied(0, "h2")
    # If one Redis goes back to what it was before the job
    node.kill_redis()
    if what == "empty":
        (node.folder / "dump.rdb").unlink()
    node.start_redis()
    lost = job.ends()
    # Expect nothing to be counted again, as its peers have it, and what it lost to be copied
    assert lost["recounted"] == 0
    assert lost["copied"] > 0
    if what == "empty":
        three.load(node)


def test_all_three_at_once(three: Cluster, tmp_path: Path) -> None:
    job = Job(three, "all", tmp_path / "in")
    job.start()
    for node in three.nodes:
        job.until_applied(0, node.name)
    # If all are killed in the middle of a job, and none has saved any of it
    for node in three.nodes:
        node.kill_redis()
    for node in three.nodes:
        node.start_redis()
    # Expect it to be counted again
    job.ends()


#: By kind, what a server answers with.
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


@pytest.mark.parametrize("kind", REPLIES)
def test_a_replica_that_answers_so_is_away_until_it_answers_well(three: Cluster, kind: str) -> None:
    node = three.node("h3")
    assert node.server is not None
    node.kill_redis()
    with FalseServer(node.port, REPLIES[kind], closes=kind == "no answer"):
        replica = three.replicas("h1", "worker").by_name["h3"]
        # Given a server that answers so; expect the call to fail, counted and with its words
        with pytest.raises(Unavailable):
            replica.job("none").status(["h1"])
        assert not replica.available()
        assert replica.failure_reason()
        assert [(k, one["count"]) for k, one in replica.errors.kinds().items()] == [(kind, 1)]
    # If Redis is there again; expect that to be found out
    node.start_redis()
    eventually(replica.available, "the replica is well")
    replica.close()


def test_a_job_goes_on_beside_one_and_nobody_ends(three: Cluster, tmp_path: Path) -> None:
    node, job = three.node("h3"), Job(three, "beside", tmp_path / "in")
    repair = three.spawn(three.nodes[0], "replication.anti_entropy")
    node.kill_redis()
    with FalseServer(node.port, REPLIES["protocol"]):
        # Given a job beside a server that answers with garbage; expect that to be counted
        job.start()
        eventually(
            lambda: "protocol" in three.ask(three.nodes[0], "state")["errors"].get("h3", {}),
            "the errors of h3 are counted",
        )
        # ... and the job to end on the others
        for other in three.nodes[:2]:
            eventually(lambda o=other: three.outcome(o, job.name), f"{other.name} ends the job")
    node.start_redis()
    # Expect the job to end on all, exactly, and every process to live
    job.ends()
    assert repair.poll() is None
    assert all(process.poll() is None for n in three.nodes for process in n.processes)


def test_counts_go_on_after_a_restart_and_add_up(tmp_path: Path) -> None:
    one = {"h3": {"OOM": {"count": 2, "text": "OOM first", "at": 1.0}}}
    two = {"h3": {"OOM": {"count": 1, "text": "OOM last", "at": 2.0}}}
    ErrorFile(tmp_path, "driver").write(one)
    ErrorFile(tmp_path, "driver").write(two)
    ErrorFile(tmp_path, "worker-0").write(one)
    assert read(tmp_path) == {"h3": {"OOM": {"count": 5, "text": "OOM last", "at": 2.0}}}
