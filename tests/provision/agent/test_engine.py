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

from provision.agent.faults import engine
from provision.agent.records import history
from cgroups import processes
from provision.agent.records.records import Records
from tests.netns import poll

PROGRAM = [
    sys.executable,
    "-S",
    "-m",
    "provision.agent",
]  # it needs the standard library alone
CHECKOUT = Path(__file__).parents[2]
#: What a loaded machine may add to a deadline, seconds.
LATE = 90


class Data:
    """A host's data folder, and the fault that makes `broken` and heals it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "run").mkdir()
        self.broken, self.healed = folder / "broken", folder / "healed"
        self.records = Records(folder / "run" / "faults")

    def order(self, **changes: Any) -> str:
        order = {
            "id": "x-t-1",
            "fault": "x",
            "target": "t",
            "text": "broken",
            "seconds": 60,
            "before": "echo was",
            "apply": f"touch {self.broken}",
            "heal": f'echo "$FAULT_BEFORE" >>{self.healed} && rm -f {self.broken}',
            "inherit": False,
        }
        return json.dumps(order | changes)

    def run(self, verb: str, *words: str, stdin: str = "", code: int = 0) -> str:
        named = words if verb == "identify" else ()
        command = [*PROGRAM, verb, *named, "--data", str(self.folder), *words[len(named) :]]
        done = subprocess.run(
            command, input=stdin, cwd=CHECKOUT, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    def begin(self, code: int = 0, **changes: Any) -> str:
        return self.run("begin", stdin=self.order(**changes), code=code)

    def list(self, *words: str) -> list[dict[str, Any]]:
        return list(json.loads(self.run("list", *words)))

    def nothing_left(self) -> bool:
        return not self.broken.exists() and not list(self.records.folder.iterdir())

    def timer(self, fault: str = "x-t-1") -> int:
        timer = self.records.timer(fault)
        assert timer is not None
        assert timer.alive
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
    data.run("heal", "x-t-1")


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
    poll(lambda: processes.state(pid)[0] in processes.GONE, LATE)


def test_a_pause_ends_with_its_process(data: Data) -> None:
    """Given a paused process. If it is killed, expect no fault in force, and its end noted."""
    with subprocess.Popen(["sleep", "600"]) as paused:
        before = f"{paused.pid} {processes.state(paused.pid)[1]}"
        data.begin(fault="pause-worker", before=f"echo {before}")
        assert len(data.list()) == 1
        paused.kill()
    assert data.list() == []
    poll(data.nothing_left, LATE)


def test_healing_is_idempotent_and_ends_the_timer(data: Data) -> None:
    data.begin()
    pid = data.timer()
    assert json.loads(data.run("heal", "x-t-1")) == {"healed": ["x-t-1"], "failed": {}}
    assert data.nothing_left()
    assert json.loads(data.run("heal", "x-t-1"))["healed"] == []
    assert data.healed.read_text() == "was\n"
    assert processes.state(pid)[0] in processes.GONE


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
        data.run("heal", "--all")


@pytest.mark.parametrize("step", ["before", "apply"])
def test_killed_at_a_step(data: Data, step: str) -> None:
    """Given the program that begins a fault killed while it looks, or while it breaks. Expect
    nothing broken in the first case, and in the second an end at the deadline."""
    slow = {step: f"touch {data.broken}; touch {data.folder}/reached; exec sleep 20"}
    if step == "before":
        slow[step] = slow[step].replace(f"touch {data.broken}; ", "")
    command = [*PROGRAM, "begin", "--data", str(data.folder)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, text=True, cwd=CHECKOUT, start_new_session=True
    ) as process:
        assert process.stdin is not None
        process.stdin.write(data.order(seconds=2, **slow))
        process.stdin.close()
        poll((data.folder / "reached").exists, LATE)
        os.killpg(process.pid, signal.SIGKILL)
    poll(data.nothing_left, 2 + LATE)
    assert data.healed.exists() == (step == "apply")


def test_what_fails_breaks_nothing(data: Data) -> None:
    assert data.begin(before="echo no >&2; exit 3", code=1).strip() == "no"
    assert "exit 3 without a message" in data.begin(before="exit 3; :", code=1)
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
    data.records.remove("x-t-1")
    data.broken.unlink()
    said = data.begin(apply="echo no >&2; exit 3", heal="exit 4", code=1)
    assert said.strip() == "no"
    assert data.nothing_left()


def test_what_a_killed_command_left_is_healed_later(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a command that broke something and was killed, while healing is not possible."""
    monkeypatch.setattr(engine, "COMMAND_SECONDS", 1.5)
    possible = data.folder / "possible"
    order = data.order(
        seconds=1,
        apply=f"touch {data.broken}; exec sleep 1000",
        heal=f"[ -e {possible} ] && rm -f {data.broken}",
    )
    with pytest.raises(engine.FaultCommandError):
        engine.begin(data.records, engine.FaultRequest(**json.loads(order)))
    assert data.broken.exists()
    possible.touch()
    poll(data.nothing_left, LATE)


