"""The fault commands on a real cluster: the effect, the end, and what is refused."""

from __future__ import annotations

import json
import os
import pwd
import re
import signal
import subprocess
import sys
import time
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import faultline
from cgroups.detect import hierarchy
from faultline.faults.recorded_faults import history
from provision.agent.programs import supervisord
from tests.faults.worker import Worker, records, timers
from tests.netns import CHECKOUT, TestCluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]
#: Longer than any test takes.
LONG = ("--for", "600")
LATE = 90  # what a loaded machine may add to a deadline, seconds


def test_slow_worker_measured_kept_and_restored(workers: list[Worker]) -> None:
    """Given 5 % for a worker. Expect that measured, the limit kept by a new process after a
    kill, and all as before after restore-worker, which may be said twice."""
    worker, cluster = workers[0], workers[0].cluster
    answer = cluster.json("slow-worker", "--cpu", "5", *LONG)
    assert [(one["host"], one["target"]) for one in answer["faults"]] == [("h1", "worker-0")]
    assert answer["measured"][0]["percent"] <= 8.75
    assert answer["measured"][0]["throttled"] > 0
    assert worker.limit == 5
    before = worker.pid
    assert cluster.json("kill-worker")["killed"][0]["pid"] == before
    poll(lambda: worker.pid not in (0, before))
    poll(lambda: hierarchy().pids(worker.group) == [worker.pid])
    assert worker.limit == 5
    healed = cluster.json("restore-worker", *worker.options)["healed"]
    assert len(healed) == 1
    assert worker.limit is None
    assert cluster.json("restore-worker")["healed"] == []
    poll(lambda: not timers(cluster.name), LATE)


