"""Comparing an experiment's measurements with the predictions of its theory."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

import pytest

from faultline.cluster.jobs.inputs import generated_text
from faultline.course.experiments import report_pages
from faultline.course.experiments.experiment_result import Expected, ExperimentResult
from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, all_experiments, arms_of, experiment
from faultline.course.experiments.theory import (
    HIGHER,
    LOWER,
    about,
    agrees,
    explanation,
    figure,
    ratio,
)
from faultline_common.reporting.exit_codes import UsageError
from tests.course.experiments.scripted_meter import ScriptedMeter


def result(expected: Expected, *slow: float) -> ExperimentResult:
    figures = {"none": [10.0] * len(slow), "slow": list(slow)}
    return ExperimentResult(
        "mine", "Lab", "Does it?", "seconds", True, 1, len(slow), "a machine", figures,
        yes="higher", base=dict.fromkeys(figures, "none"), why="A cause.",
        expected={"slow": expected},
    )  # fmt: skip


@pytest.mark.parametrize(
    ("expected", "slow", "prediction", "agreed"),
    [
        (about(1.09), [11], "about 1.09 times the baseline", True),
        (about(1.09), [56], "about 1.09 times the baseline", False),
        (about(1.09), [11, 14, 15], "about 1.09 times the baseline", None),
        (ratio(1, 3), [8, 8.5, 8.9], "1.00 to 3.00 times the baseline", False),
        (ratio(None, 0.5), [1], "at most 0.50 times the baseline", True),
        (figure(20, None), [21], "at least 20 s", True),
        (figure(20, None), [10], "at least 20 s", False),
        (HIGHER, [15], "above the baseline", True),
        (HIGHER, [10], "above the baseline", False),
        (LOWER, [5, 6, 12], "below the baseline", None),
    ],
)
def test_the_explanation_says_whether_the_measurements_agree_with_the_theory(
    expected: Expected, slow: list[float], prediction: str, agreed: bool | None
) -> None:
    found = result(expected, *slow)
    begins = {
        True: "Why: ",
        None: "In theory: ",
        False: "The measurements disagree with the theory",
    }
    assert agrees(found) is agreed
    assert explanation(found).startswith(begins[agreed])
    assert "A cause." in explanation(found)
    assert prediction in report_pages.table(found)[2]


@pytest.mark.parametrize(
    ("expected", "slow", "miss"),
    [
        (ratio(1, 10), 40, ""),
        (ratio(1, 10), 9.6, "4% lower than predicted"),
        (figure(None, 20), 21, "5% higher than predicted"),
        (HIGHER, 15, ""),
    ],
)
def test_the_tolerance_is_mentioned_only_if_a_measurement_needed_it(
    expected: Expected, slow: float, miss: str
) -> None:
    text = explanation(result(expected, slow))
    assert "agree with the prediction." in text
    assert miss in text
    assert ("10%" in text) == bool(miss)


def test_a_theory_is_not_confirmed_if_a_run_had_wrong_counts() -> None:
    found = result(about(2), 20)
    found.wrong.append("slow: invalid: 3 words differ")
    assert agrees(found) is None
    found.yes, found.expected = "right", {}
    assert "disagree with the theory: the counts were wrong" in explanation(found)


@pytest.mark.parametrize("quick", [True, False])
def test_every_question_has_an_explanation_and_valid_predictions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quick: bool
) -> None:
    monkeypatch.setattr(generated_text, "make", lambda *_: "gigabytes of text")
    values = {}
    for name, question in all_experiments().items():
        lab = LabCluster(tmp_path, "unused", quick=quick)
        arms = arms_of(question, lab).measures.keys()
        expected = lab.expected(defaultdict(lambda: 6)) if callable(lab.expected) else lab.expected
        assert lab.why.count(". ") == 1, name
        assert expected.keys() <= arms, name
        assert expected or question.yes == "right", name
        values[name] = expected
    assert values["half-speed"]["one at 50 %"]["low"] == pytest.approx(1.09, abs=0.005)
    assert values["leases"]["10 s, two killed"] == figure(10, 15)


def test_a_prediction_for_an_unknown_arm_is_refused(tmp_path: Path) -> None:
    @experiment()
    def mine(lab: LabCluster) -> Arms:
        """Does it?"""
        lab.explain("A cause.", {"solw": HIGHER})
        return {"none": lambda: 1, "slow": lambda: 2}

    lab = LabCluster(tmp_path, "unused", quick=True)
    lab.meter = ScriptedMeter()
    with pytest.raises(UsageError, match=r"unknown arm, 'solw'.* none, slow"):
        run(mine, lab, Plan(tmp_path, True, 1, 1), lambda _: None)