def test_a_healing_that_fails_is_tried_again(data: Data) -> None:
    """Given a deadline at which healing is not possible. Expect it done once it is."""
    possible = data.folder / "possible"
    data.begin(seconds=0.2, heal=f"[ -e {possible} ] && rm -f {data.broken}")
    poll(lambda: data.list()[0]["seconds_left"] == 0, LATE)
    assert "x-t-1" in data.run("heal", "--all", code=1)
    assert data.broken.exists()
    possible.touch()
    poll(data.nothing_left, 2 * LATE)


def test_a_newer_one_takes_over(data: Data) -> None:
    """Given two faults of a kind on one target. Expect one record, one timer, the state before
    both restored with `inherit`, and each its own without."""
    data.begin(inherit=True)
    first = data.timer()
    data.begin(id="x-t-2", before="echo now", inherit=True)
    assert [fault["id"] for fault in data.list()] == ["x-t-2"]
    assert processes.state(first)[0] in processes.GONE
    data.begin(id="x-u-1", target="u")
    assert len(data.list()) == 2
    data.run("heal", "--all")
    assert data.healed.read_text() == "was\nwas\n"
    data.begin(before="echo one")
    data.begin(id="x-t-2", before="echo two")
    data.run("heal", "--all")
    assert data.healed.read_text() == "was\nwas\none\ntwo\n"
    assert data.nothing_left()


def test_sweep_takes_what_nobody_else_will_end(data: Data) -> None:
    """Given two faults, the timer of one of them killed. Expect the sweep to end that one."""
    data.begin()
    data.begin(id="x-u-1", target="u")
    assert data.list("--stale") == []
    os.kill(data.timer("x-u-1"), signal.SIGKILL)
    poll(lambda: [fault["id"] for fault in data.list("--stale")] == ["x-u-1"], LATE)
    assert json.loads(data.run("sweep"))["healed"] == ["x-u-1"]
    assert [fault["id"] for fault in data.list()] == ["x-t-1"]
    data.run("heal", "--all")


def test_after_a_reboot_it_is_over(data: Data) -> None:
    """Given a record of another boot. Expect no time left, and the sweep to end it."""
    data.begin()
    os.kill(data.timer(), signal.SIGKILL)
    path = data.records.folder / "x-t-1.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"boot": "another"}))
    assert data.list()[0]["seconds_left"] == 0
    data.run("sweep")
    assert data.nothing_left()


def test_a_signal_reaches_no_other_process() -> None:
    """Given a process id with a start that is another's. Expect nothing to be signalled."""
    with subprocess.Popen(["sleep", "60"]) as process:
        start = processes.state(process.pid)[1]
        assert not processes.send(signal.SIGKILL, process.pid, start - 1)
        assert processes.send(signal.SIGSTOP, process.pid, start)
        assert processes.state(process.pid)[0] == "T"
        assert processes.send(signal.SIGKILL, process.pid, start)
        assert not processes.send(signal.SIGCONT, process.pid, start)


def test_our_own_modules_need_no_program_of_their_own(data: Data) -> None:
    """Given a fault whose commands name a Python that is not there."""
    signal = "/none/python -I -m faults.host signal"
    with subprocess.Popen(["sleep", "60"]) as process:
        identity = f"{process.pid} {processes.state(process.pid)[1]}"
        commands = {"apply": f"{signal} STOP $FAULT_BEFORE", "heal": f"{signal} CONT $FAULT_BEFORE"}
        data.begin(before=f"echo {identity}", **commands)
        assert processes.state(process.pid)[0] == "T"
        data.run("heal", "--all")
        assert processes.state(process.pid)[0] == "S"
        process.kill()


