"""Power cuts and full disks, on hosts that run only a user's program.

The hosts' disks are real file system images on loop devices. The last tests use the same cluster to
check that chaos runs and the dashboard work without the word count.
"""

from __future__ import annotations

import errno
import os
import random
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from selenium.webdriver.common.by import By

import faultline
from provision.agent.dedicated_disk import Disk
from provision.agent.faults import full_disk, power
from provision.agent.programs import lifecycle, supervisord
from tests.cluster.faults.commands import active_faults, errors_of, run
from tests.cluster.faults.worker import records
from tests.runner.large import large
from tests.runner.machine import require_disks
from tests.support.browser import browser, dashboard  # noqa: F401 - a fixture
from tests.support.disks import devices, give_disks, killed_in_copy
from tests.support.environments import preinstall
from tests.support.netns import TestCluster, netns_cluster, poll, ssh_cluster
from tests.testing.chaos.drawing import random_steps

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs"), pytest.mark.xdist_group("disk")]

NODE = {"name": "node", "init": "sh -c 'echo 1 >made'", "command": "sh node.sh"}
FAULT = {"name": "busy", "inject": "sh -c 'touch busy; sleep 3600'", "timeout_seconds": 3600}
#: The program's script. It exits at once if the file `made`, written by `init`, is empty. On a
#: clean shutdown, it creates the file `saved`.
SCRIPT = "[ -s made ] && trap 'echo 1 >saved; sync saved; exit' TERM && { sleep 3600 & wait; }"


@contextmanager
def provisioned(empty: AbstractContextManager[TestCluster]) -> Iterator[TestCluster]:
    with empty as cluster:
        cluster.path.with_name("node.sh").write_text(SCRIPT)
        cluster.edit(lambda document: document.update(programs=[NODE], faults=[FAULT]))
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        give_disks(cluster, "64MiB")
        preinstall(cluster.inventory)
        run(cluster, "provision")
        yield cluster
    assert not devices(cluster)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with provisioned(netns_cluster(tmp_path_factory.mktemp("disk"), 2)) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    if records(shared):
        run(shared, "heal --all")
    run(shared, "wait-ready")
    # Delete the file `large`, because overwriting an old copy would free up space on a full disk.
    for host in ("h1", "h2"):
        file(shared, host, "large").unlink(missing_ok=True)
        subprocess.run(["sync", file(shared, host, "")], check=True)
    return shared


def file(cluster, host, name):
    return cluster.folder(host) / "programs/node" / name


def write(path: Path, synced: bytes, unsynced: bytes = b"") -> None:
    with path.open("wb") as opened:
        opened.write(synced)
        opened.flush()
        os.fsync(opened)
        opened.write(unsynced)


def cut_power_with_unsynced_data(cluster, host):
    """Append five unsynced bytes to a log, and cut the power before they reach the disk."""

    # Retry until the bytes are lost, because the kernel may flush them before the power cut.
    def loses_the_bytes():
        write(file(cluster, host, "log"), b"kept", b"lost!")
        shortened = run(cluster, f"power-cut --host {host}")["shortened"]
        return shortened == {host: {"programs/node/log": 5}}

    poll(loses_the_bytes)


def assert_disk_is_full(cluster, host):
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        write(file(cluster, host, "large"), bytes(1 << 20))


def test_a_power_cut_restarts_programs_without_a_clean_shutdown(cluster):
    before = {host: cluster.programs(host) for host in ("h1", "h2")}
    exits = run(cluster, "faults")["exits"]
    # Remove the file `saved`, which an earlier test may have created by a clean shutdown.
    file(cluster, "h2", "saved").unlink(missing_ok=True)
    subprocess.run(["sync", file(cluster, "h2", "")], check=True)

    killed = run(cluster, "power-cut --host h2")["killed"]
    assert [(one["host"], one["target"]) for one in killed] == [("h2", "node")]
    run(cluster, "wait-ready")
    assert cluster.programs("h1") == before["h1"]
    assert cluster.programs("h2")["node"] != before["h2"]["node"]
    assert not file(cluster, "h2", "saved").exists()
    assert (active_faults(cluster), run(cluster, "faults")["exits"]) == ([], exits)
    poll(lambda: len(devices(cluster)) == 2)


def test_a_power_cut_discards_unsynced_writes_on_one_host(cluster):
    write(file(cluster, "h1", "log"), b"kept", b"also kept")
    cut_power_with_unsynced_data(cluster, "h2")
    assert "lost 5 bytes of 'programs/node/log'" in cluster.fab("faults").stdout.splitlines()[-1]
    assert file(cluster, "h2", "log").read_bytes() == b"kept"
    assert file(cluster, "h1", "log").read_bytes() == b"keptalso kept"


