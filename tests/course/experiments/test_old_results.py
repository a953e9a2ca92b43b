"""Results that have only the arms' keys get their labels from the experiments' declarations."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from faultline.course.experiments import report_pages
from faultline.course.experiments.conclusions import answer
from faultline.course.experiments.experiment_runner import as_dict, load_result, save
from faultline.course.experiments.questions import lab4

#: The released unit of each experiment, and its groups of keys in a quick and in a full run.
RELEASED = Path(__file__).with_name("released_arms.jsonl").read_text().splitlines()


def load_old_result(folder: Path, name: str, groups: list[list[str]], **fields):
    stored = {
        "name": name,
        "lab": "Lab",
        "question": "Does it?",
        "unit": "seconds",
        "quick": True,
        "seed": 1,
        "runs": 1,
        "machine": "a machine",
        "yes": "higher",
        "figures": {key: [1] for group in groups for key in group},
        "base": {key: group[0] for group in groups for key in group},
    }
    (folder / f"{name}.json").write_text(json.dumps(stored | fields))
    return load_result(folder, name)


@pytest.mark.parametrize("size", ["quick", "full"])
def test_every_released_key_and_unit_is_still_declared(tmp_path, monkeypatch, size):
    monkeypatch.setattr(lab4, "majority_settings", lambda: {"replication": "wait"})

    for released in map(json.loads, RELEASED):
        result = load_old_result(
            tmp_path,
            released["name"],
            released[size],
            unit=released["unit"],
            code=released["code"],
            quick=size == "quick",
        )

        assert list(result.arms) == list(result.figures), result.name
        assert not result.metric.name.startswith("the result"), result.name
        assert bool(result.quantity) == (len(result.curve(list(result.arms))) > 1), result.name
        assert '"' not in answer(result)


def test_an_arm_keeps_its_json_key_if_the_report_displays_another_label(tmp_path):
    result = load_old_result(tmp_path, "partitions", [["0 cuts", "2 cuts"]])

    assert [row[0] for row in report_pages.table(result)[1:]] == ["0 partitions", "2 partitions"]
    assert list(as_dict(result)["figures"]) == ["0 cuts", "2 cuts"]

    save(tmp_path, result)
    assert load_result(tmp_path, "partitions") == result


def test_a_result_of_the_first_release_is_described_without_a_verdict(tmp_path):
    figures = {"none dies": [10], "one is killed": [30]}  # the second arm is not declared
    result = load_old_result(tmp_path, "failed-workers", [], figures=figures, yes="", unit="ms")

    assert answer(result).startswith(
        'The result (ms) rose from 10 with no crash to 30 with "one is killed".'
    )


def test_an_old_result_is_not_limited_by_the_cores_of_this_machine(tmp_path):
    result = load_old_result(tmp_path, "workers", [["1 worker", "8 workers"]])

    assert "noise" not in answer(result)
