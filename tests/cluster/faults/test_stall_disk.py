"""Stalled disks, on a host whose only program writes to its disk all the time."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from cgroups import processes
from provision.agent import stalled_disk
from provision.agent.dedicated_disk import Disk
from provision.agent.fault_records import Records
from provision.agent.faults import engine
from provision.agent.faults.stall_disk import StallDisk
from provision.agent.programs import supervisord
from provision.agent.traits import Trait
from tests.cluster.faults.commands import active_faults, errors_of, run
from tests.cluster.faults.worker import records
from tests.runner.machine import require_disks
from tests.support.disks import devices, give_disks
from tests.support.environments import preinstall
from tests.support.netns import netns_cluster, poll
from tests.testing.chaos.drawing import random_steps

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs"), pytest.mark.xdist_group("stall")]

NODE = {"name": "node", "command": "sh node.sh"}
SCRIPT = "echo 1 >data; while :; do echo 1 >beat; sleep 0.05; done"
FAULT = {"name": "mark", "inject": "touch mark", "heal": "rm mark"}


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with netns_cluster(tmp_path_factory.mktemp("stall"), 1) as cluster:
        cluster.path.with_name("node.sh").write_text(SCRIPT)
        cluster.edit(lambda document: document.update(programs=[NODE], faults=[FAULT]))
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        give_disks(cluster, "64MiB")
        preinstall(cluster.inventory)
        run(cluster, "provision")
        yield cluster

        run(cluster, "heal --all")
        stall(cluster)
        run(cluster, "destroy --yes")
        assert not devices(cluster)


@pytest.fixture
def cluster(shared):
    if records(shared):
        run(shared, "heal --all")
    run(shared, "wait-ready")
    return shared


def disk_of(cluster):
    return Disk(str(cluster.folder("h1")))


def is_waiting(cluster):
    """Return True if the program is waiting for its disk, and so cannot be killed or paused."""
    pid = supervisord.main_process(str(cluster.folder("h1")), "node").pid
    return processes.look(pid).state == "D" and disk_of(cluster).is_frozen()


def stall(cluster):
    (fault,) = run(cluster, "stall-disk --for 10m")["faults"]
    poll(lambda: is_waiting(cluster))
    return fault["id"]


def vanished(cluster):
    return [fault["id"] for fault in run(cluster, "faults")["faults"] if "vanished" in fault]


def test_writes_wait_until_the_last_stall_is_healed(cluster):
    first, second = stall(cluster), stall(cluster)
    file = cluster.folder("h1") / "programs/node/late"
    with subprocess.Popen(["touch", file]) as writer:
        try:
            assert "stalled" in cluster.fab("status").stdout
            cluster.fab("logs", "--process", "node")
            run(cluster, "heal --only", first)
            assert not file.exists()
        finally:
            assert run(cluster, "stall-disk --off")["healed"] == [second]
    assert writer.returncode == 0


@pytest.mark.parametrize(
    "line",
    [
        "kill --process node",
        "kill --process node --for 10m",
        "pause --process node --for 10m",
        "stop --process node --for 10m",
        "slow --process node --cpu 50 --unmeasured --for 10m",
        "fill-disk --for 10m",
        "power-cut --for 10m",
        "inject mark --for 10m",
        "corrupt --process node --files data",
    ],
)
def test_another_fault_can_start_and_end_during_a_stall(cluster, line):
    stall_id = stall(cluster)
    faults = run(cluster, line).get("faults", [])
    assert disk_of(cluster).is_frozen()

    for fault in faults:
        assert run(cluster, "heal --only", fault["id"])["healed"]
    assert disk_of(cluster).is_frozen()
    assert records(cluster) == [stall_id]
    assert stall_id not in vanished(cluster)


def test_a_stall_that_begins_while_another_fault_needs_the_disk_takes_effect_afterwards(cluster):
    with stalled_disk.lifted(str(cluster.folder("h1"))):
        run(cluster, "stall-disk --for 10m")
        assert not disk_of(cluster).is_frozen()
        assert active_faults(cluster) == [("h1", "stall-disk")]
    assert disk_of(cluster).is_frozen()


def test_an_outside_thaw_is_reported(cluster):
    stall_id = stall(cluster)
    subprocess.run(["fsfreeze", "--unfreeze", disk_of(cluster).point], check=True)
    (fault,) = run(cluster, "heal --only", stall_id)["vanished"]
    assert "thawed" in fault["reason"]


@pytest.mark.parametrize("command", ["restart", "provision"])
def test_a_command_that_waits_for_ready_programs_ends_a_stall(cluster, command):
    stall(cluster)
    run(cluster, command)
    assert not records(cluster)
    assert not disk_of(cluster).is_frozen()


def test_a_stall_is_refused_if_another_file_system_is_mounted_over_the_disk(cluster):
    point = disk_of(cluster).point
    subprocess.run(["mount", "-t", "tmpfs", "other", point], check=True)
    try:
        assert "disk other than" in errors_of(run(cluster, "stall-disk", code=1))
    finally:
        subprocess.run(["umount", point], check=True)


def test_chaos_runs_only_stall_disks_on_request(cluster):
    def kinds_drawn(names):
        return {step.words[0] for step in random_steps(cluster.inventory, "none", names)}

    assert "stall-disk" not in kinds_drawn([])
    assert kinds_drawn(["stall-disk"]) == {"stall-disk"}


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """A host's disk, without the rest of the host."""
    require_disks()
    (tmp_path / "h1/run").mkdir(parents=True)
    disk = Disk(str(tmp_path / "h1"))
    disk.move(64 << 20)
    try:
        yield disk
    finally:
        disk.remove()


