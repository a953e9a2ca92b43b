"""A host's data survives every change to `[cluster] disk`, even if the change is interrupted."""

import os
import subprocess
from pathlib import Path

import psutil
import pytest

from cgroups import processes
from provision.agent.dedicated_disk import ManageDisk
from provision.host import namespaces
from tests.provision.support import MINIMAL, provision, run_only, wait_for_programs
from tests.support.disks import devices, give_disks, killed_in_copy
from tests.support.netns import netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs")]


def redis_cli(cluster, *words):
    folder = cluster.folder("h1")
    password = (folder / "etc/secrets/admin").read_text().strip()
    command = ["redis-cli", "-s", f"{folder}/redis/reader.sock", "--user", "admin", *words]
    environment = os.environ | {"REDISCLI_AUTH": password}
    return subprocess.check_output(command, env=environment, text=True).strip()


def test_unsaved_redis_data_survives_when_a_disk_is_added(tmp_path):
    with netns_cluster(tmp_path, 1, redis={"durability": "none"}, **MINIMAL) as cluster:
        provision(cluster)
        redis_cli(cluster, "set", "key", "kept")
        job_file = cluster.folder("h1") / "jobs/.file"
        job_file.write_text("kept")

        give_disks(cluster, "64MiB")
        provision(cluster)
        assert redis_cli(cluster, "get", "key") == job_file.read_text() == "kept"
        assert provision(cluster, check=True).changed == 0

        # A power cut kills the checkpoint process, even if its Redis server has already died.
        wait_for_programs(cluster)
        redis_cli(cluster, "config", "set", "rdb-key-save-delay", "600000000")
        redis_cli(cluster, "bgsave", "schedule")
        server = psutil.Process(cluster.programs("h1")["redis"])
        poll(server.children)
        (checkpoint,) = server.children()
        cluster.fab("kill-redis")
        cluster.fab("power-cut")
        assert not processes.look(checkpoint.pid).is_alive
        wait_for_programs(cluster)

    assert not devices(cluster)
    assert cluster.name not in Path("/proc/self/mountinfo").read_text()
    assert not cluster.folder("h1").exists()


@pytest.fixture(scope="module")
def small_cluster(tmp_path_factory):
    """One host with a disk. It runs only `sleep`, so it is cheap to restart."""
    with netns_cluster(tmp_path_factory.mktemp("disk"), 1) as cluster:
        run_only(cluster, {"name": "app", "command": "sleep 9999"})
        give_disks(cluster, "128MiB")
        provision(cluster)
        data_file(cluster).write_text("kept")
        yield cluster


def data_file(cluster):
    return cluster.folder("h1") / "programs/app/data"


def assert_provisioning_keeps_the_data(cluster):
    provision(cluster)
    assert data_file(cluster).read_text() == "kept"
    assert not list(cluster.folder("h1").rglob("half"))


def interrupt_move(cluster, tmp_path, size, copies):
    """Start moving the data to a disk of `size` bytes, and kill the command during a copy."""
    folder = cluster.folder("h1")
    namespaces.kill_processes(namespaces.of_cluster(cluster.name))
    killed_in_copy(folder, ManageDisk(step="move", size=size), tmp_path, copies)


def test_the_disk_shrinks_only_if_the_data_fits(small_cluster):
    folder = small_cluster.folder("h1")
    large = folder / "programs/app/large"
    large.write_bytes(b"x" * (60 << 20))
    give_disks(small_cluster, "64MiB")
    assert "Set disk =" in provision(small_cluster, failing=["h1"]).output
    assert small_cluster.all_run("h1")

    large.unlink()
    assert_provisioning_keeps_the_data(small_cluster)
    assert (folder / "disk.img").stat().st_size == 64 << 20


def test_a_directory_that_was_deleted_from_the_disk_is_created_again(small_cluster):
    directory = small_cluster.folder("h1") / "disk/jobs"
    directory.rmdir()
    assert_provisioning_keeps_the_data(small_cluster)
    assert directory.is_dir()


def test_data_survives_if_moving_it_off_the_disk_is_interrupted(small_cluster, tmp_path):
    # Interrupt the fourth `cp` command, which copies the directory that holds the data file.
    interrupt_move(small_cluster, tmp_path, size=0, copies=4)
    assert_provisioning_keeps_the_data(small_cluster)


def test_data_survives_when_the_disk_is_removed(small_cluster, tmp_path):
    resolved = data_file(small_cluster).resolve()
    give_disks(small_cluster, None)
    assert "move data" in provision(small_cluster, check=True).output
    assert devices(small_cluster)

    assert_provisioning_keeps_the_data(small_cluster)
    assert resolved.exists()  # a program may have stored this path
    assert not devices(small_cluster)
    assert not (small_cluster.folder("h1") / "disk.img").exists()

    # If moving the data onto a new disk is interrupted, provisioning undoes the move.
    interrupt_move(small_cluster, tmp_path, size=64 << 20, copies=2)
    assert_provisioning_keeps_the_data(small_cluster)
    assert not devices(small_cluster)
    assert provision(small_cluster).changed == 0
