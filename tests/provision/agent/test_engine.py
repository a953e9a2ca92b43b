"""Records, timers and healing on one machine, by processes that are really killed."""

from __future__ import annotations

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
from provision.agent import commands
from provision.agent.faults import watching
from provision.agent.faults.engine import CheckFaults, EndFaults, ListFaults, StartFault
from provision.agent.faults.partition import StallClients
from provision.agent.faults.process import Pause
from provision.agent.legacy import ShellFault
from provision.agent.protocol import Request, encode
from provision.agent.records import history
from provision.agent.records.records import Record, Records
from tests.netns import CHECKOUT, poll

#: -S hides all installed packages: the agent needs only the standard library.
PROGRAM = [sys.executable, "-S", "-m", "provision.agent"]
#: What a loaded machine may add to a deadline, seconds.
LATE = 90


class Data:
    """A host's data folder, and the fault that makes `broken` and heals it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "run").mkdir()
        self.broken, self.healed = folder / "broken", folder / "healed"
        self.records = Records(str(folder))

    def order(self, **changes: Any) -> StartFault:
        """Shell commands make a convenient fault, which can fail or hang at any step."""
        fault = ShellFault(
            look=changes.pop("before", "echo was"),
            do=changes.pop("apply", f"touch {self.broken}"),
            undo=changes.pop(
                "heal", f'echo "$FAULT_BEFORE" >>{self.healed} && rm -f {self.broken}'
            ),
        )
        order = {"id": "x-t-1", "kind": "x", "target": "t", "text": "broken", "seconds": 60}
        return StartFault(**order | {"fault": fault} | changes)

    def send(self, encoded: dict[str, Any]) -> dict[str, Any]:
        command = [*PROGRAM, str(self.folder)]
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
        """Return the result, or with code 1 the message of the error."""
        reply = self.send(encode(request))
        assert ("error" in reply) == bool(code), reply
        return reply["error"]["message"] if code else reply["result"]

    def begin(self, code: int = 0, **changes: Any) -> str:
        return self.call(self.order(**changes), code)

    def heal(self, *ids: str) -> list[str]:
        return [fault["id"] for fault in self.call(EndFaults(ids=ids or None))["ended"]]

    def stale(self) -> list[str]:
        return [fault["id"] for fault in self.list() if fault["stale"]]

    def history(self, since: float = 0) -> list[dict[str, Any]]:
        return history.since(history.read(self.records.folder), since)

    def list(self) -> list[dict[str, Any]]:
        return self.call(ListFaults())

    def nothing_left(self) -> bool:
        return not self.broken.exists() and not list(self.records.folder.iterdir())

    def timer(self, fault: str = "x-t-1") -> int:
        timer = self.records.timer(fault)
        assert timer is not None
        return timer.pid


@pytest.fixture
def data(tmp_path: Path) -> Data:
    return Data(tmp_path)


def test_a_record_survives_a_power_cut(data: Data, monkeypatch: pytest.MonkeyPatch) -> None:
    # Given a record; if it is written, expect its content and its name to be on disk
    data.begin()
    (record,) = data.records.all()
    synced: list[str] = []
    fsync = os.fsync

    def recorded(descriptor: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", recorded)
    data.records.write(record)
    folder = str(data.records.folder)
    assert [Path(name).parent.name for name in synced] == [data.records.folder.name, "run"]
    assert synced[1] == folder
    data.heal("x-t-1")


def test_it_ends_at_its_deadline(data: Data) -> None:
    """Given a fault of 1 s. Expect it in force, its record for root alone, and then over.

    Mending it takes until it was looked at.
    """
    started, looked = time.monotonic(), data.folder / "looked"
    data.begin(
        seconds=1,
        heal=f'until [ -e {looked} ]; do sleep 0.01; done; echo "$FAULT_BEFORE" >>{data.healed}'
        f" && rm -f {data.broken}",
    )
    assert data.broken.exists()
    assert (data.records.folder / "x-t-1.json").stat().st_mode & 0o777 == 0o600
    assert data.records.folder.stat().st_mode & 0o777 == 0o700
    pid = data.timer()
    looked.touch()
    poll(data.nothing_left, 1 + LATE)
    assert time.monotonic() - started >= 1
    assert data.healed.read_text() == "was\n"
    poll(lambda: processes.look(pid).state in processes.GONE, LATE)


def test_healing_is_idempotent_and_ends_the_timer(data: Data) -> None:
    data.begin()
    pid = data.timer()
    assert data.heal("x-t-1") == ["x-t-1"]
    assert data.nothing_left()
    assert data.heal("x-t-1") == []
    assert data.healed.read_text() == "was\n"
    assert processes.look(pid).state in processes.GONE


def test_the_timer_belongs_to_nobody(data: Data) -> None:
    """Expect a session of its own, no standard streams, no lock, signals of hanging up
    ignored, and the root as its working directory."""
    data.begin()
    pid = data.timer()
    try:
        assert os.getsid(pid) not in (os.getsid(0), os.getpid())
        assert os.readlink(f"/proc/{pid}/cwd") == "/"
        assert {os.readlink(fd) for fd in Path(f"/proc/{pid}/fd").iterdir()} == {"/dev/null"}
        for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGINT):
            os.kill(pid, number)
        assert data.timer() == pid
    finally:
        data.heal()


@pytest.mark.parametrize("step", ["before", "apply"])
def test_killed_at_a_step(data: Data, step: str) -> None:
    """Given the program that begins a fault killed while it looks, or while it breaks. Expect
    nothing broken in the first case, and in the second an end at the deadline."""
    slow = {step: f"touch {data.broken}; touch {data.folder}/reached; exec sleep 20"}
    if step == "before":
        slow[step] = slow[step].replace(f"touch {data.broken}; ", "")
    command = [*PROGRAM, str(data.folder)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, text=True, cwd=CHECKOUT, start_new_session=True
    ) as process:
        assert process.stdin is not None
        process.stdin.write(json.dumps(encode(data.order(seconds=2, **slow))))
        process.stdin.close()
        poll((data.folder / "reached").exists, LATE)
        os.killpg(process.pid, signal.SIGKILL)
    poll(data.nothing_left, 2 + LATE)
    assert data.healed.exists() == bool(data.history()) == (step == "apply")


def test_what_fails_breaks_nothing(data: Data) -> None:
    assert data.begin(before="echo no >&2; exit 3", code=1).strip() == "no"
    assert "exited with status 3" in data.begin(before="exit 3; :", code=1)
    assert not list(data.records.folder.glob("*"))
    said = data.begin(apply=f"touch {data.broken}; echo no >&2; exit 3", code=1)
    assert said.strip() == "no"
    assert data.nothing_left()


def test_a_host_that_can_neither_break_nor_heal_has_no_fault(data: Data) -> None:
    """Given a fault in force whose healing is refused. If it is replaced, expect only the new one
    to be gone. If a fault and its healing are refused, expect nothing left, and its reason."""
    data.begin(heal="echo stuck >&2; exit 4")
    timer = data.timer()
    assert "stuck" in data.begin(id="x-t-2", before="echo now", heal="exit 5", code=1)
    assert [fault["id"] for fault in data.list()] == ["x-t-1"]
    os.kill(timer, signal.SIGKILL)
    data.records.close(data.records.all()[0])
    data.broken.unlink()
    said = data.begin(apply="echo no >&2; exit 3", heal="exit 4", code=1)
    assert said.strip() == "no"
    assert data.nothing_left()


def test_what_a_killed_command_left_is_healed_later(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a command that broke something and was killed, while healing is not possible."""
    monkeypatch.setattr(commands, "COMMAND_SECONDS", 1.5)
    possible = data.folder / "possible"
    order = data.order(
        seconds=1,
        apply=f"touch {data.broken}; exec sleep 1000",
        heal=f"[ -e {possible} ] && rm -f {data.broken}",
    )
    with pytest.raises(TimeoutError):
        order.run(str(data.folder))
    assert data.broken.exists()
    assert [(fault["id"], fault["ended"]) for fault in data.history()] == [("x-t-1", None)]
    possible.touch()
    poll(data.nothing_left, LATE)