def test_a_power_cut_kills_the_command_of_a_custom_fault(cluster):
    with ThreadPoolExecutor() as background:
        injection = background.submit(cluster.call, "inject", "busy", code=1)
        poll(file(cluster, "h1", "busy").exists)
        run(cluster, "power-cut")
    assert "killed by signal 9" in injection.result()["errors"][0]["error"]


def test_a_power_cut_reports_a_program_that_died_after_being_frozen(cluster):
    folder = str(cluster.folder("h1"))
    pid = supervisord.main_process(folder, "node").pid
    power.freeze(folder, 0)
    try:
        # Kill the frozen program, as supervisord does if the power cut takes too long to finish.
        lifecycle.await_stop(folder, "node", kill=True)
        assert power.FinishPowerCut().run(folder).killed == {"node": pid}
    finally:
        power.power_on(folder, [])


def test_a_host_stays_off_until_its_last_fault_is_healed(cluster):
    def states():
        hosts = run(cluster, "status", code=1)["hosts"]
        return [hosts[host]["processes"][0]["state"] for host in ("h1", "h2")]

    api = faultline.Cluster(cluster.path)
    stop = api.stop(host="h1", for_=600)
    with api.power_cut(all=True, for_=600):
        stop.end()
        api.power_cut(host="h1")
        api.stop(host="h2", for_=600)
        assert active_faults(cluster) == [("h1", "power-cut"), ("h2", "power-cut"), ("h2", "stop")]
        assert states() == ["STOPPED", "STOPPED"]
    poll(lambda: cluster.all_run("h1"))
    assert states() == ["RUNNING", "STOPPED"]


def test_provisioning_turns_a_host_back_on_after_a_power_cut(cluster):
    """The `restart` and `start` commands leave the host off, and suggest `fab power-on`."""
    run(cluster, "power-cut --for 10m")
    refusal = cluster.fab("restart", "--host", "h1", code=2).stderr
    assert refusal.strip() == "h1: The host is powered off. Run `fab power-on` first."
    assert "fab power-on" in errors_of(run(cluster, "start --process node", code=1))
    run(cluster, "provision --limit h1")
    assert active_faults(cluster) == []
    assert cluster.all_run("h1")


def test_power_is_restored_even_if_the_fault_expires_while_it_is_being_injected(cluster):
    before = cluster.programs("h1")
    assert run(cluster, "power-cut --for 0.1")["killed"]
    poll(lambda: not records(cluster) and cluster.programs("h1") not in ({}, before))
    last = run(cluster, "faults")["faults"][-1]
    assert last["ended"]
    assert "lost" in last


def test_powering_on_recovers_the_disk_after_an_interrupted_power_cut(cluster, tmp_path):
    """The power-cut process is killed halfway through copying the unmounted disk's image."""
    folder = cluster.folder("h1")
    write(file(cluster, "h1", "log"), b"kept" * 100_000)
    power.freeze(str(folder), moment=0)
    killed_in_copy(folder, power.FinishPowerCut(), tmp_path)
    assert not file(cluster, "h1", "log").exists()
    power.power_on(str(folder), ending=[])
    assert file(cluster, "h1", "log").read_bytes() == b"kept" * 100_000
    assert not (folder / "disk.new").exists()


def test_disk_faults_fail_if_another_file_system_is_mounted_over_the_disk(cluster):
    point = cluster.folder("h1") / "disk"
    subprocess.run(["mount", "-t", "tmpfs", "other", point], check=True)
    try:
        (point / "theirs").touch()
        for command in ("power-cut", "fill-disk"):
            assert "disk other than" in errors_of(run(cluster, command, code=1))
        assert run(cluster, "power-cut --all", code=1)["killed"] == []
        assert os.listdir(point) == ["theirs"]
        assert cluster.all_run("h1")
    finally:
        subprocess.run(["umount", point], check=True)


def test_a_power_cut_does_not_change_whether_the_disk_is_full(cluster):
    run(cluster, "fill-disk --host h2 --for 10m")
    run(cluster, "power-cut --host h2")
    assert_disk_is_full(cluster, "h2")
    write(file(cluster, "h1", "large"), bytes(1 << 20))
    assert run(cluster, "fill-disk --off")["healed"]
    run(cluster, "power-cut --host h2")
    write(file(cluster, "h2", "large"), bytes(1 << 20))


def test_a_disk_stays_full_until_its_last_fault_is_healed(cluster):
    (first,) = run(cluster, "fill-disk --for 10m")["faults"]
    run(cluster, "fill-disk --for 10m")
    run(cluster, "heal --only", first["id"])
    assert_disk_is_full(cluster, "h1")


def test_a_crash_is_not_listed_as_unexpected_if_the_disk_was_full(cluster):
    exits, old = run(cluster, "faults")["exits"], cluster.programs("h2")["node"]
    run(cluster, "fill-disk --host h2 --for 10m")
    os.kill(old, signal.SIGHUP)  # simulate a crash after a failed write
    poll(lambda: cluster.programs("h2").get("node", old) != old)
    past = run(cluster, "faults")
    assert past["exits"] == exits
    assert "killed by SIGHUP" in [one["text"] for one in past["exits_while_full"]]


