"""Faults reach every process of a user's program, with and without control groups."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

import faultline
from provision.agent.programs import lifecycle, supervisord
from tests.faults.detaching import WAYS
from tests.machine import require_root
from tests.netns import FAB, TestCluster, netns_cluster, poll, unique_name, write_inventory

pytestmark = pytest.mark.cluster

NO_GROUPS = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs no /sys/fs/cgroup; exec "$@"', "sh")
with_groups = pytest.mark.parametrize("cluster", ["netns"], indirect=True)


@pytest.fixture(scope="module")
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[TestCluster]:
    """One host: a namespace, or plain processes that see no control groups."""
    require_root()
    folder = tmp_path_factory.mktemp("family")
    shutil.copy(Path(__file__).with_name("detaching.py"), folder)
    document = {
        "cluster": {
            "name": unique_name(),
            "counting": False,
            "connection": request.param,
            "hosts": 1,
        },
        "programs": [{"name": "node", "command": "python3 detaching.py"}],
    }
    found = write_inventory(folder / "inventory.toml", document)
    if request.param == "loopback":
        found.program = (*NO_GROUPS, str(FAB))
    try:
        found.fab("provision")
        yield found
    finally:
        found.fab("destroy", "--yes")


def beats(cluster: TestCluster) -> dict[str, int]:
    files = (cluster.folder("h1") / "programs/node").glob("*.beats")
    return {file.stem: file.stat().st_size for file in files}


def all_beat(cluster: TestCluster) -> None:
    before = beats(cluster)
    poll(lambda: all(beats(cluster).get(way, 0) > before.get(way, 0) for way in WAYS))


def process_tree(cluster: TestCluster) -> set[psutil.Process]:
    """Return the program's living processes, by their user: that needs no line of descent."""
    uid, found = (cluster.folder("h1") / "programs/node").stat().st_uid, set()
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess):
            if process.uids().real == uid and lives(process):
                found.add(process)
    return found


