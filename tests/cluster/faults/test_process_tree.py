"""Faults affect every process of a user's program, with and without cgroups."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import psutil
import pytest

import faultline
from cgroups.processes import look
from provision.agent.faults import vdso
from provision.agent.programs import lifecycle, supervisord
from tests.cluster.faults import commands
from tests.cluster.faults.detaching import WAYS
from tests.runner.machine import require_root, require_x86_64
from tests.support.environments import preinstall
from tests.support.netns import (
    CHECKOUT,
    FAB_SECONDS,
    TestCluster,
    poll,
    unique_name,
    write_inventory,
)

pytestmark = pytest.mark.cluster

PROGRAM = {"name": "node", "command": "python3 -IS detaching.py"}
HIDE_CGROUPS = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs no /sys/fs/cgroup; exec "$@"', "")
#: A program that runs each line of its input as a command, like `commands.run`.
CONTROLLER = f"""
import faultline, json, sys
for words, code in map(json.loads, sys.stdin):
    try:
        answer = faultline.Cluster(sys.argv[1]).run(*words, codes=[code], timeout={FAB_SECONDS})
    except faultline.Error as error:
        answer = str(error)
    print(json.dumps(answer), flush=True)
"""

with_cgroups = pytest.mark.parametrize("cluster", ["netns"], indirect=True)
with_and_without_cgroups = pytest.mark.parametrize("cluster", ["netns", "loopback"], indirect=True)


@contextmanager
def controller(cluster: TestCluster, *, hide_cgroups: bool):
    """Yield a function that runs commands, optionally in a process that cannot see any cgroups."""
    if not hide_cgroups:
        yield partial(commands.run, cluster)
        return

    def run(line, code=0):
        print(json.dumps([line.split(), code]), file=process.stdin, flush=True)
        answer = json.loads(process.stdout.readline())
        assert isinstance(answer, dict), answer
        return answer

    command = [*HIDE_CGROUPS, sys.executable, "-c", CONTROLLER, cluster.path]
    with subprocess.Popen(
        command, cwd=CHECKOUT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield run


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory) -> Iterator[TestCluster]:
    """One host that runs detaching.py, with a `run` function for commands.

    The "netns" host has cgroups, and the "loopback" host does not. The teardown checks that
    `destroy` kills all of the program's processes, even if they are paused.
    """
    require_root()
    folder = tmp_path_factory.mktemp("process-tree")
    shutil.copy(Path(__file__).with_name("detaching.py"), folder)
    settings = {"name": unique_name(), "counting": False, "connection": request.param, "hosts": 1}
    document = {"cluster": settings, "programs": [PROGRAM]}
    cluster = write_inventory(folder / "inventory.toml", document)
    with controller(cluster, hide_cgroups=request.param == "loopback") as cluster.run:
        try:
            preinstall(cluster.inventory)
            cluster.run("provision")
            yield cluster
            processes = wait_until_running(cluster)
            cluster.run("pause --for 10m")
        finally:
            cluster.run("destroy --yes")
    assert not any(map(lives, processes))


def program_file(cluster, name=""):
    return cluster.folder("h1") / "programs/node" / name


def heartbeats(cluster):
    """Return how many heartbeats each process has written."""
    return {file.stem: file.stat().st_size for file in program_file(cluster).glob("*.beats")}


def wait_for_heartbeats(cluster):
    before = heartbeats(cluster)
    poll(lambda: all(heartbeats(cluster).get(way, 0) > before.get(way, 0) for way in WAYS))


def process_tree(cluster):
    """Return the program's live processes. They are matched by UID, so orphans are included."""
    uid, found = program_file(cluster).stat().st_uid, set()
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess):
            if process.uids().real == uid and lives(process):
                found.add(process)
    return found