def test_a_healing_that_fails_is_tried_again(data: Data) -> None:
    """Given a deadline at which healing is not possible. Expect it done once it is."""
    possible = data.folder / "possible"
    data.begin(seconds=0.2, heal=f"[ -e {possible} ] && rm -f {data.broken}")
    poll(lambda: data.list()[0]["seconds_left"] == 0, LATE)
    assert "x-t-1" in data.call(EndFaults(), code=1)
    assert data.broken.exists()
    possible.touch()
    poll(data.nothing_left, 2 * LATE)


def test_a_newer_one_takes_over(data: Data) -> None:
    """Given two faults of a kind on one target. Expect one record and one timer, and the older one
    to be healed only if it found another state."""
    data.begin()
    first = data.timer()
    data.begin(id="x-t-2")
    assert [fault["id"] for fault in data.list()] == ["x-t-2"]
    assert not processes.look(first).is_alive
    data.begin(id="x-t-3", before="echo now")
    data.begin(id="x-u-1", target="u", before="echo other")
    assert data.heal() == ["x-t-3", "x-u-1"]
    assert data.healed.read_text() == "was\nnow\nother\n"
    assert data.nothing_left()


def test_sweep_takes_what_nobody_else_will_end(data: Data) -> None:
    """Given two faults, the timer of one of them killed. Expect the sweep to end that one."""
    data.begin()
    data.begin(id="x-u-1", target="u")
    assert data.stale() == []
    os.kill(data.timer("x-u-1"), signal.SIGKILL)
    poll(lambda: data.stale() == ["x-u-1"], LATE)
    assert data.heal(*data.stale()) == ["x-u-1"]
    assert [fault["id"] for fault in data.list()] == ["x-t-1"]
    data.heal()


