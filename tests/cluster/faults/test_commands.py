"""Injecting and healing faults in the workers and drivers of a real cluster."""

from __future__ import annotations

import json
import os
import pwd
import signal
import subprocess
import sys
import time
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

import psutil
import pytest

import faultline
from cgroups import processes
from cgroups.detect import hierarchy
from faultline.cluster.faults.past_faults import history
from provision.agent.programs import supervisord
from tests.cluster.faults.commands import active_faults, kill_controller, run
from tests.cluster.faults.worker import records, timers
from tests.runner.machine import require_x86_64
from tests.support.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]


def test_every_worker_runs_unprivileged_in_its_own_cgroup(cluster, workers):
    user = pwd.getpwnam(cluster.inventory.worker_user)
    for worker in workers:
        assert hierarchy().pids(worker.group) == [worker.pid]
        status = os.stat(f"/proc/{worker.pid}")
        assert (status.st_uid, status.st_gid) == (user.pw_uid, user.pw_gid)


def test_a_cpu_limit_throttles_a_worker_until_the_worker_is_restored(cluster, workers):
    worker = workers[0]
    answer = run(cluster, "slow-worker --cpu 5 --for 10m")
    assert [(one["host"], one["target"]) for one in answer["faults"]] == [("h1", "worker-0")]
    assert answer["measured"][0]["percent"] <= 8.75
    assert answer["measured"][0]["throttled"] > 0
    assert worker.limit == 5
    assert timers(cluster.name)

    assert len(run(cluster, "restore-worker", *worker.options)["healed"]) == 1
    assert worker.limit is None
    assert run(cluster, "restore-worker")["healed"] == []
    poll(lambda: not timers(cluster.name))


def test_a_relative_limit_replaces_the_current_limit(cluster, workers):
    worker = workers[3]
    run(cluster, "slow-worker --cpu 20 --unmeasured --for 10m", *worker.options)
    run(cluster, "slow-worker --to 50% --unmeasured --for 10m", *worker.options)
    assert 1 <= worker.limit <= 13  # half of the measured usage, which may be a little over 20%
    run(cluster, "restore-worker")
    assert worker.limit is None


def test_arming_a_crash_point_does_not_kill_a_worker_that_is_restarting(cluster, workers):
    """Arming a crash point sends SIGUSR1, which would kill a worker that has no handler yet."""
    worker = workers[3]
    old = worker.pid
    run(cluster, "slow-worker --cpu 5 --unmeasured --for 10m", *worker.options)
    assert run(cluster, "kill-worker", *worker.options)["killed"][0]["pid"] == old
    poll(lambda: set(hierarchy().pids(worker.group)) - {old})
    (starting,) = set(hierarchy().pids(worker.group)) - {old}
    assert worker.limit == 5

    run(cluster, "crash-worker --at after-claim --for 10m", *worker.options)
    run(cluster, "restore-worker")
    poll(lambda: "crash point after-claim is armed" in worker.log)
    poll(lambda: worker.pid)
    assert worker.pid == starting


def test_heal_reports_faults_that_were_undone_externally(cluster, workers):
    limited, moved, paused, stopped = workers
    run(cluster, "slow-worker --cpu 50 --unmeasured --for 10m --host h1 --all")
    run(cluster, "pause-worker --for 10m", *paused.options)
    run(cluster, "stop --for 10m", *stopped.options)

    hierarchy().set_limit(limited.group, None)
    hierarchy().enter(limited.group, moved.pid)
    os.kill(paused.pid, signal.SIGCONT)
    folder = str(cluster.folder(stopped.host))
    supervisord.start(folder, supervisord.info(folder, stopped.name))

    answer = run(cluster, "heal --all")
    hierarchy().enter(moved.group, moved.pid)
    assert answer["healed"] == []
    assert [one["reason"] for one in answer["vanished"]] == [
        "its CPU limit was removed",
        "the process left its cgroup",
        "something else resumed the process",
        "something else started the program",
    ]


