"""Each `durability` setting preserves as much data as docs/explanation/replication.md promises.

The cluster has a single host, so repair cannot hide a loss. The tests are ordered so that the
setting changes as rarely as possible.
"""

import os
import platform
import signal
import sys
from contextlib import contextmanager, suppress

import pytest
from redis import RedisError

from cgroups import processes
from provision.agent.programs import lifecycle
from provision.host.facts import Facts
from provision.host.probes.stored_config import StoredConfig
from provision.host.redis_users import USERS
from provision.host.secrets.secret_files import Key
from provision.host.site import Site
from tests.end_to_end.support import admin
from tests.runner.large import large
from tests.support.disks import give_disks
from tests.support.netns import netns_cluster, poll, unique_name, write_inventory
from tests.wc.support.disk import damage_file
from wc.backends.redis import log_checksums

#: The [redis] settings to test. With durability = "none", `checkpoint_seconds` must be ignored.
NONE = {"durability": "none", "checkpoint_seconds": 1}
RARE_CHECKPOINTS = {"durability": "checkpoint", "checkpoint_seconds": 3600}
FREQUENT_CHECKPOINTS = {"durability": "checkpoint", "checkpoint_seconds": 1}
AOF = {"durability": "aof", "aof_fsync": "always"}
COUNTS = [["three", 3], ["two", 2], ["one", 1]]
#: How long Redis pauses after saving each key, so that a background save never finishes.
KEY_MICROSECONDS = 600_000_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, public):
    """A host with a finished job. The input is deleted, so that it cannot be recounted."""
    folder = tmp_path_factory.mktemp("durability")
    with netns_cluster(folder, 1, redis=RARE_CHECKPOINTS, workers={"per_host": 1}) as cluster:
        give_disks(cluster, "128MiB")
        cluster.fab("provision")
        text = public / "durability.txt"
        text.write_text("one two two three three three")
        cluster.fab("start-job", "--input", str(text), "--name", "kept")
        text.unlink()
        yield cluster


def configure(cluster, settings):
    """Switch the host to these [redis] settings if necessary, and check that its job survives."""
    if all(getattr(cluster.inventory.redis, key) == value for key, value in settings.items()):
        return
    before = redis_pid(cluster)
    cluster.edit(lambda document: document.update(redis=settings))
    notes = " ".join(cluster.json("provision").get("notes", []))
    assert ("checkpoint_seconds has no effect" in notes) == (settings is NONE)
    assert redis_pid(cluster) != before
    assert cluster.json("top")["words"] == COUNTS
    poll(lambda: cluster.all_run("h1"))


def redis_pid(cluster):
    """Return the PID of Redis, or None if it is down or still loading its data."""
    try:
        client = admin(cluster, "h1")
        return client.ping() and client.info("server")["process_id"]
    except RedisError:
        return None


@contextmanager
def failing_checkpoints(cluster):
    """Make checkpoints fail during the block, by putting a directory in place of dump.rdb."""
    dump = cluster.folder("h1") / "redis/dump.rdb"

    def is_blocked():
        dump.unlink(missing_ok=True)
        with suppress(FileExistsError):  # Redis may have just saved another checkpoint
            dump.mkdir()
        return dump.is_dir()

    poll(is_blocked)
    try:
        yield
    finally:
        dump.rmdir()


def await_restart(cluster, old_pid):
    poll(lambda: redis_pid(cluster) not in (None, old_pid) and cluster.all_run("h1"))


def damage_append_only_file(cluster, change):
    """Replace the append-only file's contents with ``change(contents)``, and kill Redis."""
    redis = processes.look(redis_pid(cluster))
    redis.send(signal.SIGSTOP)
    poll(lambda: processes.look(redis.pid).state == "T")
    (file,) = (cluster.folder("h1") / "redis/appendonlydir").glob("*.incr.aof")
    file.write_bytes(change(file.read_bytes()))
    redis.send(signal.SIGKILL)


@pytest.mark.cluster
@pytest.mark.parametrize("fault", ["power-cut", "kill-redis"])
@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        pytest.param(RARE_CHECKPOINTS, {b"saved"}, id="checkpoint"),
        pytest.param(NONE, {b"saved"}, id="none"),
        pytest.param(AOF, {b"saved", b"later", b"last"}, id="aof"),
    ],
)
def test_a_crash_loses_only_the_writes_that_the_durability_setting_allows(
    cluster, settings, kept, fault
):
    configure(cluster, settings)
    key, redis = f"{settings['durability']}:{fault}", admin(cluster, "h1")
    redis.sadd(key, "saved")
    cluster.fab("checkpoint")
    redis.sadd(key, "later")
    if fault == "power-cut":
        # Cut the power in the middle of the next checkpoint or log rewrite.
        redis.config_set("rdb-key-save-delay", KEY_MICROSECONDS)
        redis.execute_command("BGREWRITEAOF" if settings is AOF else "BGSAVE")
    redis.sadd(key, "last")
    before = redis_pid(cluster)

    cluster.fab(fault)

    await_restart(cluster, before)
    assert admin(cluster, "h1").smembers(key) == kept


@large
@pytest.mark.cluster
def test_durability_can_change_while_the_host_is_shut_down(cluster):
    configure(cluster, AOF)
    supervisord = int((cluster.folder("h1") / "run/supervisord.pid").read_text())
    os.kill(supervisord, signal.SIGTERM)
    poll(lambda: not processes.look(supervisord).is_alive)
    configure(cluster, FREQUENT_CHECKPOINTS)


