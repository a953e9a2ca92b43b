"""Describing and drawing the trend over a quantity, and calling impossible figures noise."""

from __future__ import annotations

import pytest

from faultline.course.experiments import lab as lab_module
from faultline.course.experiments import report_pages
from faultline.course.experiments.arm import Arm
from faultline.course.experiments.conclusions import answer, conclusion
from faultline.course.experiments.experiment_runner import Plan, load_result, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import arms_of, experiment
from faultline.course.experiments.questions import lab0, lab1, lab2, lab4
from faultline.course.experiments.theory import agrees, explanation
from faultline_common.reporting.exit_codes import UsageError
from tests.course.experiments.scripted_meter import ScriptedMeter


class ScriptedLab(LabCluster):
    """A lab on an idle machine with two cores, which generates no input."""

    def __init__(self, folder):
        super().__init__(folder, "unused", quick=True)
        self.meter = ScriptedMeter()
        self.cores = 2

    def text(self, megabytes, sizes=()):
        return f"{megabytes} MB in {len(sizes)} files"


def measure(folder, declared, runs=1):
    run(declared, ScriptedLab(folder), Plan(folder, True, runs, 1), lambda _: None)
    return load_result(folder, declared.name)


@pytest.fixture
def result_of(tmp_path, monkeypatch):
    """Return a function that gives a built-in experiment's arms the given figures, in order."""

    def scripted(declared, *figures):
        runs_by_arm = [runs if isinstance(runs, list) else [runs] for runs in figures]

        def arms_with_figures(experiment, lab):
            table = arms_of(experiment, lab)
            for key, runs in zip(table.measures, runs_by_arm, strict=True):
                table.measures[key] = iter(runs).__next__
            return table

        monkeypatch.setattr(
            "faultline.course.experiments.experiment_runner.arms_of", arms_with_figures
        )
        return measure(tmp_path, declared, runs=len(runs_by_arm[0]))

    return scripted


def test_the_answer_names_the_trend_between_the_ends_of_a_curve(result_of):
    result = result_of(lab0.workers, 0.96, 0.8, 0.4, 0.17)

    assert conclusion(result) == (
        "Yes: efficiency fell from 0.96 with 1 worker to 0.17 with 8 workers. "
        "Each case was measured only once."
    )
    assert agrees(result)


def test_a_curve_is_described_from_its_baseline_even_if_that_is_the_largest_value(result_of):
    assert conclusion(result_of(lab1.file_sizes, 90, 80, 5, 0.5)).startswith(
        "Yes: throughput fell from 90 MB/s with 10 MB files to 0.5 MB/s with 100 B files."
    )


@pytest.mark.parametrize(
    ("figures", "verdict", "reversal"),
    [
        ((0.6, 0.9, 0.7, 0.5, 0.3), "Yes", "rose from 0.6 with 2 files to 0.9 with 8 files"),
        ((0.8, 0.8, 0.4, 0.7, 0.79), "No", "fell from 0.8 with 2 files to 0.4 with 64 files"),
        ((0.8, 0.82, 0.7, 0.5, 0.3), "Yes", None),
        ((0.611, 0.684, 0.535, 0.453, 0.376), "Yes", None),
    ],
    ids=["a peak", "a dip between equal ends", "a wobble", "the noise of single runs"],
)
def test_the_answer_says_if_the_trend_is_not_monotonic(result_of, figures, verdict, reversal):
    text = conclusion(result_of(lab0.files, *figures))

    assert text.startswith(f"{verdict}: efficiency")
    if reversal:
        assert f"The trend was not monotonic: it {reversal}." in text
    else:
        assert "monotonic" not in text


def test_runs_that_disagree_are_within_the_noise(result_of):
    result = result_of(lab1.half_speed, [5, 5, 5], [5, 5.5, 6], [4.5, 6, 7])

    assert conclusion(result) == (
        "Not clear: the running time went from 5 s with no straggler to 6 s with one worker at "
        "20% speed, which is within the noise."
    )


def test_many_arms_that_changed_alike_are_left_to_the_table(result_of):
    assert conclusion(result_of(lab1.commits, 9, 2, 0.5, 1)).startswith(
        "Yes: the running time was 9 s with one ZINCRBY per word. "
        "It fell in 3 other cases, to as little as 0.5 s with ZINCRBY in a Lua function."
    )