@pytest.mark.usefixtures("workers")
def test_overlapping_faults_are_not_reported_as_vanished(cluster):
    began, api = time.time(), faultline.Cluster(cluster.path)
    api.slow_worker(cpu=50, unmeasured=True, for_=600)
    api.slow_worker(cpu=60, unmeasured=True, for_=600)
    api.pause_worker(for_=600)
    api.stop(host="h1", worker=0, for_=600)
    api.start(host="h1", worker=0)
    api.pause_worker(for_=600)
    api.kill_worker()
    assert "vanished" not in api.heal(all=True)
    faults = run(cluster, "faults")["faults"]
    assert not any("vanished" in one for one in faults if one["began"] > began)


def test_two_faults_on_one_worker_expire_independently(cluster, workers):
    worker = workers[2]
    run(cluster, "slow-worker --cpu 40 --unmeasured --for 10m", *worker.options)
    output = cluster.fab("pause-worker", "--for", "10m", *worker.options).stdout
    assert "fab resume-worker --host h2 --worker 0" in output
    assert (worker.stopped, worker.limit) == (True, 40)
    faults = run(cluster, "status")["faults"]
    listed = [(fault["host"], fault["target"], fault["fault"]) for fault in faults]
    assert listed == [("h2", "worker-0", "slow-worker"), ("h2", "worker-0", "pause-worker")]
    assert 0 < faults[0]["seconds_left"] <= 600

    # A second pause replaces the first one, so the shorter deadline applies.
    run(cluster, "pause-worker --for 0.1", *worker.options)
    poll(lambda: not worker.stopped and len(records(cluster)) == 1)
    assert worker.limit == 40


def test_provisioning_heals_leftover_faults(cluster, workers):
    """The leftovers are a CPU limit whose timer was killed, and a stopped Redis."""
    run(cluster, "slow-worker --cpu 40 --unmeasured --for 10m")
    (timer,) = timers(cluster.name)
    os.kill(timer, signal.SIGKILL)
    findings = run(cluster, "doctor", code=1)["findings"]
    (finding,) = [one for one in findings if one["subject"] == "fault"]
    assert finding["level"] == "problem"
    assert "limited to 40%" in finding["text"]
    assert "fab provision" in finding["fix"]

    run(cluster, "stop-redis --for 10m")
    assert "heal leftover faults" in cluster.fab("provision", "--limit", "h1").stdout
    assert workers[0].sound
    assert "redis" in cluster.programs("h1")
    assert (records(cluster), active_faults(cluster)) == ([], [])


def test_killing_a_paused_worker_ends_the_pause(cluster, workers):
    worker = workers[1]
    old, started = worker.pid, time.time()
    run(cluster, "pause-worker --for 10m", *worker.options)
    assert worker.state == "T"
    run(cluster, "kill-worker", *worker.options)
    poll(lambda: worker.pid not in (0, old))
    assert not worker.stopped
    assert run(cluster, "status")["faults"] == []
    assert run(cluster, "resume-worker")["healed"] == []
    poll(lambda: not records(cluster))
    assert worker.sound

    # Both faults are in the host's history.
    paused, killed = history(cluster.connector("h1"), str(cluster.folder("h1")), started)
    assert (paused["fault"], killed["fault"]) == ("pause-worker", "kill-worker")
    assert started < paused["began"] < killed["began"] == killed["ended"]
    assert paused["began"] < paused["ended"]
    assert (killed["host"], killed["text"]) == ("h1", "killed by SIGKILL")


def test_a_crash_point_stays_armed_until_it_is_turned_off_or_expires(cluster, workers):
    worker = workers[2]
    run(cluster, "crash-worker --at before-commit --probability 0.25 --for 10m", *worker.options)
    settings = json.loads(worker.crash_file.read_text())
    assert settings == {"at": "before-commit", "probability": 0.25, "once": False}
    assert worker.crash_file.owner() == cluster.inventory.worker_user
    poll(lambda: "crash point before-commit is armed" in worker.log)
    run(cluster, "crash-worker --off --dry-run")
    assert not worker.sound
    run(cluster, "crash-worker --off")
    assert worker.sound

    run(cluster, "crash-worker --at before-commit --for 0.1", *worker.options)
    poll(lambda: worker.sound and not records(cluster))


