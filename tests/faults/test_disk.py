"""power-cut and fill-disk on real images and loop devices, for a program of the user's own."""

from __future__ import annotations

import errno
import os
import random
import signal
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By

import faultline
from faultline.chaos import scenario
from provision.agent.disk import Disk
from provision.agent.faults import full_disk, power
from provision.agent.programs import stopping, supervisord
from tests.browser import browser, dashboard  # noqa: F401 - a fixture
from tests.disks import devices, give_disks, killed_in_copy
from tests.machine import require_disks
from tests.netns import TestCluster, netns_cluster, poll, ssh_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs"), pytest.mark.xdist_group("disk")]

#: It ends at once if a file that it got is empty.
NODE = {"name": "node", "init": "sh -c 'echo 1 >made'", "command": "sh node.sh"}
SCRIPT = "[ -s made ] && trap 'echo 1 >saved; sync saved; exit' TERM && while :; do sleep 1; done"


@contextmanager
def provisioned(empty: AbstractContextManager[TestCluster]) -> Iterator[TestCluster]:
    with empty as found:
        found.path.with_name("node.sh").write_text(SCRIPT)
        found.edit(lambda document: document.update(programs=[NODE]))
        found.edit(lambda document: document["cluster"].update(counting=False))
        give_disks(found, "64MiB")
        found.fab("provision")
        yield found
    assert not devices(found)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    with provisioned(netns_cluster(tmp_path_factory.mktemp("disk"), 2)) as found:
        yield found


@pytest.fixture
def cluster(shared: TestCluster) -> TestCluster:
    shared.fab("heal", "--all")
    shared.fab("wait-ready")
    return shared


def file(cluster: TestCluster, host: str, name: str) -> Path:
    return cluster.folder(host) / "programs/node" / name


def write(path: Path, synced: bytes, unsynced: bytes = b"") -> None:
    with path.open("wb") as opened:
        opened.write(synced)
        opened.flush()
        os.fsync(opened)
        opened.write(unsynced)


def in_force(cluster: TestCluster) -> list[tuple[str, str]]:
    faults = cluster.json("faults")["faults"]
    return sorted((one["host"], one["fault"]) for one in faults if one["ended"] is None)


def test_a_cut_drops_what_was_not_synced(cluster: TestCluster) -> None:
    """Expect the program to run anew with its files, unwarned, and the other host to be spared."""
    before = {host: cluster.programs(host) for host in ("h1", "h2")}
    first = cluster.json("power-cut", "--host", "h2")
    assert [(hit["host"], hit["target"]) for hit in first["killed"]] == [("h2", "node")]

    def loses() -> bool:  # the kernel may write its cache at any time
        for host in ("h1", "h2"):
            write(file(cluster, host, "log"), b"kept", b"lost!")
        shortened = cluster.json("power-cut", "--host", "h2")["shortened"]
        return shortened == {"h2": {"programs/node/log": 5}}

    poll(loses)
    assert "lost 5 bytes of 'programs/node/log'" in cluster.fab("faults").stdout.splitlines()[-1]
    assert file(cluster, "h2", "log").read_bytes() == b"kept"
    assert file(cluster, "h1", "log").read_bytes() == b"keptlost!"
    cluster.fab("wait-ready")
    assert cluster.programs("h1") == before["h1"]
    assert cluster.programs("h2")["node"] != before["h2"]["node"]
    assert not file(cluster, "h2", "saved").exists()
    assert (in_force(cluster), cluster.json("faults")["exits"]) == ([], [])
    poll(lambda: len(devices(cluster)) == 2)


def test_a_slow_cut_lists_the_programs_that_died_before_its_end(cluster: TestCluster) -> None:
    # Given a frozen host
    folder = str(cluster.folder("h1"))
    pid = supervisord.main_process(folder, "node").pid
    power.freeze(folder, 0)
    try:
        # If a program is killed before the second step, as supervisord does after a timeout
        stopping.await_stop(folder, "node", kill=True)
        # Expect it to be listed anyway
        assert power.FinishPowerCut().run(folder)["killed"] == {"node": pid}
    finally:
        power.power_on(folder, [])


def test_a_host_stays_off_until_the_last_of_its_faults_ends(cluster: TestCluster) -> None:
    lab = faultline.Cluster(cluster.path)
    stop = lab.stop(host="h1", for_=600)
    with lab.power_cut(all=True, for_=600):
        stop.end()
        lab.power_cut(host="h1")
        lab.stop(host="h2", for_=600)
        assert in_force(cluster) == [("h1", "power-cut"), ("h2", "power-cut"), ("h2", "stop")]
        assert [state(cluster, host) for host in ("h1", "h2")] == ["STOPPED", "STOPPED"]
    poll(lambda: cluster.all_run("h1"))
    assert state(cluster, "h2") == "STOPPED"


def test_restart_refuses_a_host_that_is_off_and_provision_starts_it(cluster: TestCluster) -> None:
    cluster.fab("power-cut", "--for", "600")
    refusal = cluster.fab("restart", "--host", "h1", code=2).stderr
    assert refusal.strip() == "h1: The host is powered off. Run `fab power-on` first."
    assert "fab power-on" in cluster.fab("start", "--process", "node", code=1).stderr
    cluster.fab("provision")
    assert in_force(cluster) == []
    assert cluster.all_run("h1")


def state(cluster: TestCluster, host: str) -> str:
    return str(cluster.json("status", code=1)["hosts"][host]["processes"][0]["state"])


def test_a_host_comes_back_at_a_deadline_that_is_sooner_than_the_cut(cluster: TestCluster) -> None:
    before = cluster.programs("h1")
    assert cluster.json("power-cut", "--for", "0.1")["killed"]
    poll(lambda: not in_force(cluster) and cluster.programs("h1") not in ({}, before))
    assert "lost" in cluster.json("faults")["faults"][-1]


