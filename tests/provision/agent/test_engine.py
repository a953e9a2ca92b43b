"""How the agent records, times and heals faults. The timers are real processes."""

from __future__ import annotations

import getpass
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from cgroups import processes
from cgroups.hierarchy import GroupError
from faultline_common.protocol.messages import encode
from provision.agent import history
from provision.agent.fault_records import Record, Records, booted_at, since_boot
from provision.agent.faults import cpu
from provision.agent.faults.engine import (
    CheckFaults,
    EndFaults,
    ListFaults,
    StartFault,
    condition_of,
)
from provision.agent.faults.partition_faults import StallClients
from provision.agent.faults.program_faults import Pause
from provision.agent.faults.word_count_faults import ArmCrashPoint
from provision.agent.programs.lifecycle import StartPrograms
from provision.agent.protocol import Request
from provision.agent.snapshot import TakeSnapshot
from tests.provision.agent.shell_fault import ShellFault
from tests.provision.agent.supervised import supervising
from tests.runner.machine import needs_namespaces
from tests.support.netns import CHECKOUT, poll

#: The command that runs the agent.
AGENT = [sys.executable, "-m", "tests.support.one_request"]
#: Runs a command as in a container that has just started: same kernel, but a new process 1.
NEW_CONTAINER = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc"]


class FakeHost:
    """A folder that stands in for a host, with methods that send requests to its agent.

    The default fault creates the file `broken`. Healing it appends a line to the file `healed`.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "run").mkdir()
        self.broken, self.healed = folder / "broken", folder / "healed"
        self.records = Records(str(folder))
        self.agent = AGENT

    def request(self, **changes: Any) -> StartFault:
        """Build a request for a shell fault, whose steps can be made to fail or hang."""
        fault = ShellFault(
            look=changes.pop("before", "echo was"),
            do=changes.pop("apply", f"touch {self.broken}"),
            undo=changes.pop(
                "heal", f'echo "$FAULT_BEFORE" >>{self.healed} && rm -f {self.broken}'
            ),
        )
        request = {"id": "x-t-1", "kind": "x", "target": "t", "text": "broken", "seconds": 600}
        return StartFault(**request | {"fault": fault, "traits": []} | changes)

    def send(self, encoded: dict[str, Any]) -> dict[str, Any]:
        """Send an encoded request to a new agent process, and return its reply."""
        command = [*self.agent, str(self.folder)]
        done = subprocess.run(
            command,
            input=json.dumps(encoded),
            cwd=CHECKOUT,
            capture_output=True,
            text=True,
            check=False,
        )
        return json.loads(done.stdout)

    def call(self, request: Request[Any], code: int = 0) -> Any:
        """Return the request's result. If `code` is 1, return its error message instead."""
        reply = self.send(encode(request))
        assert ("error" in reply) == bool(code), reply
        return reply["error"]["message"] if code else reply["result"]

    def run(self, request: Request[Any]) -> Any:
        """Run a request in this process, which is faster than `call`."""
        return request.run(str(self.folder))

    def inject(self, code: int = 0, **changes: Any) -> str:
        return self.call(self.request(**changes), code)

    def heal(self, *ids: str) -> list[str]:
        return [fault.id for fault in self.run(EndFaults(ids=ids or None)).ended]

    def stale(self) -> list[str]:
        return [fault.id for fault in self.list() if fault.stale]

    def history(self, since: float = 0) -> list[dict[str, Any]]:
        return history.since(history.read(str(self.folder)), since)

    def list(self) -> list[Any]:
        return self.run(ListFaults())

    def is_clean(self) -> bool:
        return not self.broken.exists() and not list(self.records.folder.iterdir())

    def timer(self, fault: str = "x-t-1") -> int:
        timer = self.records.timer(fault)
        assert timer is not None
        return timer.pid

    def reboot(self) -> None:
        """Kill the timers, and make the records look as if they came from an earlier boot."""
        for record in self.records.all():
            os.kill(self.timer(record.id), signal.SIGKILL)
            self.records.write(record._replace(boot="another"))


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost(tmp_path)