def test_after_a_reboot_it_is_over(data: Data) -> None:
    """Given a record of another boot. Expect it not to be listed, and `heal` to remove it."""
    data.begin()
    os.kill(data.timer(), signal.SIGKILL)
    path = data.records.folder / "x-t-1.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"boot": "another"}))
    assert data.list() == []
    data.heal()
    assert data.nothing_left()
    assert data.history()[0]["vanished"]["reason"] == "the host rebooted"


@pytest.mark.parametrize("noticed_by", ["timer", "check", "heal", "replacement"])
def test_a_fault_that_vanishes_is_logged_and_reported_once(data: Data, noticed_by: str) -> None:
    fault = StallClients(files=[str(data.broken)])
    data.begin(fault=fault, seconds=600)
    if noticed_by != "timer":
        os.kill(data.timer(), signal.SIGKILL)
    data.broken.unlink()
    removed = time.time()
    if noticed_by == "timer":
        poll(data.nothing_left, LATE)
    elif noticed_by == "check":
        data.call(CheckFaults())
        assert data.nothing_left()
    elif noticed_by == "replacement":
        data.begin(id="x-t-2", fault=fault)
        data.heal("x-t-2")
    ending = data.call(EndFaults())
    assert (ending["ended"], [one["id"] for one in ending["vanished"]]) == ([], ["x-t-1"])
    logged = data.history(removed)[0]
    assert logged["began"] <= logged["ended"] <= removed <= logged["vanished"]["until"]
    assert data.call(EndFaults())["vanished"] == data.history(time.time()) == []