@pytest.mark.parametrize(
    ("inject", "heal"),
    [
        ("crash-worker --at before-exit", "crash-worker --off"),
        ("slow-worker --cpu 50 --unmeasured", "restore-worker"),
    ],
)
def test_extra_workers_are_included_when_all_workers_are_healed(cluster, inject, heal):
    run(cluster, f"{inject} --host h1 --worker 2 --for 10m")
    assert len(run(cluster, heal)["healed"]) == 1
    assert not records(cluster)


@pytest.mark.usefixtures("workers")
@pytest.mark.parametrize("inject", ["stop --process worker-1", "kill-worker --all --host h1"])
def test_the_suggested_command_heals_the_whole_fault(cluster, inject):
    output = cluster.fab(*inject.split(), "--for", "10m").stdout
    run(cluster, output.partition("`fab ")[2].partition("`")[0])
    assert not records(cluster)


def test_a_fault_can_target_every_worker_at_once(cluster, workers):
    assert len(run(cluster, "pause-worker --all --for 0.1")["faults"]) == 4
    poll(lambda: all(worker.sound for worker in workers) and not records(cluster))


@pytest.mark.usefixtures("workers")
def test_the_reported_seed_selects_the_same_random_target_again(cluster):
    first = run(cluster, "pause-worker --random --for 10m")
    again = run(cluster, f"pause-worker --random --seed {first['seed']} --dry-run")
    (paused,), (planned,) = first["faults"], again["faults"]
    assert (paused["host"], paused["target"]) == (planned["host"], planned["target"])


def test_a_killed_driver_restarts(cluster):
    poll(lambda: "driver" in cluster.programs("h1"))
    old = cluster.programs("h1")["driver"]
    assert run(cluster, "kill-driver --random")["killed"][0]["pid"] == old
    poll(lambda: cluster.programs("h1").get("driver", old) != old)


@pytest.mark.parametrize("command", ["slow-worker --cpu 30", "kill-redis", "wipe-redis"])
def test_dry_run_changes_nothing(cluster, workers, command):
    poll(lambda: cluster.all_run("h1"))
    before = cluster.programs("h1")
    assert "would be" in cluster.fab(*command.split(), "--dry-run").stdout
    assert cluster.programs("h1") == before
    assert all(worker.sound for worker in workers)
    assert not records(cluster)
    poll(lambda: not timers(cluster.name))


def test_a_fault_can_target_a_list_of_hosts(cluster, workers):
    api = faultline.Cluster(cluster.path)
    api.pause_worker(host=["h1", "h2"], worker=0, for_=timedelta(minutes=10))
    assert [worker.stopped for worker in workers] == [True, False, True, False]
    assert len(run(cluster, "resume-worker --host h1,h2")["healed"]) == 2
    pids = [workers[1].pid, workers[3].pid]
    killed = api.kill(process="worker-1", host=("h1", "h2"))["killed"]
    assert [one["pid"] for one in killed] == pids


@pytest.mark.parametrize(
    ("command", "options"),
    [("slow_worker", {"cpu": 50, "unmeasured": True}), ("crash_worker", {"at": "before-exit"})],
)
def test_a_nested_context_manager_cannot_replace_the_outer_fault(
    cluster, workers, command, options
):
    inject = partial(getattr(faultline.Cluster(cluster.path), command), for_=600, **options)
    with inject(host="h1"):
        outer = records(cluster)
        with pytest.raises(faultline.Error, match=r"h1 worker-0 .* outer block"):
            inject(all=True)
        with inject(host="h2", random=True):
            assert len(records(cluster)) == 2
        assert records(cluster) == outer
    with inject(host="h1"):
        assert not workers[0].sound


def test_a_context_manager_raises_if_its_fault_cannot_be_healed(cluster, workers):
    file = workers[0].crash_file
    fault = faultline.Cluster(cluster.path).crash_worker(at="before-exit", for_=600)
    # Replace the crash file with a directory, so that healing fails to delete it.
    file.unlink()
    file.mkdir()
    try:
        with pytest.raises(faultline.Error, match=f"h1: crash-worker-.*{file.name}"), fault:
            pass
    finally:
        file.rmdir()