def test_slow_worker_explains_a_share_far_below_the_limit(workers: list[Worker]) -> None:
    # Given a worker whose CPU time goes to short-lived processes. As on an overloaded hypervisor,
    # its cgroup is throttled although the measured processes hardly run.
    worker = workers[0]
    script = "read go; while :; do for n in $(seq 12); do timeout 0.2 yes & done; wait; done"
    with subprocess.Popen(
        ["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0
    ) as thief:
        try:
            hierarchy().enter(worker.group, thief.pid)
            thief.stdin.write(b"\n")
            # If the worker is limited, expect a remark about the low measurement
            poll(lambda: "busy" in worker.cluster.fab("slow-worker", "--cpu", "20", *LONG).stdout)
        finally:
            thief.kill()
            worker.cluster.fab("restore-worker")
    poll(lambda: hierarchy().pids(worker.group) == [worker.pid])


def test_faults_that_something_else_undoes_are_reported(workers: list[Worker]) -> None:
    (limited, moved, paused, stopped), cluster = workers, workers[0].cluster
    for worker in (limited, moved):
        cluster.fab("slow-worker", *worker.options, "--cpu", "50", "--unmeasured", *LONG)
    cluster.fab("pause-worker", *paused.options, *LONG)
    cluster.fab("stop", *stopped.options, *LONG)
    hierarchy().set_limit(limited.group, None)
    hierarchy().enter(limited.group, moved.pid)
    os.kill(paused.pid, signal.SIGCONT)
    folder = str(cluster.folder(stopped.host))
    supervisord.start(folder, supervisord.info(folder, stopped.name))
    answer = cluster.json("heal", "--all")
    hierarchy().enter(moved.group, moved.pid)
    assert answer["healed"] == []
    assert [one["reason"] for one in answer["vanished"]] == [
        "its CPU limit was removed",
        "the process left its cgroup",
        "something else resumed the process",
        "something else started the program",
    ]


def test_overlapping_faults_do_not_make_each_other_vanish(workers: list[Worker]) -> None:
    began, python = time.time(), faultline.Cluster(workers[0].cluster.path)
    python.slow_worker(cpu=50, unmeasured=True, for_=600)
    python.slow_worker(cpu=60, unmeasured=True, for_=600)
    python.pause_worker(for_=600)
    python.stop(host="h1", worker=0, for_=600)
    python.start(host="h1", worker=0)
    python.pause_worker(for_=600)
    python.kill_worker()
    assert "vanished" not in python.heal(all=True)
    faults = python.faults()["faults"]
    assert not any("vanished" in one for one in faults if one["began"] > began)


def test_every_worker_is_in_its_own_group(workers: list[Worker]) -> None:
    user = pwd.getpwnam(workers[0].cluster.inventory.worker_user)
    for worker in workers:
        assert hierarchy().pids(worker.group) == [worker.pid]
        status = os.stat(f"/proc/{worker.pid}")
        assert (status.st_uid, status.st_gid) == (user.pw_uid, user.pw_gid)


def test_deadlines_end_two_faults_on_one_worker(workers: list[Worker]) -> None:
    """Given a worker both slow and paused. Expect both in status; the pause, once it is made a
    short one, to end by itself without the other; doctor to call the other a problem when its timer
    was killed, and provision to end it."""
    worker, cluster = workers[2], workers[2].cluster
    cluster.fab("slow-worker", "--unmeasured", "--cpu", "40", *LONG, *worker.options)
    said = cluster.fab("pause-worker", *LONG, *worker.options).stdout
    assert f"fab resume-worker --host {worker.host} --worker {worker.number}" in said
    assert worker.stopped
    assert worker.limit == 40
    status = cluster.json("status")["faults"]
    seen = [(fault["host"], fault["target"], fault["fault"]) for fault in status]
    assert seen == [("h2", "worker-0", "slow-worker"), ("h2", "worker-0", "pause-worker")]
    assert 0 < status[0]["seconds_left"] <= 600
    cluster.fab("pause-worker", "--for", "1", *worker.options)
    poll(lambda: not worker.stopped and len(records(cluster)) == 1, 1 + LATE)
    assert worker.limit == 40
    for pid in timers(cluster.name):
        os.kill(pid, signal.SIGKILL)
    findings = cluster.json("doctor", code=1)["findings"]
    (found,) = [f for f in findings if f["subject"] == "fault"]
    assert found["level"] == "problem"
    assert "limited to 40%" in found["text"]
    assert "fab provision" in found["fix"]
    assert "heal leftover faults" in cluster.fab("provision", "--limit", "h2").stdout
    assert worker.sound
    assert not records(cluster)


def test_a_limit_that_ends_while_it_is_measured(workers: list[Worker]) -> None:
    """Given a limit for 1 s, which takes longer to measure. Expect no failure."""
    worker, cluster = workers[3], workers[3].cluster
    said = cluster.fab("slow-worker", "--cpu", "20", "--for", "1", *worker.options).stdout
    assert "measure" in said
    poll(lambda: worker.limit is None, 1 + LATE)


def test_a_limit_relative_to_what_a_worker_gets(workers: list[Worker]) -> None:
    """Given a worker that gets 20 %. If it is slowed to half of that, expect half of what was
    measured as its limit, and no limit at the end. Of a worker without a limit, which can use one
    core however many are idle, expect half a core at most."""
    worker, cluster = workers[3], workers[3].cluster
    cluster.fab("slow-worker", "--to", "50%", "--unmeasured", *LONG, *worker.options)
    assert worker.limit <= 50
    cluster.fab("restore-worker")
    cluster.fab("slow-worker", "--cpu", "20", *LONG, *worker.options)
    said = cluster.fab("slow-worker", "--to", "50%", *LONG, *worker.options).stdout
    now = float(re.search(r"currently use ([0-9.]+)%", said)[1])  # type: ignore[index]
    assert worker.limit == pytest.approx(max(1.0, now / 2), abs=0.1)
    cluster.fab("restore-worker")
    assert worker.limit is None


def test_paused_killed_and_restarted(workers: list[Worker]) -> None:
    """Given a paused worker that is killed. Expect its successor to run, no pause to be in force,
    and the host to know what was done to it."""
    worker, cluster = workers[1], workers[1].cluster
    before, started = worker.pid, time.time()
    cluster.fab("pause-worker", *LONG, *worker.options)
    assert worker.state == "T"
    cluster.fab("kill-worker", *worker.options)
    poll(lambda: worker.pid not in (0, before))
    assert not worker.stopped
    assert cluster.json("status")["faults"] == []
    assert cluster.json("resume-worker")["healed"] == []
    poll(lambda: not records(cluster))
    assert worker.sound
    paused, killed = history(cluster.connector("h1"), str(cluster.folder("h1")), started)
    assert (paused["fault"], killed["fault"]) == ("pause-worker", "kill-worker")
    assert started < paused["began"] < killed["began"] == killed["ended"]
    assert paused["began"] < paused["ended"]
    assert killed["host"] == "h1"
    assert killed["text"] == "killed by SIGKILL"


def test_crash_worker_arms_and_disarms(workers: list[Worker]) -> None:
    worker, cluster = workers[2], workers[2].cluster
    arguments = ("crash-worker", "--at", "before-commit", *worker.options)
    cluster.fab(*arguments, "--probability", "0.25", *LONG)
    order = json.loads(worker.crash_file.read_text())
    assert order == {"at": "before-commit", "probability": 0.25, "once": False}
    assert worker.crash_file.owner() == cluster.inventory.worker_user
    poll(lambda: "crash point before-commit is armed" in worker.log, LATE)
    cluster.fab("crash-worker", "--off", "--dry-run")
    assert not worker.sound
    cluster.fab("crash-worker", "--off")
    assert worker.sound
    cluster.fab(*arguments, "--for", "1")
    poll(lambda: worker.sound and not records(cluster), 1 + LATE)


def test_a_crash_point_spares_a_worker_that_is_starting(workers: list[Worker]) -> None:
    """Given a worker that starts so slowly that it has no handler for SIGUSR1 yet."""
    worker, cluster = workers[3], workers[3].cluster
    cluster.fab("slow-worker", "--cpu", "5", "--unmeasured", *LONG, *worker.options)
    cluster.fab("kill-worker", *worker.options)
    poll(lambda: hierarchy().pids(worker.group))
    (starting,) = hierarchy().pids(worker.group)
    cluster.fab("crash-worker", "--at", "after-claim", *LONG, *worker.options)
    cluster.fab("restore-worker")
    poll(lambda: "crash point after-claim is armed" in worker.log, LATE)
    poll(lambda: worker.pid)
    assert worker.pid == starting


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("crash-worker --at before-exit", "crash-worker --off"),
        ("slow-worker --cpu 50 --unmeasured", "restore-worker"),
    ],
)
def test_the_fault_of_an_extra_worker_is_ended_too(
    cluster: TestCluster, begin: str, end: str
) -> None:
    cluster.fab(*begin.split(), "--host", "h1", "--worker", "2", *LONG)
    assert len(cluster.json(*end.split())["healed"]) == 1
    assert not records(cluster)


