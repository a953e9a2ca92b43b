"""Every report labels the empty word, which the tweets-csv tokenizer finds between two spaces."""

from __future__ import annotations

from typing import Any

import pytest
from rich.console import Console

from faultline.cluster.counts.verify_report import verdict_lines
from faultline.cluster.counts.words import absence_lines, replica_lines
from faultline.cluster.jobs.progress.stream_results import window_table
from faultline.cluster.jobs.progress.top_words import word_table
from faultline.cluster.replicas.repair_report import repair_lines

WORDS = [("", 7), ("the", 3)]


@pytest.mark.parametrize(
    "table",
    [
        word_table(WORDS),
        window_table([{"from": 0, "to": 1, "inputs": 1, "late": 0, "missing": 0, "words": WORDS}]),
        "\n".join(replica_lines({"h1": {"applied": 1, "words": WORDS}})),
    ],
    ids=["top", "windows", "each replica"],
)
def test_tables_label_the_empty_word(table: object, capsys: pytest.CaptureFixture[str]) -> None:
    Console(width=80).print(table)
    assert capsys.readouterr().out.count("(empty word)") == 1


def test_messages_label_the_empty_word() -> None:
    counts: Any = {"words": [("", 0)], "complete": True}
    assert "(empty word)" in absence_lines(counts)[0]
    verdict: Any = {
        "verdict": "invalid",
        "job": "tweets",
        "reason": "",
        "without": [],
        "replicas": {"h1": {"different": 1}},
        "differences": [["h1", "merged", "", 7, 6]],
    }
    assert "(empty word)" in verdict_lines(verdict, 1.0)[1]


@pytest.mark.parametrize(("word", "shown"), [("", "7"), (None, "-")])
def test_read_repair_distinguishes_the_empty_word_from_a_missing_word(
    word: str | None, shown: str
) -> None:
    answer: Any = dict.fromkeys(("seconds", "copied", "bytes", "missing", "compared"), 0)
    answer |= dict.fromkeys(("newer", "lost", "uncounted"), 0)
    answer |= dict.fromkeys(("copies", "disputed", "disputed_bases"), ())
    answer |= {key: {} for key in ("refused", "unread", "expected", "dots_before", "dots_after")}
    answer |= {"jobs": ["tweets"], "unreachable": [], "converged": True}
    answer["before"] = {
        "tweets": {"h1": {"splits": 1, "word": word, "count": 7, "digest": "d", "lost": 0}}
    }
    answer["after"] = answer["before"]
    heading, row, *_ = repair_lines(answer, check=True)
    assert ("(empty word)" in heading) == (word == "")
    assert row.split()[3] == shown
