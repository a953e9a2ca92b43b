"""Questions of the labs: answers from known figures; an experiment that is run, and its page."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from pathlib import Path

import pytest
from selenium import webdriver

from faultline.experiments.custom import load
from faultline.experiments.figures import Result, Yes, answer, conclusion, interval
from faultline.experiments.lab import LabCluster
from faultline.experiments.model import all_experiments
from faultline.experiments.running import run
from provision.reporting.exit_codes import UsageError
from tests.browser import browser  # noqa: F401 - a fixture
from tests.experiments.scripted_meter import ScriptedMeter
from tests.netns import CHECKOUT, poll

pytestmark = pytest.mark.needs("chromium", "chromium-driver")


def result(yes: Yes = "higher", **figures: list[float]) -> Result:
    runs = max(map(len, figures.values()))
    base = dict.fromkeys(figures, next(iter(figures)))
    found = Result("skew", "Lab 1", "Why?", "seconds", True, 1, runs, "a machine", figures)
    found.yes, found.base = yes, base
    return found


def test_an_answer_is_yes_or_no() -> None:
    found = result(none=[2.0, 4.0, 3.0], same=[2.0, 4.1, 3.0], slow=[3.0, 6.0, 4.5])
    text = answer(found)
    assert re.match(r'Yes: "slow" .*1.50 times as long as "none" \(1.50 to 1.50\)', text)
    assert re.search(r'No: "same" .*1.00 times .*\(1.00 to 1.02\)', text)
    assert re.search("75% confidence.* 3 runs", text)
    for fact in ("(seconds)", '3 for "none"', '3 for "same"', '4.5 for "slow"', "correct in all 9"):
        assert fact in text
    assert conclusion(result(none=[1, 1, 1], noisy=[0.8, 1.3, 1.4])).startswith('Not clear: "noisy')
    assert conclusion(result("lower", none=[4.0, 4.0], fast=[1.0, 2.0])).startswith('Yes: "fast"')
    assert re.match('Yes: .*0 for "none".* not for "two"', conclusion(result(none=[0], two=[2])))


def test_one_run_has_no_interval() -> None:
    text = answer(result(none=[2.0], slow=[3.0]))
    assert re.match('Yes: "slow" .*1.50 times as long[^(]*no confidence interval', text)


def test_results_that_do_not_count_answer_nothing() -> None:
    """Given a fault that came too late, and counts that are wrong."""
    found = result(none=[1.0], two=[2.0])
    found.wrong.append("two: unknown: the work ended before this fault")
    assert conclusion(found) == "No answer."
    found.yes = "right"
    assert re.match("No answer: only 1 of 2 .*two: unknown", conclusion(found))
    found.wrong.append("none: invalid: 3 words differ")
    assert conclusion(found).startswith("No: ")


def test_an_interval_states_its_real_certainty() -> None:
    """Expect the level of the sign test, and outer values left out where enough remains."""
    levels = [round(interval(range(number)).level, 2) for number in range(1, 7)]
    assert levels == [0, 0.5, 0.75, 0.88, 0.94, 0.97]
    assert interval([9, 1, 2, 3, 4, 5, 6, 7, 8])[:2] == (2, 8)


def test_a_fault_that_comes_too_late_gets_more_work(tmp_path: Path) -> None:
    """Given an experiment of a user's own, whose work is enough when it is four times as much.
    Expect all its arms to be measured with that."""
    file = tmp_path / "mine.py"
    file.write_text(OWN)
    own = load(str(file))
    with LabCluster(tmp_path, "unused", quick=True) as lab:
        lab.meter = ScriptedMeter()
        found = run(own, lab, tmp_path, 2, 1, lambda _: None)
    assert (found.scale, found.figures) == (4, {"none": [4.0, 4.0], "late": [8.0, 8.0]})
    assert re.match('Yes: "late" .*2.00 times', conclusion(found))
    assert found.effects["late"] == [["it met 4"]] * 2
    file.write_text(OWN.replace("return {", "return [}"))
    with pytest.raises(UsageError, match=r"mine.py, line 11: SyntaxError"):
        load(str(file))
    file.write_text("import nothing_like_this")
    with pytest.raises(UsageError, match=r"mine.py, line 1: ModuleNotFoundError"):
        load(str(file))


OWN = """
from faultline.experiments.model import Arms, LabCluster, experiment

@experiment(yes="higher")
def mine(lab: LabCluster) -> Arms:
    '''Does it?'''
    def late() -> float:
        if lab.scale < 4: lab.missed("heal")
        lab.effects.append(f"it met {lab.scale}")
        return 2 * lab.scale
    return {"none": lambda: float(lab.scale), "late": late}
"""


def test_every_lab_has_questions() -> None:
    labs = {one.lab for one in all_experiments().values()}
    assert labs == {*(f"Lab {number}" for number in range(6)), "MapReduce"}
    assert all(one.question.endswith("?") for one in all_experiments().values())


def test_an_experiment_is_interrupted_and_goes_on(
    tmp_path: Path,
    browser: webdriver.Chrome,  # noqa: F811
) -> None:
    stored = tmp_path / "workers.json"
    command = [CHECKOUT / ".venv/bin/fab", "experiment", "workers", "--quick", "--json"]
    given = [*command, "--folder", tmp_path]
    with subprocess.Popen(given, cwd=CHECKOUT, stdout=subprocess.PIPE) as first:
        poll(stored.exists)
        first.send_signal(signal.SIGINT)
        assert first.wait(60) == 130
    before = json.loads(stored.read_text())["figures"]
    # Expect what was measured to be kept, and every count to be right
    answered = json.loads(subprocess.check_output(given, cwd=CHECKOUT))
    label = next(label for label, values in before.items() if values)
    assert answered["figures"][label] == before[label] or answered["repeated"]  # if disturbed
    assert all(len(values) == 1 for values in answered["figures"].values())
    assert answered["wrong"] == []
    # ... and a page with a picture and a row for each, that asks the network for nothing
    browser.get((tmp_path / "report.html").as_uri())
    assert browser.execute_script("return document.images[0].naturalWidth") > 0
    assert len(browser.find_elements("css selector", "td:first-child")) == len(answered["figures"])
    text = browser.find_element("tag name", "body").text
    assert "fab experiment workers --quick --runs 1 --seed" in text
    assert '"2 workers" should be at most' in answered["explanation"]
    assert answered["explanation"] in text
    assert "Other programs used up to" in text
    asked = "return performance.getEntriesByType('resource').map(entry => entry.name)"
    assert browser.execute_script(asked) == []
    assert browser.get_log("browser") == []
    assert "![workers](workers.png)" in (tmp_path / "report.md").read_text()
    assert (tmp_path / "workers.png").exists()
    assert (tmp_path / "workers.svg").exists()
