"""The charts and tables in a report, and the reuse of stored results."""

from __future__ import annotations

import html
import re
from dataclasses import replace
from pathlib import Path

import pytest

import faultline
from faultline.all_commands import COMMANDS
from faultline.course.experiments import report_pages
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.experiment_runner import Plan, answers_question, save
from faultline.course.experiments.model import all_experiments

FIGURES = {"no crash": [1, 1, 1], "after-claim": [3, 3, 4], "before-commit": [3, 4, 4]}
CRASHES = ExperimentResult(
    name="crashes", lab="Lab 2", unit="seconds", yes="right",
    question=all_experiments()["crashes"].question,
    quick=True, seed=1, runs=3, machine="a machine",
    figures=FIGURES, base=dict.fromkeys(FIGURES, "no crash"),
    wrong=[
        "after-claim: invalid: 3 words differ",
        "before-commit: unknown: the work ended before this fault",
    ],
)  # fmt: skip


def with_figures(figures: dict[str, list[float]], **fields) -> ExperimentResult:
    base = dict.fromkeys(figures, next(iter(figures)))
    return replace(CRASHES, figures=figures, base=base, **fields)


def test_the_report_shows_verdicts_for_a_question_about_correctness(tmp_path: Path) -> None:
    report_pages.write(tmp_path, [CRASHES])
    for file in ("crashes.svg", "report.md", "report.html"):
        text = (tmp_path / file).read_text()
        for verdicts in ("3 of 3 correct", "2 of 3 correct, 1 wrong", "2 of 3 correct, 1 unknown"):
            assert verdicts in text, file


def test_unverified_counts_are_not_shown_as_correct() -> None:
    assert "correct" not in str(report_pages.table(replace(CRASHES, compared=False, wrong=[])))


def test_a_stored_result_is_only_reused_for_the_same_question() -> None:
    crashes = all_experiments()["crashes"]
    assert answers_question(CRASHES, crashes)
    assert not answers_question(replace(CRASHES, question="How long does a crash take?"), crashes)


def test_a_stored_result_is_not_reused_if_the_user_asks_for_more_runs_or_another_seed() -> None:
    usual = Plan(Path(), quick=True, runs=6, seed=7)
    assert usual.accepts(CRASHES)
    assert not replace(usual, chose_runs=True).accepts(CRASHES)
    assert not replace(usual, chose_seed=True).accepts(CRASHES)
    assert Plan(Path(), True, 3, 1, chose_runs=True, chose_seed=True).accepts(CRASHES)


def test_a_dollar_sign_in_a_label_is_drawn_literally(tmp_path: Path) -> None:
    report_pages.write(tmp_path, [with_figures({"$a_b_c$": [1]}, wrong=[])])
    assert "$a_b_c$" in (tmp_path / "crashes.svg").read_text()


def test_markup_in_a_users_text_is_shown_literally(tmp_path: Path) -> None:
    text = '<b title="x">{{ 1 }}'
    result = with_figures({text: [1]}, lab=text, question=text, wrong=[text], file=text)
    report_pages.write(tmp_path, [result], skipped=[text])

    page = (tmp_path / "report.html").read_text()
    assert "<b " not in page
    assert f"<li>{text}</li>" in html.unescape(page)


def test_the_report_of_a_second_lab_does_not_replace_the_first(tmp_path: Path) -> None:
    done = with_figures({"1 worker": [1, 1, 1], "2 workers": [2, 2, 2]}, wrong=[])
    for item in all_experiments(["lab0"]).values():
        result = replace(done, name=item.name, lab=item.lab, question=item.question, yes=item.yes)
        save(tmp_path, result)
    save(tmp_path, replace(done, name="crashes", lab="Lab 2"))
    (tmp_path / "lab-2.html").write_text("the first report")
    (tmp_path / "config.json").write_text('{"not": "a result"}')

    # Draw in this process, because a new one would import Matplotlib again.
    report = COMMANDS["report"].reply(None, {"quick": True, "folder": tmp_path, "lab": 0}).answer

    assert {result["lab"] for result in report["results"]} == {"Lab 0"}
    assert report["page"] == f"{tmp_path}/lab-0.html"
    assert (tmp_path / "lab-2.html").read_text() == "the first report"
    for name, labs in {"lab-0": ["Lab 0"], "report": ["Lab 0", "Lab 2"]}.items():
        assert re.findall("<h2>(.*)</h2>", (tmp_path / f"{name}.html").read_text()) == labs
        assert re.findall("(?m)^## (.*)", (tmp_path / f"{name}.md").read_text()) == labs


@pytest.mark.parametrize("lab", ["6", "mapreduce", ""])
def test_an_unknown_lab_is_refused_before_anything_is_written(tmp_path: Path, lab: str) -> None:
    with pytest.raises(faultline.Error, match="must be an integer between 0 and 5") as refusal:
        faultline.Cluster().report(quick=True, folder=tmp_path / "report", lab=lab)
    assert refusal.value.exit_code == 2
    assert not (tmp_path / "report").exists()