@pytest.mark.parametrize(
    "begin", ["stop --process worker-1", "kill-worker --worker 1", "kill-worker --all --host h1"]
)
def test_the_suggested_command_ends_the_whole_fault(workers: list[Worker], begin: str) -> None:
    cluster = workers[0].cluster
    said = cluster.fab(*begin.split(), *LONG).stdout
    cluster.fab(*said.partition("`fab ")[2].partition("`")[0].split())
    assert not records(cluster)


def test_all_and_random(workers: list[Worker]) -> None:
    cluster = workers[0].cluster
    answer = cluster.json("pause-worker", "--all", "--for", "1")
    assert len(answer["faults"]) == 4
    poll(lambda: all(worker.sound for worker in workers) and not records(cluster), 1 + LATE)
    first = cluster.json("kill-worker", "--random")
    seen = cluster.fab("kill-worker", "--dry-run", "--random", "--seed", str(first["seed"])).stdout
    assert f"{first['killed'][0]['host']} {first['killed'][0]['target']}: would be" in seen


def test_kill_driver(cluster: TestCluster) -> None:
    before = cluster.programs("h1")["driver"]
    assert cluster.json("kill-driver", "--random")["killed"][0]["pid"] == before
    poll(lambda: cluster.programs("h1").get("driver", before) != before)


#: One that lasts, one that is over at once, one that loses data.
COMMANDS = {"slow-worker": ("--cpu", "30"), "kill-redis": (), "wipe-redis": ()}


@pytest.mark.parametrize("command", COMMANDS)
def test_dry_run_changes_nothing(workers: list[Worker], command: str) -> None:
    cluster = workers[0].cluster
    before = cluster.programs("h1")
    said = cluster.fab(command, *COMMANDS[command], "--dry-run").stdout
    assert "would be" in said
    assert cluster.programs("h1") == before
    assert all(worker.sound for worker in workers)
    assert not records(cluster)
    poll(lambda: not timers(cluster.name), LATE)


CPUS = 100 * (os.cpu_count() or 1)
REFUSED = {
    "slow-worker": "one of --cpu and --to",
    "slow-worker --cpu 50 --to 50%": "one of --cpu and --to",
    "slow-worker --to 100": "between 1 and 99, got '100'",
    f"slow-worker --cpu {CPUS + 1}": f"between 1 and {CPUS}",
    "pause-worker --for 0": "--for must be a duration between 100ms and 24h",
    "crash-worker --at lunch": "after-claim",
    "crash-worker --at after-claim --probability 2": "between 0 and 1",
    "crash-worker --at after-claim --probability 0.1 --once": "cannot be used together",
    "crash-worker --at after-claim --off": "--off",
    "kill-worker --every 5": "No such option: --every",
    "kill --process worker --every 5": "only with --process redis",
    "kill-redis --every 0.1": "--every must be a duration between 500ms",
    "kill-redis --off --every 2": "--off can only be combined",
    "kill-redis --host h1,h2": "--host h2 cannot be used",
    "wipe-redis --yes --host h9": 'no host "h9"',
}


