"""The chart of divergence and repair in lab 5, and the check that the replicas really diverged."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from faultline.cluster.runs.events import event
from faultline.cluster.runs.run_folders import RunFolders
from faultline.course.experiments import report_pages
from faultline.course.experiments.conclusions import conclusion
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.experiment_runner import Plan, load_result, run
from faultline.course.experiments.lab import MAX_SCALE, LabCluster
from faultline.course.experiments.questions import lab5
from tests.course.experiments.scripted_meter import ScriptedMeter
from tests.support.records import run_facts

START = 1000.0
SAMPLES = "second,lacks_h1,lacks_h2,lacks_h3\n1,80,40,40\n2,0,0,\n3,30,60,30\n4,0,0,0\n"
#: Every host records each partition. The second partition outlasts the job.
EVENTS = [
    event("h1", "slow-worker", "5% of a core", START, START + 4),
    event("h3", "repair", "background repair copied 1 split to h3", START + 0.125),
    event("h1", "partition", "no packets from h2, h3", START + 0.25, START + 1),
    event("h2", "partition", "no packets from h1", START + 0.5, START + 1.25),
    event("h1", "repair", "background repair copied 80 splits to h1", START + 1.5),
    event("h2", "partition", "no packets from h1, h3", START + 2, START + 4),
    event("h3", "repair", "background repair copied 1 split to h3", START + 2.5),
    event("h1", "adoption", "h1 driver adopted splits from h2", START + 3),
]


class ScriptedLab(LabCluster):
    """A lab without a cluster, in which an isolated host falls behind if it is in ``behind``."""

    def __init__(self, folder: Path, *behind: str) -> None:
        super().__init__(folder, "lab", quick=True)
        self.meter = ScriptedMeter()
        self.behind = behind
        self.statuses: list[dict[str, Any]] = []

    def text(self, megabytes: float, sizes: Sequence[float] = ()) -> str:
        return "*.txt"

    def cluster(self, **_: Any) -> None:
        pass

    def inject(self, fault: str) -> None:
        assert not self.statuses, "the previous partition has not been repaired"
        host = fault.split()[2]
        missing = {host: 80 if host in self.behind else 0}
        cut = [{"traits": ["cuts-off"]}]
        self.statuses = [status({}, cut), status(missing, cut), status(missing), status({})]

    def fab(self, *words: str, codes: Sequence[int] = (0,)) -> dict[str, Any]:
        if words[0] == "status":
            return self.statuses.pop(0) if self.statuses else status({})
        if words[:2] == ("start-job", "--name"):
            self.statuses.clear()
            self.record(words[2])
        return {"seconds": 4, "verdict": "valid"}

    def record(self, job: str) -> None:
        facts = run_facts(name=job, start=START, end=START + 4, hosts=["h1", "h2", "h3"])
        files = {"samples.csv": SAMPLES, "events.jsonl": "\n".join(map(json.dumps, EVENTS))}
        RunFolders(self.folder / "runs").add(facts, files, keep=0)


def status(missing: dict[str, int], faults: Sequence[dict[str, str]] = ()) -> dict[str, Any]:
    return {"job": {"applied": 1, "complete": True, "missing": missing}, "faults": faults}


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lab5, "SETTLE_SECONDS", 0)


def partitions(folder: Path, *behind: str) -> ExperimentResult:
    """Run the `partitions` experiment, and return its result as it was stored."""
    run(lab5.partitions, ScriptedLab(folder, *behind), Plan(folder, True, 1, 1), lambda _: None)
    result = load_result(folder, "partitions")
    assert result
    return result


def test_the_chart_of_a_stored_result_shows_divergence_and_repair(tmp_path: Path) -> None:
    result = partitions(tmp_path, "h1", "h2")
    assert conclusion(result).startswith("Yes")
    assert result.divergence["2 cuts"] == {
        "seconds": [1, 2, 3, 4],
        "missing": {"h1": [80, 0, 30, 0], "h2": [40, 0, 60, 0], "h3": [40, None, 30, 0]},
        "partitions": [
            {"host": "h1", "at": 0.25, "until": 1.25, "healed": True},
            {"host": "h2", "at": 2, "until": 4, "healed": False},
        ],
        "repairs": [1.5],
        "adoptions": [3],
    }
    report_pages.write(tmp_path, [result])
    chart = (tmp_path / "partitions.svg").read_text()
    for text in ("splits missing", "h2 isolated", "healed", "repair", "adopts", "1 of 1 correct"):
        assert text in chart


def test_a_run_in_which_the_replicas_did_not_diverge_is_not_evidence(tmp_path: Path) -> None:
    result = partitions(tmp_path, "h1")
    assert result.scale == MAX_SCALE
    assert conclusion(result).startswith("No answer")
    assert "did not diverge while h2 was isolated" in conclusion(result)
    assert "2 cuts" not in result.divergence