def test_each_group_has_a_sentence(result_of):
    assert conclusion(result_of(lab4.failure_sizes, 5, 8, 4, 4.1)).startswith(
        "In some cases: on small files, the running time rose from 5 s with no crash to 8 s with "
        "one crash. On large files, it hardly changed, from 4 s with no crash to 4.1 s"
    )
    assert "For comparison, it was 5 s with no straggler." in conclusion(
        result_of(lab2.speculation, 21, 5.5, 5)
    )


@pytest.mark.parametrize(
    ("declared", "figures", "verdict", "noise"),
    [
        (lab0.workers, (1.25, 0.9, 0.4, 0.2), "Yes", "figure of 1.25"),
        (lab0.workers, (0.99, 0.9, 0.53, 0.2), "Yes", "figure of 0.53"),
        (lab0.workers, ([0.9, 1.2, 0.9], [0.8] * 3, [0.4] * 3, [0.2] * 3), "Yes", "figure of 1.2"),
        (lab0.files, (1.25, 0.9, 0.9, 1, 1), "Not clear", "figure of 1.25"),
        (lab1.cluster, (10, 4.7, 3), "Yes", "ratio of 0.47"),
        (lab4.checkpoints, (2, 2, 1.9, 2.1), "No", "ratio of 0.95"),
        (lab4.checkpoints, (2, 2, 1.5, 2.1), "Not clear", "ratio of 0.75"),
    ],
    ids=[
        "an efficiency above 1",
        "a speed-up beyond the cores",
        "one run of three",
        "a trend that is no larger than the noise",
        "a speed-up beyond the workers",
        "a small negative cost",
        "a large negative cost",
    ],
)
def test_an_impossible_figure_is_noise_and_confirms_nothing(
    result_of, declared, figures, verdict, noise
):
    result = result_of(declared, *figures)

    assert conclusion(result).startswith(f"{verdict}: ")
    assert f"the {noise} is noise." in answer(result)
    assert "is impossible" in str(report_pages.table(result))
    assert agrees(result) is None
    assert "too noisy to confirm" in explanation(result)


def test_an_impossible_figure_is_noise_on_a_busy_machine_too(result_of):
    result = result_of(lab0.workers, 1.25, 0.9, 0.4, 0.2)
    result.others["1 worker"] = [0.5]

    assert answer(result).startswith("No answer")
    assert "the figure of 1.25 is noise" in answer(result)


def test_a_custom_experiment_about_speed_up_needs_only_plain_labels(tmp_path):
    @experiment(unit="efficiency", yes="lower", speed_up=True)
    def mine(_):
        """Does it?"""
        return {"1 process": lambda: 1.2, "2 processes": lambda: 0.5}

    result = measure(tmp_path, mine)
    report_pages.write(tmp_path, [result])

    assert "the figure of 1.2 is noise" in answer(result)
    assert "number of workers" in (tmp_path / "mine.svg").read_text()


def test_a_custom_quantity_is_drawn_as_a_curve(tmp_path):
    @experiment(quantity="batch size")
    def mine(_):
        """Does it?"""
        return {
            Arm("small batches", value=1): lambda: 1,
            Arm("large batches", value=1000): lambda: 2,
            "unbatched": lambda: 3,
        }

    report_pages.write(tmp_path, [measure(tmp_path, mine)])

    chart = (tmp_path / "mine.svg").read_text()
    for text in ("batch size, log scale", "1,000", "unbatched"):
        assert text in chart


@pytest.mark.parametrize(
    ("quantity", "value", "message"),
    [("size", None, "need a value"), ("", 1, "has no quantity")],
)
def test_a_quantity_and_values_must_be_declared_together(tmp_path, quantity, value, message):
    @experiment(quantity=quantity)
    def mine(_):
        """Does it?"""
        return {Arm(label, value=value): lambda: 1 for label in ("small", "large")}

    with pytest.raises(UsageError, match=message):
        measure(tmp_path, mine)


def test_adding_files_adds_work_and_each_input_is_warmed_up_first(tmp_path, monkeypatch):
    scripts_by_input = {}

    def record(name, pattern, *arguments):
        scripts_by_input.setdefault(pattern, []).append((name, *arguments))

    monkeypatch.setattr(lab_module, "_run_script", record)
    measure(tmp_path, lab0.more_files)

    scripts = [("serial.py",), ("serial.py",), ("parallel.py", "2")]
    assert scripts_by_input == {f"{count} MB in {count} files": scripts for count in (2, 4, 16, 64)}