@pytest.mark.parametrize("line", REFUSED)
def test_wrong_usage_is_refused(cluster: TestCluster, line: str) -> None:
    with pytest.raises(faultline.Error, match=re.escape(REFUSED[line])) as refused:
        faultline.Cluster(cluster.path).run(*line.split())
    assert refused.value.exit_code == 2
    assert not records(cluster)


def test_a_list_of_hosts_hits_each(workers: list[Worker]) -> None:
    cluster, python = workers[0].cluster, faultline.Cluster(workers[0].cluster.path)
    python.pause_worker(host=["h1", "h2"], worker=0, for_=timedelta(minutes=10))
    assert [worker.stopped for worker in workers] == [True, False, True, False]
    assert len(cluster.json("resume-worker", "--host", "h1,h2")["healed"]) == 2
    pids = [workers[1].pid, workers[3].pid]
    assert [
        one["pid"] for one in python.kill(process="worker-1", host=("h1", "h2"))["killed"]
    ] == pids


@pytest.mark.parametrize(
    ("command", "options"),
    [("slow_worker", {"cpu": 50, "unmeasured": True}), ("crash_worker", {"at": "before-exit"})],
)
def test_an_inner_block_cannot_take_the_fault_of_an_outer_one(
    workers: list[Worker], command: str, options: dict[str, Any]
) -> None:
    cluster = workers[0].cluster
    fault = partial(getattr(faultline.Cluster(cluster.path), command), for_=600, **options)
    with fault(host="h1"):
        outer = records(cluster)
        with pytest.raises(faultline.Error, match=r"h1 worker-0 .* outer block"):
            fault(all=True)
        with fault(host="h2", random=True):
            assert len(records(cluster)) == 2
        assert records(cluster) == outer
    with fault(host="h1"):
        assert not workers[0].sound


def test_a_block_whose_fault_cannot_be_ended_raises(workers: list[Worker]) -> None:
    """Given a crash point whose file cannot be removed, as it has become a folder."""
    python, file = faultline.Cluster(workers[0].cluster.path), workers[0].crash_file
    fault = python.crash_worker(at="before-exit", for_=600)
    file.unlink()
    file.mkdir()
    try:
        with pytest.raises(faultline.Error, match=f"h1: crash-worker-.*{file.name}"), fault:
            pass
    finally:
        file.rmdir()


def test_heal_ends_one_fault_by_its_id_and_all_of_any_kind(workers: list[Worker]) -> None:
    # Given a paused and a slow worker, a stopped Redis, and a worker paused from Python
    cluster, python = workers[0].cluster, faultline.Cluster(workers[0].cluster.path)
    paused = cluster.json("pause-worker", *LONG, *workers[1].options)["faults"][0]["id"]
    cluster.json("slow-worker", "--cpu", "50", "--unmeasured", *LONG)
    cluster.json("stop-redis", *LONG)
    with python.pause_worker(host="h2", worker=0, for_="10m"):
        assert workers[2].stopped
    # Expect the block's end to end its fault alone, and heal the one named, and then all
    assert not workers[2].stopped
    assert len(records(cluster)) == 3
    healed = cluster.json("heal", "--only", paused)
    assert healed == {"healed": [{"id": paused, "host": "h1"}]}
    assert not workers[1].stopped
    assert len(cluster.json("heal", "--all")["healed"]) == 2
    assert records(cluster) == []
    assert workers[0].limit is None


def test_a_fault_outlives_the_program_that_began_it(workers: list[Worker]) -> None:
    """Given a program that pauses a worker and is killed. Expect the timer to have another name
    than the program, and to end the fault."""
    worker = workers[1]
    program = (
        f"import faultline, os\ncluster = faultline.Cluster({str(worker.cluster.path)!r})\n"
        f"cluster.pause_worker(host={worker.host!r}, worker={worker.number}, for_=5)\n"
        "os.kill(os.getpid(), 9)"
    )
    subprocess.run([sys.executable, "-c", program], cwd=CHECKOUT, check=False)
    assert worker.stopped
    (timer,) = (worker.cluster.folder(worker.host) / "run/faults").glob("*.timer")
    name = Path(f"/proc/{json.loads(timer.read_text())['pid']}/cmdline").read_text()
    assert "command_server" in name
    assert "pytest" not in name
    poll(lambda: not records(worker.cluster), LATE)
    assert not worker.stopped
