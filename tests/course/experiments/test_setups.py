"""A report says which input and cluster each arm used. The commands are faked."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.jobs.inputs import generated_text
from faultline.course.experiments import report_pages
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, Experiment, experiment
from faultline.course.experiments.questions import lab1, lab4, lab5
from tests.course.experiments.scripted_meter import ScriptedMeter

CLUSTER = "3 hosts with 2 workers each"


@pytest.fixture(autouse=True)
def fake_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = defaultdict(lambda: 1, verdict="valid")
    monkeypatch.setattr(CoreCluster, "run", Mock(return_value=answer))
    monkeypatch.setattr(LabCluster, "_await_workers", Mock())
    monkeypatch.setattr(generated_text, "make", lambda folder, *_: f"{folder}/*.txt")
    monkeypatch.setattr("faultline.course.experiments.lab._run_script", Mock(return_value=b""))


def measure(question: Experiment, folder: Path) -> ExperimentResult:
    lab = LabCluster(folder, "unused", quick=True)
    lab.meter = ScriptedMeter()
    return run(question, lab, Plan(folder, quick=True, runs=1, seed=1), lambda _: None)


def test_the_method_has_the_shared_setup_and_each_arm_has_the_rest(tmp_path, monkeypatch):
    monkeypatch.setattr(lab4, "majority_settings", lambda: {"replication": "wait"})
    result = measure(lab4.synchronous, tmp_path)

    method = report_pages.method(result)
    assert CLUSTER in method
    assert "MB" not in method
    assert "replication" not in method

    setups = dict(report_pages.setup_rows(result))
    expected = "[redis] replication = wait; 50 MB of text in 800 files"
    assert setups["three servers on small files"] == expected

    report_pages.write(tmp_path, [result])
    for page in ("report.md", "report.html"):
        assert expected in (tmp_path / page).read_text()


def test_an_arm_that_runs_a_script_has_no_cluster(tmp_path):
    result = measure(lab1.cluster, tmp_path)

    assert result.shared_setup == ["50 MB of text in 16 files"]
    assert report_pages.setup_rows(result) == [["the cluster", CLUSTER]]


def test_a_cluster_that_is_prepared_in_advance_belongs_to_the_arms_that_use_it(tmp_path):
    @experiment()
    def mine(lab: LabCluster) -> Arms:
        """Does it?"""
        lab.cluster()
        text = lab.text(1)
        return {"first": lambda: lab.seconds(text), "second": lambda: lab.seconds(text)}

    assert measure(mine, tmp_path).shared_setup == [CLUSTER, "1 MB of text in 16 files"]


def test_each_repair_has_only_its_own_text(tmp_path):
    result = measure(lab5.repair, tmp_path)

    assert CLUSTER in result.shared_setup
    assert report_pages.setup_rows(result) == [
        [f"{size} MB missing", f"{size} MB of text in {4 * size} files"] for size in (5, 20, 50)
    ]


def test_all_merges_share_the_setup_of_their_job(tmp_path, monkeypatch):
    monkeypatch.setattr(lab5, "_diverged_states", lambda *_: [lab5.PNCounter({})] * 3)
    result = measure(lab5.merges, tmp_path)

    assert {CLUSTER, "100 MB of text in 64 files"} <= set(result.shared_setup)
    assert report_pages.setup_rows(result) == []


def test_arms_are_not_said_to_share_a_setup_that_was_not_recorded(tmp_path):
    result = replace(measure(lab1.cluster, tmp_path), setups={})

    method = report_pages.method(result)
    assert "not recorded which arms" in method
    assert CLUSTER in method
    assert "shared" not in method