def test_faults_can_be_healed_individually_or_all_at_once(cluster, workers):
    paused = run(cluster, "pause-worker --for 10m", *workers[1].options)["faults"][0]["id"]
    run(cluster, "slow-worker --cpu 50 --unmeasured --for 10m")
    run(cluster, "stop-redis --for 10m")

    # A `with` block heals only its own fault.
    with faultline.Cluster(cluster.path).pause_worker(host="h2", worker=0, for_="10m"):
        assert workers[2].stopped
    assert not workers[2].stopped
    assert len(records(cluster)) == 3

    assert run(cluster, "heal --only", paused) == {"healed": [{"id": paused, "host": "h1"}]}
    assert not workers[1].stopped
    assert len(run(cluster, "heal --all")["healed"]) == 2
    assert records(cluster) == []
    assert workers[0].limit is None


def test_faults_outlive_the_program_that_injected_them(cluster, workers):
    program = f"""
import faultline, os, signal
cluster = faultline.Cluster({str(cluster.path)!r})
cluster.pause_worker(host="h1", for_=600)
cluster.pause_worker(host="h2", for_=0.5)
os.kill(os.getpid(), signal.SIGKILL)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=CHECKOUT, check=False)
    assert done.returncode == -signal.SIGKILL
    poll(lambda: len(records(cluster)) == 1)
    assert (workers[0].stopped, workers[2].stopped) == (True, False)

    # The timer must not inherit the program's command line, or `pkill -f` would kill both of them.
    (timer,) = (cluster.folder("h1") / "run/faults").glob("*.timer")
    command = Path(f"/proc/{json.loads(timer.read_text())['pid']}/cmdline").read_text()
    assert "provision.agent" in command
    assert "pause_worker" not in command


def has_no_faults(cluster):
    """Return True if no fault is recorded and no agent is about to record one."""
    return not timers(cluster.name) and not records(cluster)


@pytest.mark.parametrize("command", ["slow-worker --cpu 25", "crash-worker --at before-exit"])
def test_a_fault_expires_if_fab_is_killed_while_injecting_it(cluster, workers, command):
    kill_controller(cluster, f"{command} --for 0.5", when=lambda: records(cluster))
    poll(lambda: has_no_faults(cluster) and workers[0].sound)


def test_a_fault_expires_if_fab_is_killed_while_healing_it(cluster, workers):
    run(cluster, "slow-worker --cpu 30 --unmeasured --for 2")
    timer = set(timers(cluster.name))
    kill_controller(cluster, "restore-worker", when=lambda: set(timers(cluster.name)) - timer)
    poll(lambda: has_no_faults(cluster) and workers[0].sound)


def agent_processes(cluster):
    """Return the agents of h1 that this process has started, and their handlers."""
    command = {"provision.agent", str(cluster.folder("h1"))}
    descendants = psutil.Process().children(recursive=True)
    running = [child for child in descendants if command <= set(processes.command_line(child.pid))]
    assert running
    return running


def test_a_fault_expires_if_the_agent_is_killed_and_the_next_command_reconnects(cluster, workers):
    api = faultline.Cluster(cluster.path)
    api.pause_worker(host="h1", for_=1)
    for process in agent_processes(cluster):
        with suppress(psutil.NoSuchProcess):
            process.kill()

    poll(lambda: not records(cluster) and workers[0].sound)
    with api.pause_worker(host="h1", for_=600):
        assert workers[0].stopped


def test_faults_leave_the_process_that_injects_them_as_they_found_it(cluster, workers):
    require_x86_64()
    api = faultline.Cluster(cluster.path)
    api.faults()
    handlers = [process for process in agent_processes(cluster) if not process.children()]

    def state():
        attributes = ["num_fds", "num_threads", "uids", "gids", "cwd"]
        return [(handler.as_dict(attributes), handler.children()) for handler in handlers]

    before = state()
    api.pause_worker(for_=600)
    api.crash_worker(at="before-exit", for_=600)
    api.skew_clock(back="1h", for_=600)
    api.slow_worker(cpu=50, unmeasured=True, for_=600)
    api.partition(for_=600)
    api.heal(all=True)
    assert state() == before
