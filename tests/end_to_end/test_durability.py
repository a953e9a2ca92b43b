"""A change of durability restarts Redis into another file: what it holds has to be there."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.netns import TestCluster, netns_cluster, poll

pytestmark = pytest.mark.cluster


def test_results_survive_every_change_of_durability(tmp_path: Path) -> None:
    # Given a counted job on a single replica, whose input is gone: it could not be counted again
    tmp_path.chmod(0o755)
    folder = Path(f"/var/tmp/{tmp_path.name}-durability")
    folder.mkdir()
    text = folder / "a.txt"
    text.write_text("one two two three three three " * 1000)
    try:
        with netns_cluster(tmp_path, hosts=1, redis={"checkpoint_seconds": 1}) as cluster:
            cluster.fab("provision")
            cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", "kept")
            text.unlink()
            before = cluster.json("top")
            assert before["words"][0] == ["three", 3000]
            # Expect the driver to have begun checkpoints, and status to know what they cost
            poll(lambda: "h1" in cluster.json("status")["checkpoints"])
            checkpoint = cluster.json("status")["checkpoints"]["h1"][-1]
            assert (checkpoint["error"], checkpoint["bytes"] > 0) == ("", True)
            assert "h1: checkpoint " in cluster.fab("status").stdout
            for change in ({"durability": "none"}, {"durability": "aof"}):
                # If the inventory's durability changes
                cluster.edit(lambda document, c=change: document["redis"].update(c))
                pid = cluster.programs("h1")["redis"]
                cluster.fab("provision")
                # Expect Redis to have been restarted, with all it held
                assert cluster.programs("h1")["redis"] != pid
                assert cluster.json("top") == before
                _save_by_hand(cluster)
            # If it changes while Redis is down, or all of the host's programs. Expect the same
            control = f"env/bin/supervisorctl -c {cluster.folder('h1')}/etc/supervisord.conf"
            for durability, what in (("checkpoint", "shutdown"), ("aof", "stop redis")):
                cluster.edit(lambda document, d=durability: document["redis"].update(durability=d))
                cluster.connector("h1").run(f"{cluster.folder('h1')}/{control} {what}")
                poll(lambda: "redis" not in cluster.programs("h1"))
                cluster.fab("provision")
                poll(lambda: "redis" in cluster.programs("h1"))
                assert cluster.json("top") == before
    finally:
        text.unlink(missing_ok=True)
        folder.rmdir()


def _save_by_hand(cluster: TestCluster) -> None:
    """`fab checkpoint`: what it says, when it fails too. The file is Redis' alone."""
    dump = cluster.folder("h1") / "redis" / "dump.rdb"
    durability = cluster.inventory.redis.durability
    answer = cluster.json("checkpoint", "--host", "h1")
    assert answer["checkpoints"]["h1"]["bytes"] == dump.stat().st_size
    assert dump.stat().st_mode & 0o777 == 0o600
    if durability == "aof":
        assert "append-only file" in answer["meaning"]
        # Given that it cannot be written
        dump.unlink()
        (dump / "in the way").mkdir(parents=True)
        said = cluster.fab("checkpoint", code=1).stdout
        assert "h1: checkpoint failed: Error moving temp DB file" in said
        shutil.rmtree(dump)


def test_a_damaged_append_only_file_is_set_aside_and_filled_again(
    tmp_path: Path, folder: Path
) -> None:
    # Given a counted job on two replicas that append what they do to a file
    text = folder / "a.txt"
    text.write_text("one two two three three three " * 1000)
    with netns_cluster(
        tmp_path, hosts=2, redis={"durability": "aof"}, workers={"per_host": 1}
    ) as cluster:
        cluster.fab("provision")
        cluster.fab("start-job", "--input", str(text), "--name", "kept")
        data = cluster.folder("h2") / "redis"

        def damage(change: Callable[[bytes], bytes]) -> None:
            pid = cluster.programs("h2")["redis"]
            os.kill(pid, signal.SIGSTOP)
            (file,) = (data / "appendonlydir").glob("*.incr.aof")
            file.write_bytes(change(file.read_bytes()))
            os.kill(pid, signal.SIGKILL)
            poll(lambda: cluster.programs("h2").get("redis") != pid)

        def filled() -> bool:
            return bool(cluster.json("status")["converged"]) and cluster.all_run("h2")

        # If the end of the last command is missing; expect Redis to do without that command
        damage(lambda content: content[:-3])
        poll(filled)
        assert not list(data.glob("*.damaged-*"))
        # If a power cut has left zeros there, and half a checkpoint; expect the same
        (data / "temp-1.rdb").touch()
        damage(lambda content: content[:-3] + bytes(100_000))
        poll(filled)
        assert not (data / "temp-1.rdb").exists()
        # If something else stands in its middle; expect `provision` to keep the file under another
        # name, and the peer to fill the replica
        damage(lambda content: content.replace(b"\r\n*", b"\r\nx", 1))
        log = data.parent / "log/redis.log"
        poll(lambda: "Bad file format reading the append only file" in log.read_text())
        shown = cluster.fab("provision", "--limit", "h2").stdout
        assert f"set the damaged {data}/appendonlydir aside" in shown
        assert len(list(data.glob("appendonlydir.damaged-*"))) == 1
        poll(filled)
        assert cluster.json("verify", "--job", "kept")["verdict"] == "valid"
        # If that Redis sits out for a while, and its data are to have another form afterwards
        for change in (
            {"replication": "single"},
            {"replication": "crdt", "durability": "checkpoint"},
        ):
            cluster.edit(lambda document, c=change: document["redis"].update(c))
            cluster.fab("provision")
        # Expect it to take part again
        assert "redis" in cluster.programs("h2")