def start_stall(disk, seconds):
    request = engine.StartFault(
        id="stall",
        kind="stall-disk",
        traits=[Trait.STALLS_DISK],
        target="stall",
        text="stalled",
        fault=StallDisk(),
        seconds=seconds,
    )
    request.run(str(disk.folder))


def test_only_the_image_is_ever_frozen(disk):
    disk.unmount()
    disk.point.mkdir()
    # If the check were broken, this would not hang the machine, because tmpfs cannot be frozen.
    subprocess.run(["mount", "-t", "tmpfs", "other", disk.point], check=True)
    try:
        with pytest.raises(OSError, match="disk other than"):
            disk.freeze()
    finally:
        subprocess.run(["umount", disk.point], check=True)


def test_a_neighbor_lifts_the_stall_only_if_its_workers_may_use_the_disk(disk):
    neighbor = disk.folder.with_name("h2")
    (neighbor / "run").mkdir(parents=True)
    (neighbor / "disk.img").touch()

    def is_frozen_during_a_fault_there():
        start_stall(disk, seconds=600)
        try:
            with stalled_disk.lifted(str(neighbor)):
                return disk.is_frozen()
        finally:
            stalled_disk.end_all(str(disk.folder))

    assert is_frozen_during_a_fault_there()
    (disk.folder / "jobs/.map-reduce/notes").mkdir(parents=True)
    assert not is_frozen_during_a_fault_there()


def test_the_timer_thaws_a_disk_that_was_unmounted(disk):
    start_stall(disk, seconds=2)
    disk.unmount()
    poll(lambda: not Records(str(disk.folder)).all())
    assert not disk.is_frozen()


def test_the_timer_thaws_the_disk_if_the_hosts_files_are_deleted(disk):
    start_stall(disk, seconds=600)
    disk.unmount()
    assert disk.is_frozen()
    shutil.rmtree(disk.folder)
    poll(lambda: not disk.is_frozen())


def test_a_stall_is_ended_after_its_container_restarts(disk):
    start_stall(disk, seconds=600)
    stored = Records(str(disk.folder))
    (record,) = stored.all()
    os.kill(stored.timer(record.id).pid, signal.SIGKILL)
    stored.write(record._replace(boot="earlier"))

    engine.end_earlier_boots(str(disk.folder))
    assert not disk.is_frozen()
