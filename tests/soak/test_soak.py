"""scripts/soak reports anything that a scenario leaves behind, and stops at its time limit."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.runner.machine import needs_program, needs_root
from tests.soak.leftovers import leftovers
from tests.soak.simulate import soak
from tests.support.netns import unique_name
from tests.wc.stepping.simulation import Simulation


@needs_root
@needs_program("ip")
def test_leftover_files_and_processes_are_reported(tmp_path: Path) -> None:
    name = unique_name()
    assert leftovers(name) == []
    left = tmp_path / f"x-{name}.log"
    left.touch()
    sleeper = subprocess.Popen([sys.executable, "-c", "input()", name], stdin=subprocess.PIPE)
    try:
        found = leftovers(name)
    finally:
        sleeper.communicate(b"\n")
    assert found[0] == str(left)
    assert found[1].startswith(f"process {sleeper.pid}: ")
    assert len(found) == 2


@pytest.mark.cluster
def test_the_simulation_stops_within_a_seed_when_time_runs_out(capsys):
    soak(first_seed=5, seconds=0)
    (line,) = capsys.readouterr().out.splitlines()
    assert line.startswith("seed 5 passed until time ran out (schedules: 1 in ")


@pytest.mark.cluster
def test_the_time_limit_does_not_hide_a_failed_schedule(monkeypatch):
    def finish(simulation):
        raise AssertionError("wrong counts")

    monkeypatch.setattr(Simulation, "finish", finish)
    monkeypatch.setattr("tests.wc.support.machine.STEPS", 2)  # a long schedule is slow to shrink
    with pytest.raises(AssertionError, match="wrong counts"):
        soak(first_seed=5, seconds=0)
