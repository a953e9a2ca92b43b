"""Detecting crash loops (programs that keep exiting) in supervisord's log."""

from datetime import datetime

import pytest

from provision.agent import history
from provision.agent.programs import crash_loops, supervisord
from provision.agent.programs.supervisord_log import count_starts
from tests.provision.agent.supervised import supervising
from tests.support.netns import poll

#: The Unix time at which the simulated logs begin.
START = 1_800_000_000
#: supervisord's process list, with one running program that has exited at least once.
RUNNING = [{"name": "app", "statename": "RUNNING", "stop": START}]


class Clock:
    """A replacement for the `time` module, in which sleeping takes no real time."""

    now = START

    def time(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(crash_loops, "time", clock := Clock())
    return clock


def write_log(folder, clock, runs, status="exit status 7"):
    """Write a log of exits and restarts. `runs` lists the duration of each run in seconds."""

    def line(text):
        stamp = datetime.fromtimestamp(clock.now).astimezone()
        return f"{stamp:%F %T},000 INFO {text}\n"

    log = line("supervisord started with pid 1")
    for seconds in runs:
        log += line("spawned: 'app' with pid 2")
        clock.sleep(seconds)
        log += line(f"exited: app ({status}; not expected)")
    (folder / "log").mkdir()
    (folder / "log/supervisord.log").write_text(log + line("spawned: 'app' with pid 2"))


def test_a_crash_loop_is_found_in_the_log_of_a_real_supervisord(tmp_path):
    with supervising(tmp_path, "[program:app]\ncommand = sh -c 'exit 7'\nstartretries = 100"):

        def is_in_loop():
            loops = crash_loops.find(str(tmp_path), supervisord.programs(str(tmp_path)))
            return [loop.status for loop in loops.values()] == ["exit status 7"]

        poll(is_in_loop)


def test_a_crash_loop_ends_once_the_program_runs_much_longer_than_it_did_between_crashes(
    tmp_path, clock
):
    write_log(tmp_path, clock, [2, 3, 2])
    clock.sleep(6)
    assert crash_loops.find(str(tmp_path), RUNNING)["app"].status == "exit status 7"
    clock.sleep(1)
    assert crash_loops.find(str(tmp_path), RUNNING) == {}


def test_the_status_of_a_crash_loop_may_contain_parentheses(tmp_path, clock):
    status = "terminated by SIGSEGV (core dumped)"
    write_log(tmp_path, clock, [2, 2, 2], status)
    assert crash_loops.find(str(tmp_path), RUNNING)["app"].status == status


@pytest.mark.parametrize("runs", [[2, 2], [2, 2, 60, 2]], ids=["two exits", "one long run"])
def test_occasional_exits_are_not_a_crash_loop(tmp_path, clock, runs):
    write_log(tmp_path, clock, runs)
    assert crash_loops.find(str(tmp_path), RUNNING) == {}


@pytest.mark.parametrize(("target", "is_loop"), [("app", False), ("another", True)])
def test_injected_kills_are_not_a_crash_loop(tmp_path, clock, target, is_loop):
    write_log(tmp_path, clock, [2, 2, 2], "terminated by SIGKILL")
    (tmp_path / "run").mkdir()
    fault = {"id": "kill-1", "fault": "kill", "target": target, "began": START, "ended": None}
    history.add(str(tmp_path), fault | {"traits": ["kills", "restarts"]})
    assert bool(crash_loops.find(str(tmp_path), RUNNING)) == is_loop


@pytest.mark.parametrize("torn", ["", "exited: app (exit sta", "stopped: ap", "spawned: 'app' w"])
def test_a_new_supervisord_resets_crash_loops_and_restarts_even_after_a_torn_line(
    tmp_path, clock, torn
):
    write_log(tmp_path, clock, [2, 2, 2])
    log = tmp_path / "log/supervisord.log"
    stamp = f"{datetime.fromtimestamp(clock.now).astimezone():%F %T},000 INFO"
    with log.open("a") as file:
        file.write(f"{stamp} {torn}")
        file.write(f"{stamp} supervisord started with pid 3\n{stamp} spawned: 'app' with pid 4\n")

    assert crash_loops.find(str(tmp_path), RUNNING) == {}
    assert count_starts(log.read_text().splitlines(), extra_workers=()) == {"app": 1}


def test_the_settle_function_waits_if_a_program_is_about_to_recover(tmp_path, clock, monkeypatch):
    monkeypatch.setattr(supervisord, "programs", lambda _: RUNNING)
    write_log(tmp_path, clock, [2, 2, 2])
    assert crash_loops.find(str(tmp_path), RUNNING)
    crash_loops.settle(str(tmp_path))
    assert crash_loops.find(str(tmp_path), RUNNING) == {}