def lives(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and (process.status() != "zombie" or process.num_threads() > 1)
    return False


def running(cluster: TestCluster) -> set[psutil.Process]:
    poll(lambda: cluster.all_run("h1"))
    all_beat(cluster)
    return process_tree(cluster)


def assert_down(cluster: TestCluster) -> None:
    """A list of processes may miss the one that keeps forking, but its beats show it."""
    before = beats(cluster)
    assert not process_tree(cluster)
    assert not cluster.programs("h1")
    assert beats(cluster) == before


def exits(cluster: TestCluster) -> list[str]:
    return [one["text"] for one in cluster.json("faults")["exits"]]


@pytest.mark.parametrize("cluster", ["netns", "loopback"], indirect=True)
def test_each_fault_reaches_all_processes(cluster: TestCluster) -> None:
    running(cluster)
    earlier = exits(cluster)
    # If it is slowed. Expect the command's own check to find all processes in the group
    assert cluster.json("slow", "--cpu", "50", "--for", "10m")["measured"]
    cluster.fab("restore")
    # If it is paused. Expect no beat, also when a limit begins and ends
    cluster.fab("pause", "--for", "10m")
    paused = beats(cluster)
    cluster.fab("slow", "--cpu", "50", "--unmeasured")
    cluster.fab("restore")
    assert cluster.json("status", code=1)["hosts"]["h1"]["not_ready"] == {"node": "is paused"}
    assert beats(cluster) == paused
    cluster.fab("resume")
    all_beat(cluster)
    cluster.fab("pause", "--for", "0.2")
    all_beat(cluster)

    for words in (["kill"], ["restart"], ["restart", "--empty"]):
        old = running(cluster)
        cluster.fab(*words)
        assert not any(map(lives, old)), words
    for words in (["stop"], ["kill"]):
        running(cluster)
        cluster.fab(*words, "--for", "10m")
        assert_down(cluster)
        cluster.fab("start")
    assert exits(cluster) == earlier


@pytest.mark.parametrize("cluster", ["netns", "loopback"], indirect=True)
def test_an_exit_ends_all_processes_and_is_listed(cluster: TestCluster) -> None:
    earlier = exits(cluster)
    for code in (70, -signal.SIGSEGV):
        old = running(cluster)
        (cluster.folder("h1") / "programs/node/exit").write_text(f"{code:d}")
        poll(lambda old=old: not any(map(lives, old)))
    assert exits(cluster) == [*earlier, "exited with status 70", "killed by SIGSEGV"]
    assert "h1 node: killed by SIGSEGV (not caused by a fault)" in cluster.fab("faults").stdout
    assert "(exit status 70;" in (cluster.folder("h1") / "log/supervisord.log").read_text()


@with_groups
def test_a_killed_reaper_leaves_nothing_beside_the_next_start(cluster: TestCluster) -> None:
    old, reaper = running(cluster), cluster.programs("h1")["node"]
    os.kill(reaper, signal.SIGKILL)
    poll(lambda: cluster.programs("h1").get("node", reaper) != reaper)
    poll(lambda: any("(the reaper) was killed" in text for text in exits(cluster)[-1:]))
    assert not any(map(lives, old))
    cluster.fab("stop", "--for", "10m")
    assert_down(cluster)
    cluster.fab("start")


@with_groups
def test_a_lasting_kill_does_not_wait_for_supervisord(
    cluster: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Given a running program
    old, earlier, stop = running(cluster), exits(cluster), supervisord.stop
    log = cluster.folder("h1") / "log/supervisord.log"
    starts, survivors = log.read_text().count("spawned:"), []

    def watched_stop(folder: str, program: dict[str, Any]) -> bool:
        survivors.append(list(filter(lives, old)))
        return stop(folder, program)

    # If it is killed and kept down
    monkeypatch.setattr(supervisord, "stop", watched_stop)
    try:
        lifecycle.KillPrograms(names=["node"]).run(str(cluster.folder("h1")))
        # Expect it to be dead, rather than frozen, before supervisord is told, and not to restart
        assert survivors[0] == []
        assert_down(cluster)
        assert exits(cluster) == earlier
        assert log.read_text().count("spawned:") == starts
    finally:
        cluster.fab("restart")


@with_groups
def test_a_kill_lasts(cluster: TestCluster) -> None:
    running(cluster)
    api = faultline.Cluster(cluster.path)
    api.wait_ready()  # `status` fails during the program's first second
    (shown,) = api.status()["hosts"]["h1"]["processes"]
    assert psutil.Process(shown["pid"]) in process_tree(cluster)
    with api.kill(host="h1", for_="10m") as fault:
        assert fault["killed"] == [{"host": "h1", "target": "node", "pid": shown["pid"]}]
        # If another fault that keeps it down ends. Expect it to stay down
        api.stop(for_="10m").end()
        assert_down(cluster)
    running(cluster)
    # If a second one replaces the first. Expect its deadline to start the program
    api.kill(for_="10m")
    asked = time.time()  # the deadline counts from before the injection, which may be slow
    api.kill(for_=1)
    running(cluster)
    poll(lambda: api.faults()["faults"][-1]["ended"])
    last = api.faults()["faults"][-1]
    assert last["fault"] == "kill"
    assert last["ended"] - asked > 0.9
    with pytest.raises(faultline.Error, match="for_=SECONDS to keep"), api.kill():
        pass


@with_groups
@pytest.mark.parametrize("fault", ["kill", "stop", "pause"])
def test_a_restart_ends_the_fault_that_keeps_it_down(cluster: TestCluster, fault: str) -> None:
    running(cluster)
    cluster.fab(fault, "--for", "10m")
    cluster.fab("restart")
    assert cluster.json("status")["faults"] == []
    poll(lambda: cluster.json("faults")["faults"][-1]["ended"])


@with_groups
def test_a_stop_that_waits_says_so(cluster: TestCluster) -> None:
    stubborn = cluster.folder("h1") / "programs/node/stubborn"
    stubborn.touch()
    cluster.fab("restart")
    running(cluster)
    stubborn.unlink()
    assert "10 s after SIGTERM" in cluster.fab("stop", "--for", "10m").stderr
    assert_down(cluster)
    cluster.fab("start")
    log = cluster.fab("logs", "--host", "h1", "--process", "node").stdout
    assert "(python3), still running 10 s after SIGTERM" in log


@with_groups
def test_chaos_finds_an_exit(cluster: TestCluster, tmp_path: Path) -> None:
    """Given a program that fails at its next start. Expect that exit, and not the kill."""
    running(cluster)
    cluster.fab("wait-ready")
    (cluster.folder("h1") / "programs/node/fail-once").touch()
    scenario = tmp_path / "scenario.toml"
    scenario.write_text('seconds = 2\nsteps = [{at = 0, run = "kill --for 0.5"}]')
    (run,) = cluster.json("chaos", "--schedule", str(scenario), code=1)["runs"]
    assert (run["verdict"], run["faults"]) == ("invalid", {"kill": 1})
    (finding,) = run["findings"]["no program ends unless a fault ends it"]
    assert finding.startswith("h1: node exited with status 3 at ")


def test_destroy_ends_all_and_a_daemon_is_refused(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("detaching.py"), tmp_path)
    programs = [{"name": "node", "command": "python3 detaching.py"}]
    with netns_cluster(tmp_path, hosts=1, programs=programs) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        old = running(cluster)
        cluster.fab("pause", "--for", "10m")
        cluster.fab("destroy", "--yes")
        assert not any(map(lives, old))
        # Given a launcher that ends when its server answers, as pg_ctl does
        wait = 'until bash -c ": </dev/tcp/{address}/7000" 2>&-; do sleep 0.01; done'
        daemon = f"sh -c 'setsid --fork python3 -m http.server 7000; {wait}'"
        cluster.edit(lambda d: d["programs"][0].update(command=daemon, ready="tcp:7000"))
        assert "must stay in the foreground" in cluster.fab("provision", code=1).stdout
