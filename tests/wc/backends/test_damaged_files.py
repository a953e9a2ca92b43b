"""Before Redis starts, damage to any of the files that it wrote is found and set aside."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest
import redis

from faultline_common.files.file_locks import locked
from tests.wc.support.cluster import REPOSITORY, eventually
from tests.wc.support.disk import damage_file
from wc.backends.redis import append_only_log, log_checksums, rdb_checksum, start

pytestmark = pytest.mark.cluster

AOF = 'appendonly yes\nappendfsync always\nsave ""\n'


@contextmanager
def server(folder):
    """Start Redis as a provisioned host does, yield a client, and then kill Redis."""
    config = folder.parent / "redis.conf"
    config.write_text(f"port 0\nunixsocket {folder.parent}/socket\ndir {folder}\n{AOF}")
    command = [sys.executable, "-m", start.__name__, folder, "redis-server", config]
    client = redis.Redis(unix_socket_path=f"{folder.parent}/socket")

    def is_ready():
        assert process.poll() is None
        try:
            return client.ping()
        except redis.ConnectionError:
            return False

    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.DEVNULL) as process, client:
        try:
            eventually(is_ready, "Redis is ready")
            yield client
        finally:
            process.kill()
    with locked(folder):  # the last checksum has been recorded
        pass


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """The data of a killed Redis, with a checkpoint and a log that has been rewritten once."""
    folder = tmp_path_factory.mktemp("saved") / "redis"
    folder.mkdir()
    with server(folder) as client:
        client.set("base", 1)
        client.save()
        client.bgrewriteaof()
        eventually(lambda: not client.info()["aof_rewrite_in_progress"], "the log is rewritten")
        client.set("first", 2)
        client.pipeline().set("second", 3).set("third", b"\r\n*1\r\n\0").execute()
    return folder


@pytest.fixture
def data(saved, tmp_path):
    return shutil.copytree(saved, tmp_path / "redis")


def repair(folder, *, has_saved_results=True):
    """Repair the files, and return the names of the copies that have been set aside."""
    start.repair_files(folder, has_log=True, has_saved_results=has_saved_results)
    return sorted(path.name for path in folder.glob("*.damaged-*"))


def each_damage(path, *, truncate):
    """Damage each byte of a file in turn, and yield after each."""
    original = path.read_bytes()
    for position in range(0, 8 * len(original), 8 if truncate else 7):
        damage_file(path, position, truncate=truncate)
        yield position
        with path.open("r+b") as file:
            file.write(original)


def is_rejected(folder):
    try:
        append_only_log.check_and_trim(folder / "appendonlydir")
    except append_only_log.Damaged:
        return True
    return False


def test_a_restart_after_a_kill_keeps_every_write(data):
    with server(data) as client:
        assert sorted(client.keys()) == [b"base", b"first", b"second", b"third"]
    assert repair(data) == []


@pytest.mark.parametrize("truncate", [False, True], ids=["flip", "truncation"])
def test_any_damage_to_a_checkpoint_is_found(data, truncate):
    path = data / "dump.rdb"
    assert rdb_checksum.is_intact(path)
    assert not [at for at in each_damage(path, truncate=truncate) if rdb_checksum.is_intact(path)]


def test_a_checkpoint_of_many_blocks_is_verified(data):
    with server(data) as client:
        client.config_set("rdbcompression", "no")
        client.set("large", bytes(range(251)) * 5000)
        client.save()
    assert repair(data) == []

    damage_file(data / "dump.rdb", 1 << 20)
    assert repair(data) == ["dump.rdb.damaged-1"]


def test_a_checkpoint_whose_checksum_is_zero_is_not_trusted(data):
    """Redis would load it without verifying it."""
    path = data / "dump.rdb"
    path.write_bytes(path.read_bytes()[:-8] + bytes(8))
    assert repair(data) == ["dump.rdb.damaged-1"]


@pytest.mark.parametrize(
    ("file", "truncate"),
    [("*.incr.aof", False), ("*.manifest", False), ("*.manifest", True), ("*.base.rdb", True)],
)
def test_any_damage_to_the_log_is_found(data, file, truncate):
    (path,) = data.glob(f"appendonlydir/{file}")
    assert not [at for at in each_damage(path, truncate=truncate) if not is_rejected(data)]


@pytest.mark.parametrize("truncate", [False, True], ids=["flip", "truncation"])
def test_damage_to_the_checksums_does_not_cost_the_log(data, truncate):
    (path,) = data.glob("appendonlydir/*.crc")
    assert not [at for at in each_damage(path, truncate=truncate) if is_rejected(data)]


@pytest.mark.parametrize("zeros", [0, 100])
def test_a_log_that_ends_early_keeps_its_complete_writes_and_can_be_extended(data, zeros):
    (path,) = data.glob("appendonlydir/*.incr.aof")
    path.write_bytes(path.read_bytes()[:-5] + bytes(zeros))

    with server(data) as client:
        client.set("fourth", "x" * 200)

    with server(data) as client:
        assert sorted(client.keys()) == [b"base", b"first", b"fourth"]


def test_a_log_with_a_gap_between_its_files_is_set_aside(data):
    with server(data) as client:
        client.config_set("rdb-key-save-delay", 1_000_000)  # in microseconds
        client.bgrewriteaof()
        client.set("fourth", 4)
        client.shutdown(nosave=True)
    first, _ = sorted(data.glob("appendonlydir/*.incr.aof"))
    assert repair(data) == []

    first.write_bytes(b"")
    assert repair(data) == ["appendonlydir.damaged-1"]


@pytest.mark.parametrize("zeros", [0, 100])
def test_a_power_cut_as_a_rewrite_begins_does_not_cost_the_log(data, zeros):
    """Redis syncs the manifest that lists the new file before it syncs the end of the old one."""
    with server(data) as client:
        client.config_set("rdb-key-save-delay", 1_000_000)  # in microseconds
        client.bgrewriteaof()
        client.set("fourth", 4)
        client.shutdown(nosave=True)
    first, second = sorted(data.glob("appendonlydir/*.incr.aof"))
    first.write_bytes(first.read_bytes()[:-5] + bytes(zeros))
    second.write_bytes(bytes(zeros))

    with server(data) as client:
        client.set("fifth", 5)

    with server(data) as client:
        assert sorted(client.keys()) == [b"base", b"fifth", b"first"]


def test_checksums_of_a_deleted_log_are_not_applied_to_a_new_one_with_its_name(tmp_path):
    folder = tmp_path / "redis"
    folder.mkdir()
    with server(folder) as client:
        client.set("old", 1)
    for path in folder.glob("appendonlydir/*"):
        if path.suffix != log_checksums.SUFFIX:
            path.unlink()

    with server(folder) as client:
        client.set("new", "x" * 200)
    assert repair(folder) == []


def test_the_checksums_are_left_to_a_command_that_is_deleting_the_log(data):
    """`fab wipe-redis` fails if a file disappears after it has been listed."""
    follower = log_checksums.LogFollower(data)
    follower.step()
    (log,) = data.glob("appendonlydir/*.incr.aof")
    log.unlink()
    follower.step()
    assert log.with_name(log.name + log_checksums.SUFFIX).exists()


def test_a_log_whose_checksums_are_missing_is_loaded_and_then_protected(data):
    (records,) = data.glob(f"appendonlydir/*{log_checksums.SUFFIX}")
    records.unlink()
    with server(data) as client:
        assert client.get("first") == b"2"

    log = records.with_suffix("")
    log.write_bytes(log.read_bytes().replace(b"first", b"firsu"))
    assert repair(data) == ["appendonlydir.damaged-1"]


def test_a_damaged_manifest_is_set_aside_even_if_the_log_is_not_in_use(data):
    damage_file(data / "appendonlydir" / append_only_log.MANIFEST, 0)
    start.repair_files(data, has_log=False, has_saved_results=True)
    assert not (data / "appendonlydir").exists()


@pytest.mark.parametrize(
    ("has_saved_results", "copies"), [(True, ["1", "latest"]), (False, ["1", "2", "3"])]
)
def test_a_damaged_copy_is_replaced_only_if_results_are_saved_elsewhere(
    tmp_path, has_saved_results, copies
):
    for _ in range(3):
        (tmp_path / "dump.rdb").write_text("damaged")
        names = repair(tmp_path, has_saved_results=has_saved_results)
    assert names == [f"dump.rdb.damaged-{copy}" for copy in copies]
