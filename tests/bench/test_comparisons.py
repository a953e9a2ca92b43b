"""Tests for the way that the benchmarks check results and compare them with their goals."""

from __future__ import annotations

import csv
import io
import json
from pathlib import Path

import pytest

from bench.sections.exports import read_rows, summary
from bench.suite import report
from bench.suite.cases import Case, Goal, measure
from bench.suite.systems import RunResult, choose
from bench.texts.tweets import tweet_files


def cells(markdown: str) -> list[dict[str, str]]:
    head, _, *lines = (line[2:-2].split(" | ") for line in markdown.splitlines())
    return [dict(zip(head, line, strict=True)) for line in lines]


@pytest.mark.parametrize(
    ("goal", "ratio", "met"),
    [
        (Goal("speed", 2, "peer", 3, 1.5), "1.50", "yes"),
        (Goal("speed", 3, "peer", 2, 1), "0.67", "no"),
        (Goal("memory", 3, "peer", 2, 1.3, is_limit=True), "1.50", "no"),
        (Goal("memory", 2, "peer", 2, 1.3, is_limit=True), "1.00", "yes"),
        (Goal("memory", 0, "peer", 2, 1.3, is_limit=True), "", ""),
    ],
)
def test_a_goal_is_met_only_by_a_measured_ratio_on_the_right_side(goal, ratio, met):
    (line,) = cells(report.goals([goal]))
    assert (line["ratio"], line["met"]) == (ratio, met)


def test_a_slow_case_runs_less_often_and_is_compared_with_the_median_of_its_baseline():
    times = iter([4, 2, 2])
    cases = [
        Case("ours", lambda: RunResult(next(times))),
        Case("peer", lambda: RunResult(40), base="ours"),
    ]
    table = measure("work", cases, runs=3, slow_runs=1, say=print)
    lines = cells(report.workloads([table], []))
    assert [(line["runs"], line["ratio"]) for line in lines] == [("3", ""), ("1", "20.00")]


def test_a_missing_peer_is_skipped_with_the_command_that_installs_it(tmp_path, monkeypatch):
    (tmp_path / "pyinfra").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    available, (warning,) = choose(["ansible", "pyinfra"])
    assert list(available) == ["pyinfra"]
    assert "Skipping ansible" in warning
    assert "pipx install 'ansible-core" in warning


def test_rows_are_compared_regardless_of_order_and_quoting(tmp_path):
    def summarize(system: str, text: str) -> dict[str, int]:
        (tmp_path / "part-0").write_text(text)
        return summary(read_rows(system, tmp_path / "part-0", header=False))

    ours = summarize("faultline", '"a""b"\t2\nc\\d\t1\n')
    assert summarize("ClickHouse", 'c\\\\d\t1\na"b\t2\n') == ours
    assert summarize("faultline", '"a""b"\t1\nc\\d\t2\n') != ours


def test_json_lines_has_the_same_tweets_as_csv(tmp_path: Path):
    source = tmp_path / "text"
    source.write_text(" the quick brown fox jumps over the lazy dog" * 100)
    (table,) = tweet_files(source, 1, 100_000, seed=1)
    (lines,) = tweet_files(source, 1, 100_000, seed=1, as_json=True)
    texts = [json.loads(line)["text"] for line in lines.splitlines()]
    rows = csv.DictReader(io.StringIO(table.decode()))
    assert texts == [row["text"] for row in rows][: len(texts)]
    assert all(escape in lines for escape in (b"\\n", b'\\"', b"\\u2019"))