def lives(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and (process.status() != "zombie" or process.num_threads() > 1)
    return False


def wait_until_running(cluster):
    """Wait until all of the program's processes are running, and return them."""
    poll(lambda: cluster.all_run("h1"))
    wait_for_heartbeats(cluster)
    return process_tree(cluster)


def assert_down(cluster):
    """Check that the program is down. Heartbeats would reveal a process that keeps forking."""
    before = heartbeats(cluster)
    assert not process_tree(cluster)
    assert not cluster.programs("h1")
    assert heartbeats(cluster) == before


def unexpected_exits(cluster):
    return [one["text"] for one in cluster.run("faults")["exits"]]


@with_and_without_cgroups
def test_a_cpu_limit_applies_to_every_process_of_a_program(cluster):
    """The command fails if its measurement finds a process outside the limit."""
    wait_until_running(cluster)
    assert cluster.run("slow --cpu 20 --for 10m")["measured"]
    cluster.run("restore")


@with_and_without_cgroups
def test_a_clock_step_reaches_every_process_of_a_program_but_not_its_reaper(cluster):
    def skewed_processes():
        members = [look(member.pid) for member in process_tree(cluster)]
        return [member for member in members if not vdso.has_step(member, None)]

    require_x86_64()
    wait_until_running(cluster)
    cluster.run("skew-clock --back 1h --for 10m")
    poll(lambda: len(skewed_processes()) >= len(WAYS))
    reaper_pid = supervisord.info(str(cluster.folder("h1")), "node")["pid"]
    assert vdso.has_step(look(reaper_pid), None)
    wait_for_heartbeats(cluster)

    cluster.run("restart")  # fails unless the program is seen to be ready
    poll(lambda: len(skewed_processes()) >= len(WAYS))

    cluster.run("skew-clock --off")
    poll(lambda: not skewed_processes())
    wait_for_heartbeats(cluster)


@with_and_without_cgroups
def test_all_processes_stay_paused_while_a_cpu_limit_is_added_and_removed(cluster):
    wait_until_running(cluster)
    cluster.run("pause --for 10m")
    paused = heartbeats(cluster)
    cluster.run("slow --cpu 50 --unmeasured")
    cluster.run("restore")
    assert cluster.run("status", code=1)["hosts"]["h1"]["not_ready"] == {"node": "is paused"}
    assert heartbeats(cluster) == paused
    cluster.run("resume")
    wait_for_heartbeats(cluster)

    cluster.run("pause --for 0.2")
    wait_for_heartbeats(cluster)


@with_and_without_cgroups
def test_no_process_survives_when_a_program_is_killed_restarted_or_stopped(cluster):
    earlier = unexpected_exits(cluster)
    for line in ("kill", "restart --empty"):
        old = wait_until_running(cluster)
        cluster.run(line)
        assert not any(map(lives, old)), line
    for line in ("stop --for 10m", "kill --for 10m"):
        wait_until_running(cluster)
        cluster.run(line)
        assert_down(cluster)
        cluster.run("start")
    assert unexpected_exits(cluster) == earlier


@with_and_without_cgroups
def test_all_remaining_processes_are_killed_when_the_main_process_exits(cluster):
    earlier = unexpected_exits(cluster)
    for code in (70, -signal.SIGSEGV):
        old = wait_until_running(cluster)
        program_file(cluster, "exit").write_text(f"{code:d}")
        poll(lambda old=old: not any(map(lives, old)))
    assert unexpected_exits(cluster) == [*earlier, "exited with status 70", "killed by SIGSEGV"]
    assert "h1 node: killed by SIGSEGV (not caused by a fault)" in cluster.fab("faults").stdout
    assert "(exit status 70;" in (cluster.folder("h1") / "log/supervisord.log").read_text()


@with_cgroups
def test_leftover_processes_are_killed_on_restart_if_their_reaper_died(cluster):
    old, reaper = wait_until_running(cluster), cluster.programs("h1")["node"]
    os.kill(reaper, signal.SIGKILL)
    poll(lambda: cluster.programs("h1").get("node", reaper) != reaper)
    poll(lambda: any("(the reaper) was killed" in text for text in unexpected_exits(cluster)[-1:]))
    assert not any(map(lives, old))
    cluster.run("stop --for 10m")
    assert_down(cluster)
    cluster.run("start")


def test_a_program_does_not_run_twice_if_its_reaper_died_without_cgroups(tmp_path):
    require_root()
    (tmp_path / "run").mkdir()
    private_run = ("sh", "-c", 'mount -t tmpfs no /run; exec "$@"', "")
    start = [sys.executable, "-I", "-m", "provision.agent.programs.reaper", tmp_path, "a/h1/node"]
    script = """
        "$@" -- sh -c 'echo $$ >pid; kill -9 $PPID; exec sleep 60'
        "$@" -- true
    """
    command = [*HIDE_CGROUPS, *private_run, "sh", "-c", script, "", *start]
    subprocess.run(command, cwd=tmp_path, check=True)
    assert not look(int((tmp_path / "pid").read_text())).is_alive


@with_cgroups
def test_a_program_is_killed_before_supervisord_is_asked_to_keep_it_down(cluster, monkeypatch):
    old, earlier = wait_until_running(cluster), unexpected_exits(cluster)
    folder, log = str(cluster.folder("h1")), cluster.folder("h1") / "log/supervisord.log"
    starts, survivors, real_stop = log.read_text().count("spawned:"), [], supervisord.stop

    def stop(folder, program):
        survivors.append(list(filter(lives, old)))
        return real_stop(folder, program)

    monkeypatch.setattr(supervisord, "stop", stop)
    try:
        lifecycle.KillPrograms(names=["node"]).run(folder)
        assert survivors[0] == []
        assert_down(cluster)
        assert unexpected_exits(cluster) == earlier
        assert log.read_text().count("spawned:") == starts
    finally:
        cluster.run("restart")


@with_cgroups
def test_a_killed_program_stays_down_until_the_context_manager_exits(cluster):
    wait_until_running(cluster)
    cluster.run("wait-ready")  # `status` fails during the program's first second
    (shown,) = cluster.run("status")["hosts"]["h1"]["processes"]
    assert psutil.Process(shown["pid"]) in process_tree(cluster)
    api = faultline.Cluster(cluster.path)
    with api.kill(host="h1", for_="10m") as fault:
        assert fault["killed"] == [{"host": "h1", "target": "node", "pid": shown["pid"]}]
        # The program should stay down when an overlapping `stop` fault is healed.
        api.stop(for_="10m").end()
        assert_down(cluster)
    wait_until_running(cluster)
    with pytest.raises(faultline.Error, match="for_=SECONDS to keep"), api.kill():
        pass


@with_cgroups
def test_killing_a_program_again_replaces_the_earlier_deadline(cluster):
    wait_until_running(cluster)
    cluster.run("kill --for 10m")
    asked = time.time()  # the fault's timer starts before the `kill` command returns
    cluster.run("kill --for 1")
    wait_until_running(cluster)
    poll(lambda: cluster.run("faults")["faults"][-1]["ended"])
    last = cluster.run("faults")["faults"][-1]
    assert last["fault"] == "kill"
    assert last["ended"] - asked > 0.9


@with_cgroups
@pytest.mark.parametrize("fault", ["kill", "stop", "pause"])
def test_restart_heals_a_fault_that_keeps_the_program_down(cluster, fault):
    wait_until_running(cluster)
    cluster.run(f"{fault} --for 10m")
    cluster.run("restart")
    assert cluster.run("status")["faults"] == []
    poll(lambda: cluster.run("faults")["faults"][-1]["ended"])


@with_cgroups
def test_stopping_a_program_prints_a_warning_if_a_process_ignores_sigterm(cluster):
    program_file(cluster, "stubborn").touch()
    cluster.run("restart")
    wait_until_running(cluster)
    program_file(cluster, "stubborn").unlink()
    assert "10 s after SIGTERM" in cluster.fab("stop", "--for", "10m").stderr
    assert_down(cluster)
    cluster.run("start")
    log = cluster.run("logs --host h1 --process node")["lines"]
    assert "(python3), still running 10 s after SIGTERM" in "\n".join(log)


@with_cgroups
def test_chaos_reports_a_program_exit_only_if_no_fault_caused_it(cluster, tmp_path):
    wait_until_running(cluster)
    cluster.run("wait-ready")
    program_file(cluster, "fail-once").touch()
    scenario = tmp_path / "scenario.toml"
    scenario.write_text('seconds = 1\nsteps = [{at = 0, run = "kill --for 0.1"}]')
    (result,) = cluster.run(f"chaos --schedule {scenario}", code=1)["runs"]
    assert (result["verdict"], result["faults"]) == ("invalid", {"kill": 1})
    (finding,) = result["findings"]["no program ends unless a fault ends it"]
    assert finding == "h1 node ended unexpectedly: exited with status 3"


@with_cgroups
def test_provision_rejects_a_program_that_daemonizes(cluster):
    # Like pg_ctl, this launcher exits as soon as its server accepts connections.
    wait = 'until bash -c ": </dev/tcp/{address}/7000" 2>&-; do sleep 0.05; done'
    command = f"sh -c 'setsid --fork redis-server --port 7000; {wait}'"
    launcher = {"name": "node", "command": command, "ready": "tcp:7000"}
    cluster.edit(lambda document: document.update(programs=[launcher]))
    try:
        assert "must stay in the foreground" in cluster.fab("provision", code=1).stdout
    finally:
        cluster.edit(lambda document: document.update(programs=[PROGRAM]))
        cluster.run("provision")