def test_heal_reports_disk_faults_that_were_undone_externally(cluster):
    run(cluster, "fill-disk --host h1 --for 10m")
    run(cluster, "power-cut --host h2 --for 10m")
    (Disk(str(cluster.folder("h1"))).point / full_disk.NAMES[0]).unlink()
    folder = str(cluster.folder("h2"))
    supervisord.start(folder, supervisord.info(folder, "node"))
    assert [one["host"] for one in run(cluster, "heal --all")["vanished"]] == ["h1", "h2"]


def test_filling_a_fragmented_disk_leaves_no_free_block(tmp_path):
    """On a fragmented disk, the filler file needs extra blocks for its list of extents."""
    require_disks()
    disk, rng = Disk(str(tmp_path)), random.Random(1)
    try:
        disk.move(64 << 20)
        for _ in range(100):
            path = disk.point / f"jobs/{rng.randrange(12)}"
            path.unlink(missing_ok=True)
            write(path, bytes(rng.choice([1, 5000, 20_000])))
            full_disk.fill(disk)
            assert os.statvfs(disk.point).f_bavail == 0
            full_disk.remove(disk)
    finally:
        disk.remove()


@large
def test_disk_faults_work_over_ssh(tmp_path):
    with provisioned(ssh_cluster(tmp_path, 1)) as cluster:
        cut_power_with_unsynced_data(cluster, "h1")
        assert file(cluster, "h1", "log").read_bytes() == b"kept"
        poll(lambda: cluster.all_run("h1"))
        run(cluster, "fill-disk --for 10m")
        assert_disk_is_full(cluster, "h1")
        assert run(cluster, "fill-disk --off")["healed"]
        write(file(cluster, "h1", "large"), bytes(1 << 20))


def test_random_scenarios_include_both_disk_faults(cluster):
    kinds = ["power-cut", "fill-disk"]
    steps = random_steps(cluster.inventory, "none", kinds, seeds=range(10), duration=1)
    by_kind = {step.words[0]: step for step in steps}
    assert set(by_kind) == set(kinds)
    for step in by_kind.values():
        assert run(cluster, step.run, "--dry-run")["faults"]


#: A scenario with four kinds of fault. Its steps run in parallel, so only one step targets the
#: program on each host.
SCENARIO = """
seconds = 1
steps = [
  {at = 0, run = "power-cut --host h1 --for 10m"},
  {at = 0, run = "pause --process node --host h2 --for 10m"},
  {at = 0, run = "fill-disk --host h2 --for 10m"},
]
"""


def test_a_chaos_run_on_user_programs_reports_that_no_history_was_checked(cluster, tmp_path):
    (tmp_path / "scenario.toml").write_text(SCENARIO)
    (result,) = run(cluster, f"chaos --schedule {tmp_path}/scenario.toml")["runs"]
    assert result["faults"] == {"power-cut": 1, "pause": 1, "fill-disk": 1}
    assert result["verdict"] == "valid"
    assert list(result["seen"].values()) == [2, 2, 2], "every checker must have seen both hosts"
    assert "no history was checked" in result["reason"]
    assert "no history was checked" in cluster.fab("check").stdout.splitlines()[0]
    assert "no history was checked" in cluster.fab("runs").stdout


@large
@pytest.mark.needs("chromium", "chromium-driver")
def test_dashboard_buttons_inject_and_heal_faults(cluster, browser, tmp_path):  # noqa: F811
    def text_of(element):
        return browser.find_element(By.ID, element).text

    def button(command):
        return browser.find_element(By.CSS_SELECTOR, f'button[data-run^="{command}"]')

    with dashboard(cluster, tmp_path) as page:
        browser.get(page)
        poll(lambda: text_of("state") == "all programs are ready")
        assert not browser.find_element(By.ID, "job").is_displayed()

        # While a fault is active, its button is replaced by one that heals it.
        pause = button("pause --process node --host h2 --for 60")
        resume = button("resume --process node --host h2")
        assert not resume.is_displayed()
        pause.click()
        poll(resume.is_displayed)
        assert text_of("state") == "h2 node is paused"
        resume.click()
        poll(pause.is_displayed)

        power_cut, power_on = button("power-cut --host h2"), button("power-on --host h2")
        poll(power_cut.is_enabled)
        power_cut.click()
        poll(power_on.is_displayed)
        assert "h2: without power" in text_of("faults")
        poll(power_on.is_enabled)
        power_on.click()
        poll(lambda: text_of("state") == "all programs are ready")
        poll(power_on.is_enabled)  # its command may still be running, which would delay Ctrl-C
        assert browser.get_log("browser") == []
