"""Answering a lab's question from measurements, and running an experiment end to end."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from selenium import webdriver

from faultline.course.experiments import report_pages
from faultline.course.experiments.arm_comparison import interval
from faultline.course.experiments.conclusions import answer, conclusion
from faultline.course.experiments.experiment_result import ExperimentResult, Yes
from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import all_experiments, load_custom
from faultline_common.reporting.exit_codes import UsageError
from tests.course.experiments.scripted_meter import ScriptedMeter
from tests.support.browser import browser  # noqa: F401 - a fixture
from tests.support.netns import CHECKOUT

pytestmark = [pytest.mark.needs("chromium", "chromium-driver"), pytest.mark.xdist_group("browser")]


def result(yes: Yes = "higher", **figures: list[float]) -> ExperimentResult:
    runs = max(map(len, figures.values()))
    base = dict.fromkeys(figures, next(iter(figures)))
    found = ExperimentResult(
        "skew", "Lab 1", "Why?", "seconds", True, 1, runs, "a machine", figures
    )
    found.yes, found.base = yes, base
    return found


def test_the_answer_compares_each_arm_with_the_baseline() -> None:
    found = result(none=[2.0, 4.0, 3.0], same=[2.0, 4.1, 3.0], slow=[3.0, 6.0, 4.5])
    assert answer(found) == (
        'In some cases: the running time was 3 s with "none". It rose to 4.5 s with "slow", and '
        'hardly changed with "same". The counts were correct in all 9 runs.'
    )
    assert "1.00 (1.00 to 1.02)" in report_pages.table(found)[2]
    assert "75% confidence intervals" in report_pages.method(found)

    assert conclusion(result(none=[1, 1, 1], noisy=[0.8, 1.3, 1.4])).startswith("Not clear: ")
    assert re.match("Yes: .* fell", conclusion(result("lower", none=[4.0, 4.0], fast=[1.0, 2.0])))
    assert re.match("No: .* fell", conclusion(result(none=[4.0, 4.0], fast=[1.0, 2.0])))
    assert re.match("Yes: .* rose from 0 s", conclusion(result(none=[0], two=[2])))


def test_a_single_run_has_no_confidence_interval() -> None:
    single_run = result(none=[2.0], slow=[3.0])
    assert re.match("Yes: .*measured only once", answer(single_run))
    assert "1.50" in report_pages.table(single_run)[2]
    assert "confidence" not in report_pages.method(single_run)


def test_an_inconclusive_run_prevents_an_answer_unless_another_run_had_wrong_counts() -> None:
    found = result(none=[1.0], two=[2.0])
    found.wrong.append("two: unknown: the work ended before this fault")
    assert conclusion(found) == "No answer."
    found.yes = "right"
    assert re.match("No answer: only 1 of 2 .*two.: unknown", conclusion(found))
    found.wrong.append("none: invalid: 3 words differ")
    assert conclusion(found).startswith("No: ")


def test_the_confidence_level_is_computed_with_the_sign_test() -> None:
    """With enough runs, the interval excludes the smallest and largest measurements."""
    levels = [round(interval(range(number)).level, 2) for number in range(1, 7)]
    assert levels == [0, 0.5, 0.75, 0.88, 0.94, 0.97]
    assert interval([9, 1, 2, 3, 4, 5, 6, 7, 8])[:2] == (2, 8)


#: A custom experiment. Its fault comes too late unless the workload is scaled by 4 or more.
CUSTOM_EXPERIMENT = """
from faultline.course.experiments.model import Arms, LabCluster, experiment

@experiment(yes="higher")
def mine(lab: LabCluster) -> Arms:
    '''Does it?'''
    def late() -> float:
        if lab.scale < 4: lab.missed("heal")
        lab.effects.append(f"injected at scale {lab.scale}")
        return 2 * lab.scale
    return {"none": lambda: float(lab.scale), "late": late}
"""


def test_an_experiment_restarts_with_more_work_if_a_fault_comes_too_late(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(CUSTOM_EXPERIMENT)
    with LabCluster(tmp_path, "unused", quick=True) as lab:
        lab.meter = ScriptedMeter()
        found = run(load_custom(str(file)), lab, Plan(tmp_path, True, 2, 1), lambda _: None)
    assert (found.scale, found.figures) == (4, {"none": [4.0, 4.0], "late": [8.0, 8.0]})
    assert re.match('Yes: .* to 8 s with "late"', conclusion(found))
    assert found.effects["late"] == [["injected at scale 4"]] * 2


def test_an_error_in_a_custom_experiment_is_reported_with_its_line_number(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(CUSTOM_EXPERIMENT.replace("return {", "return [}"))
    with pytest.raises(UsageError, match=r"mine.py, line 11: SyntaxError"):
        load_custom(str(file))
    file.write_text("import nothing_like_this")
    with pytest.raises(UsageError, match=r"mine.py, line 1: ModuleNotFoundError"):
        load_custom(str(file))


def test_every_lab_has_questions() -> None:
    labs = {one.lab for one in all_experiments().values()}
    assert labs == {*(f"Lab {number}" for number in range(6)), "MapReduce"}
    assert all(one.question.endswith("?") for one in all_experiments().values())


#: A script that runs faultline with tiny inputs and a meter that reports no background load.
#: It simulates Ctrl-C after saving the first measurement of an experiment.
SMALL_FAULTLINE = """
import signal
from faultline import program
from faultline.course.experiments import experiment_runner, lab
from tests.course.experiments.scripted_meter import ScriptedMeter

def save(folder, result, save=experiment_runner.save):
    save(folder, result)
    if result.completed_runs == 1:
        signal.raise_signal(signal.SIGINT)

experiment_runner.save = save
lab.Meter = lambda _: ScriptedMeter()
lab.LabCluster.pick = lambda *_, **__: 0.01
program.run()
"""


def test_an_interrupted_experiment_resumes_and_writes_a_report(
    tmp_path: Path,
    browser: webdriver.Chrome,  # noqa: F811
) -> None:
    command = [sys.executable, "-c", SMALL_FAULTLINE, "experiment", "workers", "--quick", "--json"]
    command += ["--folder", tmp_path]
    assert subprocess.run(command, cwd=CHECKOUT, check=False).returncode == 130
    before = json.loads((tmp_path / "workers.json").read_text())["figures"]
    (measured,) = (label for label, values in before.items() if values)

    answered = json.loads(subprocess.check_output(command, cwd=CHECKOUT))
    assert answered["figures"][measured] == before[measured]
    assert all(len(values) == 1 for values in answered["figures"].values())
    assert answered["wrong"] == []

    # The page has a chart and a row for each arm, and loads nothing from the network.
    browser.get((tmp_path / "report.html").as_uri())
    assert browser.execute_script("return document.images[0].naturalWidth") > 0
    assert len(browser.find_elements("css selector", "td:first-child")) == len(answered["figures"])
    text = browser.find_element("tag name", "body").text
    assert "fab experiment workers --quick --runs 1 --seed" in text
    assert "at most " in text  # the predictions
    assert answered["explanation"] in text
    assert "Other programs used up to" in text
    requests = "return performance.getEntriesByType('resource').map(entry => entry.name)"
    assert browser.execute_script(requests) == []
    assert browser.get_log("browser") == []
    assert "![workers](workers.png)" in (tmp_path / "report.md").read_text()
    assert (tmp_path / "workers.png").exists()
    assert (tmp_path / "workers.svg").exists()
