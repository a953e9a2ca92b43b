"""`[cluster] disk`: no change of the key, no reboot and no interruption hides or loses data."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import psutil
import pytest

from provision.host import namespaces
from tests.disks import devices, give_disks, killed_in_copy
from tests.faults.test_process_tree import lives
from tests.netns import TestCluster, netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs")]


def test_counts_outlast_each_move(tmp_path: Path) -> None:
    """Given a Redis that saves nothing by itself, and a key that no job could bring back."""
    with netns_cluster(tmp_path, 1, redis={"durability": "none"}) as cluster:
        folder = cluster.folder("h1")
        cluster.fab("provision")
        cluster.fab("start-job", "--input", os.__file__)
        redis(cluster, "set", "mine", "kept")

        def provision_keeps_all() -> None:
            cluster.fab("provision")
            assert redis(cluster, "get", "mine") == "kept"
            assert cluster.json("verify")["verdict"] == "valid"
            assert not list(folder.rglob("half"))
            assert cluster.json("provision")["hosts"]["h1"]["changed"] == 0

        def move_is_killed(size: int, copies: int) -> None:
            cluster.fab("checkpoint")
            namespaces.kill_processes(namespaces.of_cluster(cluster.name))
            move = f"{folder}/env/bin/python -I -m faults.host.disk move {folder} {size}"
            killed_in_copy(move, tmp_path, copies)

        # If the key is added, or changed.
        give_disks(cluster, "128MiB")
        assert "move data" in cluster.fab("provision", "--check").stdout
        assert not devices(cluster)
        provision_keeps_all()
        large = folder / "jobs/large"
        large.write_bytes(b"x" * (60 << 20))
        give_disks(cluster, "64MiB")
        assert "Set disk =" in cluster.fab("provision", code=1).stdout
        assert cluster.all_run("h1")
        large.unlink()
        provision_keeps_all()
        assert (folder / "disk.img").stat().st_size == 64 << 20

        # If the checkpoint of a killed Redis is still being written at a power cut.
        redis(cluster, "config", "set", "rdb-key-save-delay", "600000000")
        redis(cluster, "bgsave", "schedule")
        server = psutil.Process(cluster.programs("h1")["redis"])
        poll(server.children)
        (checkpoint,) = server.children()
        cluster.fab("kill-redis")
        cluster.fab("power-cut")
        assert not lives(checkpoint)
        poll(lambda: cluster.all_run("h1"))

        # If the machine reboots.
        namespaces.remove(cluster.inventory)
        subprocess.run(["umount", folder / "disk"], check=True)
        provision_keeps_all()

        # If a move to the machine's disk is killed, and the key stays.
        move_is_killed(0, 3)
        provision_keeps_all()

        # If the key is removed. A program may have stored its folder's real path.
        real = (folder / "redis/dump.rdb").resolve()
        give_disks(cluster, None)
        provision_keeps_all()
        assert real.exists()
        assert not devices(cluster)
        assert not (folder / "disk.img").exists()

        # If a move to a new disk is killed, and the key is gone.
        move_is_killed(64 << 20, 2)
        provision_keeps_all()

        give_disks(cluster, "64MiB")
        provision_keeps_all()
    assert not devices(cluster)
    assert cluster.name not in Path("/proc/self/mountinfo").read_text()
    assert not folder.exists()


def redis(cluster: TestCluster, *words: str) -> str:
    folder = cluster.folder("h1")
    secret = (folder / "etc/secrets/admin").read_text().strip()
    client = ["redis-cli", "-s", f"{folder}/redis/reader.sock", "--user", "admin", *words]
    environment = os.environ | {"REDISCLI_AUTH": secret}
    return subprocess.check_output(client, env=environment, text=True).strip()