@pytest.mark.cluster
def test_fab_status_shows_periodic_checkpoints(cluster):
    configure(cluster, FREQUENT_CHECKPOINTS)
    history = cluster.folder("h1") / "jobs/.checkpoints.json"
    history.unlink(missing_ok=True)
    admin(cluster, "h1").incr("changes")
    poll(history.exists)

    checkpoint = cluster.json("status")["checkpoints"]["h1"][-1]
    assert checkpoint["error"] == ""
    assert checkpoint["bytes"] > 0
    assert "h1: checkpoint " in cluster.fab("status", "--all").stdout


@pytest.mark.cluster
def test_the_driver_logs_a_failed_checkpoint(cluster):
    configure(cluster, FREQUENT_CHECKPOINTS)
    with failing_checkpoints(cluster):
        admin(cluster, "h1").incr("changes")
        poll(lambda: "checkpoint failed" in (cluster.folder("h1") / "log/driver.log").read_text())


@pytest.mark.cluster
def test_durability_can_change_while_redis_is_stopped(cluster):
    configure(cluster, FREQUENT_CHECKPOINTS)
    lifecycle.stop(str(cluster.folder("h1")), ["redis"])
    configure(cluster, AOF)


@pytest.mark.cluster
def test_a_checkpoint_file_is_readable_only_by_its_owner(cluster):
    configure(cluster, AOF)
    answer = cluster.json("checkpoint", "--host", "h1")
    dump = (cluster.folder("h1") / "redis/dump.rdb").stat()
    assert answer["checkpoints"]["h1"]["bytes"] == dump.st_size
    assert dump.st_mode & 0o777 == 0o600
    assert "append-only file" in answer["meaning"]


@pytest.mark.cluster
def test_fab_checkpoint_shows_the_redis_error_if_saving_fails(cluster):
    configure(cluster, AOF)
    with failing_checkpoints(cluster):
        output = cluster.fab("checkpoint", code=1).stdout
    assert "h1: checkpoint failed: Error moving temp DB file" in output


@pytest.mark.cluster
@pytest.mark.parametrize("zeros", [0, 100_000])
def test_redis_starts_after_a_torn_write_to_the_append_only_file(cluster, zeros):
    """A power cut can leave half a command, trailing zeros and an unfinished checkpoint."""
    configure(cluster, AOF)
    unfinished = cluster.folder("h1") / "redis/temp-1.rdb"
    unfinished.touch()
    key, redis, before = f"torn:{zeros}", admin(cluster, "h1"), redis_pid(cluster)
    redis.sadd(key, "complete")
    redis.sadd(key, "torn")

    damage_append_only_file(cluster, lambda content: content[:-3] + bytes(zeros))

    await_restart(cluster, before)
    assert admin(cluster, "h1").sismember(key, "complete")
    assert not unfinished.exists()


@pytest.mark.cluster
def test_status_names_the_command_for_a_log_that_only_redis_rejects(cluster):
    """The last tests empty Redis, so no others can use the cluster after them."""
    configure(cluster, AOF)
    data, log = cluster.folder("h1") / "redis", cluster.folder("h1") / "log/redis.log"
    damage_append_only_file(cluster, lambda content: content + b"*1\r\n$3\r\nXYZ\r\n")
    poll(lambda: "Unknown command 'XYZ'" in log.read_text())

    status = cluster.fab("status", code=(1, 2)).stdout
    assert "h1: Redis cannot read its data files. Run `fab provision`." in status
    assert f"set the damaged {data}/appendonlydir aside" in cluster.fab("provision").stdout

    assert len(list(data.glob("appendonlydir.damaged-*"))) == 1
    assert redis_pid(cluster)


@pytest.mark.cluster
def test_a_flipped_bit_in_the_log_is_set_aside_instead_of_being_served(cluster):
    configure(cluster, AOF)
    before = redis_pid(cluster)
    admin(cluster, "h1").set("balance", "1000000")
    (file,) = (cluster.folder("h1") / "redis/appendonlydir").glob("*.incr.aof")
    poll(lambda: log_checksums.recorded_size(file) == file.stat().st_size)

    damage_append_only_file(cluster, lambda content: content.replace(b"1000000", b"3000000"))

    await_restart(cluster, before)
    assert admin(cluster, "h1").get("balance") is None
    assert "redis/appendonlydir.damaged-1" in cluster.fab("status").stdout


@pytest.mark.cluster
def test_provision_starts_redis_in_one_run_if_its_checkpoint_is_damaged(cluster):
    configure(cluster, RARE_CHECKPOINTS)
    cluster.fab("stop", "--host", "h1", "--process", "redis")
    damage_file(cluster.folder("h1") / "redis/dump.rdb", 8000)

    cluster.fab("provision")

    assert "redis/dump.rdb.damaged-1" in cluster.fab("status").stdout


def test_provision_updates_wc_json_before_converting_redis_data(tmp_path):
    """The conversion needs the local Redis to be in wc.json, but h2's old file lists only h1."""
    document = {"cluster": {"name": unique_name(), "connection": "netns", "hosts": 2}}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    site = Site(inventory, inventory.host("h2"), dict.fromkeys(USERS, Key.of(b"password")))
    facts = Facts(
        python=sys.version_info[:3],
        machine=platform.machine(),
        server_banner="Redis server v=7.0.15",
        append_only="yes",
        config=StoredConfig.decode({"replicas": [{"host": "h1"}]}),
    )

    steps = [getattr(action, "reason", "") for action in site.install_files(facts)]

    conversion = steps.index("convert Redis data for durability = checkpoint")
    assert any("etc/wc.json" in step for step in steps[:conversion])
