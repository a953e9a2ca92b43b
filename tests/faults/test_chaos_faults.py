"""The faults that chaos draws, and whether they took effect."""

from __future__ import annotations

import os
import signal
import threading
from pathlib import Path

import pytest

import faultline
from faultline.chaos import checkers, scenario
from faultline.chaos.nemesis import Nemesis
from faultline.faults.kinds.crash import REACHED
from faultline.history.operation import read
from faultline.history.recording import History
from provision.inventory.model import load
from provision.reporting.exit_codes import UsageError
from tests.faults.worker import Worker
from tests.netns import TestCluster


def drawn(workload: str, *faults: str) -> list[list[str]]:
    plan = scenario.draw(
        load("inventory.toml"), workload, faults, seconds=200, interval=1, intensity=1, seed=1
    )
    return [step.words for step in plan.steps]


def test_only_crash_points_that_the_work_reaches_are_drawn() -> None:
    assert {words[2] for words in drawn("job", "crash")} == set(REACHED)
    assert {words[0] for words in drawn("none", "crash", "pause")} == {"pause-worker"}
    with pytest.raises(UsageError, match=r"--faults crash .* --workload none"):
        drawn("none", "crash")


def test_bridges_and_one_way_cuts_are_drawn() -> None:
    shapes = {" ".join(words[1:3]) for words in drawn("job", "partition")}
    assert {"--groups h2,h1|h2,h3", "--one-way h1:h2"} <= shapes


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
@pytest.mark.parametrize(
    ("point", "fires"), [("between-increments", False), ("before-commit", True)]
)
def test_a_crash_point_counts_if_it_fired(
    cluster: TestCluster, tmp_path: Path, point: str, fires: bool
) -> None:
    """Given a stream that goes on until a crash point is armed, and beyond."""
    schedule = tmp_path / "crash.toml"
    step = f"{{at = 0, run = 'crash-worker --at {point} --all --for 10m'}}"
    schedule.write_text(f"workload = 'stream'\nseconds = 6\nsteps = [{step}]")
    python = faultline.Cluster(cluster.path)
    (run,) = python.run("chaos", "--schedule", str(schedule), codes=(0, 2))["runs"]
    assert run["faults"] == ({"crash-worker": 1} if fires else {})
    assert fires or (run["verdict"], "never fired" in run["failed"][0]) == ("unknown", True)


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
def test_a_fault_that_vanishes_makes_a_run_unknown(workers: list[Worker]) -> None:
    cluster, history = workers[0].cluster, History()
    history.begin()
    python = faultline.Cluster(cluster.path)
    nemesis = Nemesis(python, cluster.inventory, history, threading.Event(), lambda _: None)
    nemesis.take(scenario.Step(0, "pause-worker --for 10m"))
    os.kill(workers[0].pid, signal.SIGCONT)
    python.heal(all=True)
    nemesis.finish()
    judged = checkers.judge(read(history.lines()))
    assert judged["verdict"] == "unknown"
    assert "ended early on h1" in judged["reason"]