def test_a_fault_is_not_checked_while_it_is_injected_or_healed(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_after(step: Any) -> Any:
        def run(fault: StallClients, folder: str, record: Record) -> None:
            before = watching.check(folder, record)
            step(fault, folder, record)
            assert before == watching.check(folder, record) == ""

        return run

    for name in ("inject", "heal"):
        monkeypatch.setattr(StallClients, name, check_after(getattr(StallClients, name)))
    data.order(fault=StallClients(files=[str(data.broken)]), seconds=600).run(str(data.folder))
    assert EndFaults().run(str(data.folder))["vanished"] == []


def test_a_pause_ends_with_its_process(data: Data) -> None:
    """Given a supervised program, and one that does not run."""
    socket = data.folder / "run" / "supervisor.sock"
    config = data.folder / "supervisord.conf"
    config.write_text(
        f"[supervisord]\nlogfile = {data.folder}/log\npidfile = {data.folder}/pid\n"
        f"[unix_http_server]\nfile = {socket}\n[program:idle]\ncommand = true\n"
        "autostart = false\n[rpcinterface:supervisor]\nsupervisor.rpcinterface_factory ="
        " supervisor.rpcinterface:make_main_rpcinterface\n"
        f"[program:node]\ncommand = sh -c 'touch {data.folder}/started; exec sleep 600'\n"
    )
    module = [sys.executable, "-m", "supervisor.supervisord", "--nodaemon", "-c", str(config)]
    with subprocess.Popen(module, stdout=subprocess.DEVNULL) as supervisord:
        try:
            poll((data.folder / "started").exists)
            pid, _ = data.begin(fault=Pause(program="node"))
            assert (processes.look(pid).state, len(data.list())) == ("T", 1)
            os.kill(pid, signal.SIGKILL)
            poll(lambda: data.list() == [] and data.nothing_left(), LATE)
            assert "idle is not running" in data.begin(fault=Pause(program="idle"), code=1)
            assert "no program named none" in data.begin(fault=Pause(program="none"), code=1)
        finally:
            supervisord.terminate()
    assert "supervisord is not responding" in data.begin(fault=Pause(program="node"), code=1)


@pytest.mark.parametrize(
    "change", [{"version": 0}, {"action": "Unheard"}, {"arguments": {"colour": "red"}}]
)
def test_a_request_of_another_version_is_refused(data: Data, change: dict[str, Any]) -> None:
    assert data.send(encode(ListFaults()) | change)["error"]["kind"] == "outdated"


def test_a_waiting_lock_is_not_waited_for_for_ever(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a holder that hangs. Expect healing to go ahead after a while."""
    monkeypatch.setattr("provision.agent.records.records.LOCK_SECONDS", 0.3)
    data.begin()
    with data.records.lock():
        assert len(EndFaults().run(str(data.folder))["ended"]) == 1
    assert data.nothing_left()


def test_the_record_of_a_later_version_is_healed(data: Data) -> None:
    # Given a fault whose record, and whose timer's file, say more than this version knows
    data.begin()
    for path in (data.records.folder / name for name in ("x-t-1.json", "x-t-1.timer")):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"colour": "red"}))
    # Expect it to be listed, and to be healed
    assert [(fault["id"], fault["stale"]) for fault in data.list()] == [("x-t-1", False)]
    data.heal()
    assert data.healed.read_text() == "was\n"
    assert data.nothing_left()


@pytest.mark.parametrize("text", ["", "[]", "{}"])
def test_a_damaged_record_is_named(data: Data, text: str) -> None:
    data.records.folder.mkdir()
    path = data.records.folder / "x-t-1.json"
    path.write_text(text)
    for request in (ListFaults(), EndFaults()):
        said = data.call(request, code=1)
        assert f"{path} is damaged" in said
        assert "by hand, then remove the file" in said


def test_a_command_that_takes_too_long_ends_with_all_that_it_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a command whose child waits, as iptables does for its lock. Expect the fault to fail in
    time, and the child not to go on."""
    monkeypatch.setattr(commands, "COMMAND_SECONDS", 0.5)
    data = Data(tmp_path)
    pid = tmp_path / "pid"
    apply = f"sh -c 'echo $$ >{pid}; exec sleep 1000'; touch {data.broken}"
    with pytest.raises(TimeoutError, match="timed out after"):
        data.order(apply=apply).run(str(tmp_path))
    poll(lambda: processes.look(int(pid.read_text())).state in processes.GONE)
    assert not data.broken.exists()


def test_harm_that_is_done_again_until_the_end(data: Data) -> None:
    """Given a fault that is begun again every 0.05 s. Expect it to be, though whoever began it is
    gone, and though it fails at times; and nothing after its end."""
    done = data.folder / "done"
    data.begin(
        every=0.05,
        apply=f"echo once more >>{done} && [ $(($(wc -l <{done}) % 2)) = 1 ]",
        heal=f"wc -l <{done} >{data.healed}",
    )
    timer = data.timer()
    poll(lambda: len(done.read_text().splitlines()) > 3)
    data.heal("x-t-1")
    assert data.healed.read_text().strip() == str(len(done.read_text().splitlines()))
    assert processes.look(timer).state in processes.GONE


def test_the_history_has_what_began_and_ended(data: Data) -> None:
    """Given one fault that is replaced, one that ends at its deadline, one that failed to begin,
    one in force, and one that was over at once. Expect those that broke something, with the times
    from which it was broken, in a file of root's alone."""
    data.begin()
    data.begin(id="x-t-2", apply=f"date +%s.%N >{data.broken}")
    broken = float(data.broken.read_text())
    data.begin(id="x-u-1", target="u", seconds=0.1)
    data.begin(id="x-v-1", target="v", apply="exit 3", code=1)
    data.begin(id="kill-1", kind="kill-worker", target="worker-0", seconds=0, apply=":")
    poll(lambda: [fault["id"] for fault in data.list()] == ["x-t-2"], LATE)
    told = data.history()
    assert [one["id"] for one in told[:3]] == ["x-t-1", "x-t-2", "x-u-1"]
    replaced, in_force, timed_out, killed = told
    assert replaced["began"] < replaced["ended"] < broken < in_force["began"]
    assert in_force["ended"] is None
    assert timed_out["began"] < timed_out["ended"]
    assert killed["began"] == killed["ended"]
    assert (killed["fault"], killed["target"]) == ("kill-worker", "worker-0")
    file = data.folder / "run" / "faults.history"
    assert file.stat().st_mode & 0o777 == 0o600
    # If it is asked since a later time, expect what was in force then
    later = data.history(time.time())
    assert [one["id"] for one in later] == ["x-t-2"]
    data.heal()


def test_the_history_is_bounded_and_in_nobodys_way(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "LARGEST", 400)
    for number in range(20):
        data.order(id=f"kill-{number}", target=f"worker-{number}", seconds=0).run(str(data.folder))
    kept = [one["target"] for one in history.since(history.read(data.records.folder), 0)]
    assert 2 <= len(kept) < 10
    assert kept[-1] == "worker-19"
    # Given no place to write it, expect the fault to begin and to be healed all the same
    file = data.folder / "run" / "faults.history"
    file.unlink()
    file.mkdir()
    data.begin()
    data.heal("x-t-1")
    assert data.nothing_left()