@pytest.fixture
def hang(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A shell command that hangs. The fixture makes it time out as soon as it has started.

    The command writes the PID of a child process to the file `pid`.
    """
    pid = tmp_path / "pid"
    command = f"sh -c 'echo $$ >{pid}; exec sleep 1000'"
    communicate = subprocess.Popen.communicate

    def time_out(process: Any, stdin: Any = None, timeout: float | None = None) -> Any:
        if command in process.args[-1]:
            poll(lambda: pid.exists() and pid.read_text())
            timeout = 0
        return communicate(process, stdin, timeout)

    monkeypatch.setattr(subprocess.Popen, "communicate", time_out)
    return command


def test_a_fault_record_and_its_folder_are_synced_to_disk(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.inject()
    (record,) = host.records.all()
    synced: list[str] = []
    fsync = os.fsync

    def recorded(descriptor: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", recorded)
    host.records.write(record)
    folder = str(host.records.folder)
    assert [Path(name).parent.name for name in synced] == [host.records.folder.name, "run"]
    assert synced[1] == folder
    host.heal("x-t-1")


def test_a_fault_heals_at_its_deadline(host: FakeHost) -> None:
    """The heal command waits until the test has inspected the active fault."""
    started, inspected = time.monotonic(), host.folder / "inspected"
    host.inject(
        seconds=0.3,
        heal=f'until [ -e {inspected} ]; do sleep 0.01; done; echo "$FAULT_BEFORE" >>{host.healed}'
        f" && rm -f {host.broken}",
    )
    assert host.broken.exists()
    assert (host.records.folder / "x-t-1.json").stat().st_mode & 0o777 == 0o600
    assert host.records.folder.stat().st_mode & 0o777 == 0o700
    pid = host.timer()
    inspected.touch()
    poll(host.is_clean)
    assert time.monotonic() - started >= 0.3
    assert host.healed.read_text() == "was\n"
    poll(lambda: processes.look(pid).state in processes.GONE)


def test_healing_is_idempotent(host: FakeHost) -> None:
    host.inject()
    pid = host.timer()
    assert host.heal("x-t-1") == ["x-t-1"]
    assert host.is_clean()
    assert host.heal("x-t-1") == []
    assert host.healed.read_text() == "was\n"
    assert processes.look(pid).state in processes.GONE


def test_the_timer_is_detached_from_its_caller(host: FakeHost) -> None:
    host.inject()
    pid = host.timer()
    try:
        assert os.getsid(pid) not in (os.getsid(0), os.getpid())
        assert os.readlink(f"/proc/{pid}/cwd") == "/"
        assert {os.readlink(fd) for fd in Path(f"/proc/{pid}/fd").iterdir()} == {"/dev/null"}
        for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGINT):
            os.kill(pid, number)
        assert host.timer() == pid
    finally:
        host.heal()


@pytest.mark.parametrize("step", ["before", "apply"])
def test_killing_the_agent_leaves_no_fault_behind(host: FakeHost, step: str) -> None:
    """If the agent dies during the injection, the timer heals the fault.

    If the agent dies before the injection, there is nothing to heal.
    """
    reached = host.folder / "reached"
    wait_for_kill = f"touch {reached}; while kill -0 $PPID; do sleep 0.05; done"
    scripts = {"before": wait_for_kill, "apply": f"touch {host.broken}; {wait_for_kill}"}
    heal = f"[ -e {reached} ] && touch {host.healed} && rm -f {host.broken}"
    request = host.request(seconds=0.1, heal=heal, **{step: scripts[step]})
    with subprocess.Popen(
        [*AGENT, str(host.folder)],
        stdin=subprocess.PIPE,
        text=True,
        cwd=CHECKOUT,
        start_new_session=True,
    ) as agent:
        agent.stdin.write(json.dumps(encode(request)))
        agent.stdin.close()
        poll(reached.exists)
        os.killpg(agent.pid, signal.SIGKILL)
    poll(host.is_clean)
    assert host.healed.exists() == bool(host.history()) == (step == "apply")


@pytest.mark.parametrize("step", ["write_timer", "write", "note", "watch"])
def test_a_request_that_dies_before_any_step_leaves_nothing_behind(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    do_step = getattr(Records, step)
    test_pid = os.getpid()

    def die_unless_timer(*arguments: Any, **options: Any) -> None:
        if os.getpid() == test_pid:
            raise SystemExit  # like SIGKILL, this is not rolled back
        do_step(*arguments, **options)

    monkeypatch.setattr(Records, step, die_unless_timer)
    with pytest.raises(SystemExit):
        host.run(host.request(seconds=0.01))
    poll(host.is_clean)


def test_a_failed_injection_is_undone(host: FakeHost) -> None:
    assert host.inject(before="echo no >&2; exit 3", code=1).strip() == "no"
    assert "exited with status 3" in host.inject(before="exit 3; :", code=1)
    assert not list(host.records.folder.glob("*"))
    error = host.inject(apply=f"touch {host.broken}; echo no >&2; exit 3", code=1)
    assert error.strip() == "no"
    assert host.is_clean()


def test_a_fault_leaves_no_record_if_both_injection_and_healing_fail(host: FakeHost) -> None:
    # The first fault cannot be healed, so replacing it fails and its record is kept.
    host.inject(heal="echo stuck >&2; exit 4")
    timer = host.timer()
    assert "stuck" in host.inject(id="x-t-2", before="echo now", heal="exit 5", code=1)
    assert [fault.id for fault in host.list()] == ["x-t-1"]
    os.kill(timer, signal.SIGKILL)
    host.records.close(host.records.all()[0])
    host.broken.unlink()

    # If both injection and healing fail, the injection's error is reported.
    error = host.inject(apply="echo no >&2; exit 3", heal="exit 4", code=1)
    assert error.strip() == "no"
    assert host.is_clean()


def test_the_timer_heals_a_fault_whose_injection_timed_out(host: FakeHost, hang: str) -> None:
    """The first attempt to heal the half-injected fault fails, so its record must be kept."""
    possible = host.folder / "possible"
    request = host.request(
        seconds=0.1,
        apply=f"touch {host.broken}; {hang}",
        heal=f"[ -e {possible} ] && rm -f {host.broken}",
    )
    with pytest.raises(TimeoutError):
        host.run(request)
    assert host.broken.exists()
    assert [(fault["id"], fault["ended"]) for fault in host.history()] == [("x-t-1", None)]
    possible.touch()
    poll(host.is_clean)


def test_the_timer_retries_until_healing_succeeds(host: FakeHost) -> None:
    possible = host.folder / "possible"
    host.inject(seconds=0.2, heal=f"[ -e {possible} ] && rm -f {host.broken}")
    poll(lambda: host.list()[0].seconds_left == 0)
    assert "x-t-1" in host.call(EndFaults(), code=1)
    assert host.broken.exists()
    possible.touch()
    poll(host.is_clean)


def test_a_new_fault_replaces_an_active_fault_with_the_same_kind_and_target(host: FakeHost) -> None:
    """The old fault is healed separately only if the two faults saved different prior states."""
    host.inject()
    first = host.timer()
    host.inject(id="x-t-2")
    assert [fault.id for fault in host.list()] == ["x-t-2"]
    assert not processes.look(first).is_alive
    host.inject(id="x-t-3", before="echo now")
    host.inject(id="x-u-1", target="u", before="echo other")
    assert host.heal() == ["x-t-3", "x-u-1"]
    assert host.healed.read_text() == "was\nnow\nother\n"
    assert host.is_clean()


def test_a_fault_becomes_stale_if_its_timer_dies(host: FakeHost) -> None:
    host.inject()
    host.inject(id="x-u-1", target="u")
    assert host.stale() == []
    os.kill(host.timer("x-u-1"), signal.SIGKILL)
    poll(lambda: host.stale() == ["x-u-1"])
    assert host.heal(*host.stale()) == ["x-u-1"]
    assert [fault.id for fault in host.list()] == ["x-t-1"]
    host.heal()


def test_a_fault_is_no_longer_listed_after_a_reboot(
    host: FakeHost,
) -> None:
    host.inject()
    host.reboot()
    assert host.list() == []
    host.heal()
    assert host.is_clean()
    assert host.history()[0]["vanished"]["reason"] == "the host restarted"


@needs_namespaces
def test_a_container_restart_ends_a_fault_when_it_was_last_seen(host: FakeHost) -> None:
    host.inject()
    os.kill(host.timer(), signal.SIGKILL)
    stopped = time.time()
    next_tick = since_boot() + processes.TICK_NS / 10**9  # a process's start time is in ticks
    poll(lambda: since_boot() > next_tick)

    host.agent = [*NEW_CONTAINER, *AGENT]
    assert host.call(ListFaults()) == []
    host.call(CheckFaults())

    (fault,) = host.history()
    assert fault["vanished"]["reason"] == "the host restarted"
    assert fault["began"] < fault["ended"] < stopped


def test_a_fault_that_outlasts_a_reboot_ends_when_it_is_healed(host: FakeHost) -> None:
    host.inject(fault=StallClients(files=[str(host.broken)]))
    host.reboot()
    host.run(CheckFaults())
    assert host.history()[0]["ended"] is None

    healing_began = time.time()
    host.heal()
    assert host.history()[0]["ended"] >= healing_began


@pytest.mark.parametrize("record_is", ["kept", "healed", "lost"])
def test_no_end_time_is_made_up_for_a_fault_that_was_never_seen_before_a_reboot(
    host: FakeHost, record_is: str
) -> None:
    host.inject()
    host.reboot()
    (record,) = host.records.all()
    began = booted_at() - 60
    (host.folder / "run/faults.history").unlink()
    host.records.note(record, began=began)
    host.records.unwatch(record)
    if record_is == "healed":
        host.heal()
    elif record_is == "lost":
        host.records.remove(record)

    host.run(CheckFaults())

    (fault,) = host.history()
    assert (fault["ended"], fault["vanished"]["reason"]) == (began, "the host restarted")


def test_starting_a_program_after_a_reboot_does_not_extend_the_fault_that_stopped_it(
    host: FakeHost,
) -> None:
    host.inject(kind="stop", target="node")
    host.reboot()
    rebooted = time.time()
    with supervising(host.folder, "[program:node]\ncommand = sleep 600\n"):
        host.run(StartPrograms(names=["node"]))
    host.heal()

    (fault,) = host.history()
    assert fault["vanished"]["reason"] == "the host restarted"
    assert fault["began"] < fault["ended"] < rebooted


def test_the_dashboards_snapshots_show_that_a_reboot_ended_a_fault(host: FakeHost) -> None:
    host.inject()
    host.reboot()
    (host.folder / "log").mkdir()

    (fault,) = host.run(TakeSnapshot()).past_faults

    assert fault["ended"] is not None


def test_a_cgroup_error_after_a_reboot_is_an_ordinary_failure(monkeypatch, tmp_path):
    """Booting and healing only expect OSError from a fault's cleanup."""

    def refuse():
        raise GroupError("The directory belongs to another user.")

    monkeypatch.setattr(cpu, "hierarchy", refuse)
    with pytest.raises(OSError, match="another user"):
        cpu.LimitCpu(group="c/h1/worker-0", percent=50).clean_up_after_reboot(str(tmp_path), None)


@pytest.mark.parametrize("noticed_by", ["timer", "check", "heal", "replacement"])
def test_a_fault_is_reported_as_vanished_only_once_if_it_is_undone_externally(
    host: FakeHost, noticed_by: str
) -> None:
    fault = StallClients(files=[str(host.broken)])
    host.inject(fault=fault, seconds=600)
    if noticed_by != "timer":
        os.kill(host.timer(), signal.SIGKILL)
    host.broken.unlink()
    removed = time.time()
    if noticed_by == "timer":
        poll(host.is_clean)
    elif noticed_by == "check":
        host.run(CheckFaults())
        assert host.is_clean()
    elif noticed_by == "replacement":
        host.inject(id="x-t-2", fault=fault)
        host.heal("x-t-2")
    ending = host.run(EndFaults())
    assert (ending.ended, [one["id"] for one in ending.vanished]) == ([], ["x-t-1"])
    logged = host.history(removed)[0]
    assert logged["began"] <= logged["ended"] <= removed <= logged["vanished"]["until"]
    assert host.run(EndFaults()).vanished == host.history(time.time()) == []


def test_a_fault_is_not_reported_as_vanished_during_injection_or_healing(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_after(step: Any) -> Any:
        def run(fault: StallClients, folder: str, record: Record) -> None:
            before = condition_of(folder, record).why_vanished
            step(fault, folder, record)
            assert before == condition_of(folder, record).why_vanished == ""

        return run

    for name in ("inject", "heal"):
        monkeypatch.setattr(StallClients, name, check_after(getattr(StallClients, name)))
    host.request(fault=StallClients(files=[str(host.broken)]), seconds=600).run(str(host.folder))
    assert host.run(EndFaults()).vanished == []


def test_a_pause_fault_ends_when_the_paused_process_dies(host: FakeHost) -> None:
    started = host.folder / "started"
    programs = (
        "[program:idle]\ncommand = true\nautostart = false\n"
        f"[program:node]\ncommand = sh -c 'touch {started}; exec sleep 600'\n"
    )
    with supervising(host.folder, programs):
        poll(started.exists)
        pid, _ = host.inject(fault=Pause(program="node"))
        assert (processes.look(pid).state, len(host.list())) == ("T", 1)
        os.kill(pid, signal.SIGKILL)
        poll(lambda: host.list() == [] and host.is_clean())

        # Only a running program can be paused.
        assert "idle is not running" in host.inject(fault=Pause(program="idle"), code=1)
        assert "no program named none" in host.inject(fault=Pause(program="none"), code=1)
    assert "supervisord is not responding" in host.inject(fault=Pause(program="node"), code=1)


def test_healing_proceeds_even_if_the_lock_is_never_released(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("provision.agent.fault_records.LOCK_SECONDS", 0.05)
    host.inject()
    with host.records.lock():
        assert len(host.run(EndFaults()).ended) == 1
    assert host.is_clean()


@pytest.mark.parametrize("text", ["", "[]", "{}"])
def test_a_damaged_record_is_reported_with_its_path(host: FakeHost, text: str) -> None:
    host.records.folder.mkdir()
    path = host.records.folder / "x-t-1.json"
    path.write_text(text)
    for request in (ListFaults(), EndFaults()):
        error = host.call(request, code=1)
        assert f"{path} is damaged" in error
        assert "by hand, then remove the file" in error


def test_a_commands_children_are_killed_when_the_command_times_out(
    host: FakeHost, hang: str
) -> None:
    """A surviving child, such as iptables waiting for its lock, could inject the fault later."""
    with pytest.raises(TimeoutError, match="timed out after"):
        host.run(host.request(apply=f"{hang}; touch {host.broken}"))
    child = int((host.folder / "pid").read_text())
    poll(lambda: not processes.look(child).is_alive)
    assert not host.broken.exists()


def test_a_repeating_fault_continues_after_an_injection_fails(host: FakeHost, monkeypatch) -> None:
    """The injections alternate between success and failure."""
    # On a busy machine, the timer holds the lock most of the time. Healing must wait for it.
    monkeypatch.setattr("provision.agent.fault_records.LOCK_SECONDS", 120.0)
    done = host.folder / "done"
    host.inject(
        every=0.05,
        apply=f"echo once more >>{done} && [ $(($(wc -l <{done}) % 2)) = 1 ]",
        heal=f"wc -l <{done} >{host.healed}",
    )
    timer = host.timer()
    poll(lambda: len(done.read_text().splitlines()) > 3)
    host.heal("x-t-1")
    assert host.healed.read_text().strip() == str(len(done.read_text().splitlines()))
    assert processes.look(timer).state in processes.GONE


def test_a_timer_is_killed_even_if_it_has_just_removed_its_own_file(host: FakeHost, monkeypatch):
    host.inject()
    timer = processes.look(host.timer())
    timer.send(signal.SIGSTOP)
    unlink = Path.unlink

    def unlink_as_the_timer_would(path, **options):
        unlink(path, **options)
        unlink(path.with_suffix(".timer"), missing_ok=True)

    records = Records(str(host.folder))
    (record,) = records.all()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", unlink_as_the_timer_would)
        records.remove(record)
    assert processes.look(timer.pid).state in processes.GONE


def test_the_history_contains_the_start_and_end_time_of_each_injected_fault(host: FakeHost) -> None:
    """The five faults are, in order: replaced, active, expired, failed and instantaneous."""
    host.inject()
    host.inject(id="x-t-2", apply=f"date +%s.%N >{host.broken}")
    broken = float(host.broken.read_text())
    host.inject(id="x-u-1", target="u", seconds=0.1)
    host.inject(id="x-v-1", target="v", apply="exit 3", code=1)
    host.inject(id="kill-1", kind="kill-worker", target="worker-0", seconds=0, apply=":")
    poll(lambda: [fault.id for fault in host.list()] == ["x-t-2"])
    entries = host.history()
    assert [one["id"] for one in entries[:3]] == ["x-t-1", "x-t-2", "x-u-1"]
    replaced, active, timed_out, killed = entries
    assert replaced["began"] < replaced["ended"] < broken < active["began"]
    assert active["ended"] is None
    assert timed_out["began"] < timed_out["ended"]
    assert killed["began"] == killed["ended"]
    assert (killed["fault"], killed["target"]) == ("kill-worker", "worker-0")
    file = host.folder / "run" / "faults.history"
    assert file.stat().st_mode & 0o777 == 0o600
    # A query that starts at the current time returns only the active fault.
    later = host.history(time.time())
    assert [one["id"] for one in later] == ["x-t-2"]
    host.heal()


def test_the_history_is_rotated_when_it_grows_too_large(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "LARGEST", 400)
    for number in range(20):
        host.request(id=f"kill-{number}", target=f"worker-{number}", seconds=0).run(
            str(host.folder)
        )
    kept = [one["target"] for one in history.since(history.read(str(host.folder)), 0)]
    assert 2 <= len(kept) < 10
    assert kept[-1] == "worker-19"
    # Make the history unwritable by replacing it with a folder. Faults should still work.
    file = host.folder / "run" / "faults.history"
    file.unlink()
    file.mkdir()
    host.inject()
    host.heal("x-t-1")
    assert host.is_clean()


@pytest.mark.parametrize("noticed_by", [CheckFaults(), EndFaults()], ids=["check", "heal"])
def test_a_crash_point_that_has_fired_is_listed_as_a_crash(host: FakeHost, noticed_by: Any) -> None:
    (host.folder / "crash").mkdir()
    user = getpass.getuser()
    fault = ArmCrashPoint(worker="t", user=user, at="after-claim", probability=1, once=True)
    host.inject(fault=fault, text="armed")
    assert [fault.text for fault in host.list()] == ["armed"]

    (host.folder / "crash/t.json").unlink()  # as the worker does
    assert [fault.text for fault in host.list()] == ["crashed at 'after-claim'"]
    host.run(noticed_by)
    host.heal()

    (logged,) = host.history()
    assert logged["text"] == "crashed at 'after-claim'"
    assert logged["began"] == logged["ended"]
    assert host.is_clean()