def test_a_cut_that_is_killed_leaves_a_whole_disk(cluster: TestCluster, tmp_path: Path) -> None:
    """Given a cut that dies with the disk unmounted and half copied, expect healing to end it."""
    folder = cluster.folder("h1")
    write(file(cluster, "h1", "log"), b"kept" * 100_000)
    power = f"{folder}/env/bin/python -I -m faults.host.power"
    cluster.connector("h1").run(f"{power} freeze {folder} 0")
    killed_in_copy(f"{power} cut {folder}", tmp_path)
    assert not file(cluster, "h1", "log").exists()
    cluster.connector("h1").run(f"{power} on {folder} node")
    assert file(cluster, "h1", "log").read_bytes() == b"kept" * 100_000
    assert not (folder / "disk.new").exists()


def test_another_mount_in_the_place_of_the_disk_is_left_alone(cluster: TestCluster) -> None:
    point = cluster.folder("h1") / "disk"
    subprocess.run(["mount", "-t", "tmpfs", "other", point], check=True)
    try:
        (point / "theirs").touch()
        for command in ("power-cut", "fill-disk"):
            assert "disk other than" in cluster.fab(command, code=1).stderr
        assert cluster.json("power-cut", "--all", code=1)["killed"] == []
        assert os.listdir(point) == ["theirs"]
        assert cluster.all_run("h1")
    finally:
        subprocess.run(["umount", point], check=True)


def test_a_full_disk_refuses_writes_until_it_is_freed(cluster: TestCluster) -> None:
    """Expect it to stay full through a power cut, and free through one."""
    cluster.fab("fill-disk", "--host", "h2", "--for", "600")
    cluster.fab("power-cut", "--host", "h2")
    cluster.fab("wait-ready")
    os.kill(ended := cluster.programs("h2")["node"], signal.SIGHUP)  # as if by a failed write
    poll(lambda: cluster.programs("h2").get("node", ended) != ended)
    past = cluster.json("faults")
    assert past["exits"] == []
    assert "killed by SIGHUP" in [one["text"] for one in past["exits_while_full"]]
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        write(file(cluster, "h2", "large"), bytes(1 << 20))
    write(file(cluster, "h1", "large"), bytes(1 << 20))
    assert cluster.json("fill-disk", "--off")["healed"]
    cluster.fab("power-cut", "--host", "h2")
    write(file(cluster, "h2", "large"), bytes(1 << 20))


def test_a_freed_disk_and_a_restarted_program_are_reported(cluster: TestCluster) -> None:
    cluster.fab("fill-disk", "--host", "h1", "--for", "600")
    cluster.fab("power-cut", "--host", "h2", "--for", "600")
    (Disk(str(cluster.folder("h1"))).point / full_disk.NAMES[0]).unlink()
    folder = str(cluster.folder("h2"))
    supervisord.start(folder, supervisord.info(folder, "node"))
    assert [one["host"] for one in cluster.json("heal", "--all")["vanished"]] == ["h1", "h2"]


def test_the_last_block_is_filled_too(tmp_path: Path) -> None:
    """Given free blocks in many places, of which the filler has to keep a list."""
    require_disks()
    disk, chance = Disk(str(tmp_path)), random.Random(1)
    try:
        disk.move(64 << 20)
        for _ in range(100):
            path = disk.point / f"jobs/{chance.randrange(12)}"
            path.unlink(missing_ok=True)
            write(path, bytes(chance.choice([1, 5000, 20_000])))
            full_disk.fill(disk)
            assert os.statvfs(disk.point).f_bavail == 0
            full_disk.remove(disk)
    finally:
        disk.remove()


def test_both_work_over_ssh(tmp_path: Path) -> None:
    with provisioned(ssh_cluster(tmp_path, 2)) as cluster:
        test_a_cut_drops_what_was_not_synced(cluster)
        test_a_full_disk_refuses_writes_until_it_is_freed(cluster)


def test_chaos_draws_both_and_judges_them(cluster: TestCluster, tmp_path: Path) -> None:
    drawn = scenario.draw(
        cluster.inventory, "none", ["power-cut", "fill-disk"], seconds=2, interval=0.4,
        intensity=1, seed=1,
    )  # fmt: skip
    (tmp_path / "drawn.toml").write_text(drawn.dump())
    (run,) = cluster.json("chaos", "--schedule", str(tmp_path / "drawn.toml"))["runs"]
    assert (run["verdict"], set(run["faults"])) == ("valid", {"power-cut", "fill-disk"})


def test_the_dashboard_cuts_a_host_and_starts_it(
    cluster: TestCluster,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    with dashboard(cluster, tmp_path) as page:
        browser.get(page)
        poll(lambda: browser.find_element(By.ID, "state").text == "all programs are running")
        cut, on = (
            browser.find_element(By.CSS_SELECTOR, f'button[data-run^="{run} --host h2"]')
            for run in ("power-cut", "power-on")
        )
        cut.click()
        poll(on.is_displayed)
        assert "h2: without power" in browser.find_element(By.ID, "faults").text
        on.click()
        poll(lambda: browser.find_element(By.ID, "state").text == "all programs are running")
        assert browser.get_log("browser") == []


@pytest.mark.parametrize("command", ["power-cut", "fill-disk"])
def test_without_the_key_it_is_refused(command: str, tmp_path: Path) -> None:
    with netns_cluster(tmp_path) as cluster:
        assert 'disk = "2GiB" under [cluster]' in cluster.fab(command, code=2).stderr