def test_a_supervised_program_is_found_and_signalled_with_its_children(data: Data) -> None:
    """Given a supervised program with a child, and one that does not run."""
    socket = data.folder / "run" / "supervisor.sock"
    config = data.folder / "supervisord.conf"
    config.write_text(
        f"[supervisord]\nlogfile = {data.folder}/log\npidfile = {data.folder}/pid\n"
        f"[unix_http_server]\nfile = {socket}\n[program:idle]\ncommand = true\n"
        "autostart = false\n[rpcinterface:supervisor]\nsupervisor.rpcinterface_factory ="
        " supervisor.rpcinterface:make_main_rpcinterface\n"
        f"[program:node]\ncommand = sh -c 'sleep 60 & echo $! >{data.folder}/child; wait'\n"
    )
    module = [sys.executable, "-m", "supervisor.supervisord", "--nodaemon", "-c", str(config)]
    with subprocess.Popen(module, stdout=subprocess.DEVNULL) as supervisord:
        poll((data.folder / "child").exists)
        pid, start = data.run("identify", "node").split()
        child = int((data.folder / "child").read_text())

        def signal_group(name: str) -> None:
            words = [*PROGRAM, "signal", name, pid, start, "--group"]
            subprocess.run(words, cwd=CHECKOUT, check=True)

        signal_group("STOP")
        assert processes.state(int(pid))[0] == "T"
        poll(lambda: processes.state(child)[0] == "T")
        signal_group("CONT")
        poll(lambda: processes.state(child)[0] == "S")
        signal_group("KILL")
        poll(lambda: processes.state(child)[0] in processes.GONE)
        assert data.run("identify", "idle", code=1) == "idle does not run: fab status\n"
        supervisord.terminate()
    assert "supervisord does not answer" in data.run("identify", "node", code=1)


def test_a_waiting_lock_is_not_waited_for_for_ever(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a holder that hangs. Expect healing to go ahead after a while."""
    monkeypatch.setattr("provision.agent.records.records.LOCK_SECONDS", 0.3)
    data.begin()
    with data.records.lock():
        assert engine.heal(data.records, lambda _: True)["healed"] == ["x-t-1"]
    assert data.nothing_left()


def test_the_record_of_a_later_version_is_healed(data: Data) -> None:
    # Given a fault whose record, and whose timer's file, say more than this version knows
    data.begin()
    for path in data.records.folder.iterdir():
        path.write_text(json.dumps(json.loads(path.read_text()) | {"colour": "red"}))
    # Expect it to be listed, and to be healed
    assert [(fault["id"], fault["stale"]) for fault in data.list()] == [("x-t-1", False)]
    data.run("heal", "--all")
    assert data.healed.read_text() == "was\n"
    assert data.nothing_left()


@pytest.mark.parametrize("text", ["", "[]", "{}"])
def test_a_damaged_record_is_named(data: Data, text: str) -> None:
    data.records.folder.mkdir()
    path = data.records.folder / "x-t-1.json"
    path.write_text(text)
    for verb in ("list", "sweep"):
        said = data.run(verb, code=1)
        assert said.startswith(f"{path}: damaged: ")
        assert said.endswith("undo that fault by hand, then remove the file\n")


def test_a_command_that_takes_too_long_ends_with_all_that_it_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a command whose child waits, as iptables does for its lock. Expect the fault to fail in
    time, and the child not to go on."""
    monkeypatch.setattr(engine, "COMMAND_SECONDS", 0.5)
    data = Data(tmp_path)
    pid = tmp_path / "pid"
    apply = f"sh -c 'echo $$ >{pid}; exec sleep 1000'; touch {data.broken}"
    with pytest.raises(engine.FaultCommandError, match="no end after"):
        engine.begin(data.records, engine.FaultRequest(**json.loads(data.order(apply=apply))))
    poll(lambda: processes.state(int(pid.read_text()))[0] in processes.GONE)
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
    data.run("heal", "x-t-1")
    assert data.healed.read_text().strip() == str(len(done.read_text().splitlines()))
    assert processes.state(timer)[0] in processes.GONE


def test_the_history_has_what_began_and_ended(data: Data) -> None:
    """Given one fault that is replaced, one that ends at its deadline, one that failed to begin,
    one in force, and one that was over at once. Expect those that broke something, with the times
    from which it was broken, in a file of root's alone."""
    data.begin()
    data.begin(id="x-t-2", apply=f"date +%s.%N >{data.broken}")
    broken = float(data.broken.read_text())
    data.begin(id="x-u-1", target="u", seconds=0.1)
    data.begin(id="x-v-1", target="v", apply="exit 3", code=1)
    data.run("note", "kill-worker", "worker-0", "killed by SIGKILL", str(time.time()))
    poll(lambda: [fault["id"] for fault in data.list()] == ["x-t-2"], LATE)
    told = json.loads(data.run("history", "--since", "0"))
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
    later = json.loads(data.run("history", "--since", str(time.time())))
    assert [one["id"] for one in later] == ["x-t-2"]
    data.run("heal", "--all")


def test_the_history_is_bounded_and_in_nobodys_way(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "LARGEST", 300)
    for number in range(20):
        history.add_moment(data.records.folder, "kill-worker", f"worker-{number}", "killed", 1.0)
    kept = [one["target"] for one in history.since(history.read(data.records.folder), 0)]
    assert 2 <= len(kept) < 10
    assert kept[-1] == "worker-19"
    # Given no place to write it, expect the fault to begin and to be healed all the same
    file = data.folder / "run" / "faults.history"
    file.unlink()
    file.mkdir()
    data.begin()
    data.run("heal", "x-t-1")
    assert data.nothing_left()
