"""The wording of sizes, progress lines, job summaries and verdicts."""

from __future__ import annotations

from dataclasses import replace
from io import StringIO
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console
from rich.text import Text

from faultline.cluster.counts.verify_report import verdict_lines
from faultline.cluster.counts.words import absence_lines, title
from faultline.cluster.jobs.progress import job_progress
from faultline.cluster.jobs.progress.job_progress import ProgressLine, from_drivers
from faultline.cluster.jobs.progress.job_results import figures, summary_lines
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.top_words import word_table
from faultline_common.reporting.formats import format_duration, format_size
from tests.cluster.jobs.test_job_state import with_outcome_defaults
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import HostProgress

SPEC = JobSpec("books", "/in/*", "whitespace", "strict", 1, 1, ("h1",), True, 100.0)


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (123_456, "123.5 kB"),
        (4_404_412, "4.4 MB"),
        (999_949_999, "999.9 MB"),
        (3_210_000_000_000, "3210.0 GB"),
    ],
)
def test_sizes_use_decimal_units(count: float, text: str) -> None:
    assert format_size(count) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.0, "0.0 s"),
        (12.34, "12.3 s"),
        (60.0, "1 min 00 s"),
        (3599.0, "59 min 59 s"),
        (3661.0, "1 h 01 min"),
        (90_000.0, "25 h 00 min"),
    ],
)
def test_durations_use_at_most_two_units(seconds: float, text: str) -> None:
    assert format_duration(seconds) == text


def update(phase: str, **figures: Any) -> HostProgress:
    progress = {
        "phase": phase,
        "splits": 10,
        "applied": 4,
        "dead": 0,
        "bytes": 1000,
        "counted": 400,
        **figures,
    }
    if "outcome" in progress:
        progress["outcome"] = with_outcome_defaults(progress["outcome"])
    return HostProgress(**progress)


@pytest.fixture
def progress_line(monkeypatch):
    """Format a progress line for each set of updates, two seconds apart, and return the last."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(job_progress, "time", SimpleNamespace(monotonic=lambda: clock.now))

    def last_line(*readings):
        line = ProgressLine()
        for updates in readings:
            clock.now += 2
            text = line.of(from_drivers(SPEC, updates))
        return text

    return last_line


def test_the_progress_line_adds_up_all_hosts(progress_line) -> None:
    now = {"h1": update("converging", applied=10, counted=1000), "h2": update("counting")}
    assert progress_line({"h1": update("counting", counted=0)}, now) == (
        "counting: 14/20 splits, 1.4 kB of 2.0 kB, 700 B/s, about 0.9 s left"
    )


def test_the_progress_line_leaves_the_speed_of_a_finished_job_to_the_summary(progress_line) -> None:
    done = update("done", applied=10, counted=1000, outcome=outcome())
    line = progress_line({"h1": update("counting")}, {"h1": done})
    assert line == "complete: 10/10 splits, 1.0 kB of 1.0 kB"


def test_progress_uses_the_singular_for_one_split(progress_line) -> None:
    line = progress_line({"h1": update("counting", splits=1, applied=1)})
    assert line.startswith("counting: 1/1 split, ")
    words = {
        "job": "j",
        "host": "h1",
        "state": "complete",
        "waits_for": [],
        "unreachable": {},
        "applied": 1,
        "total": 1,
    }
    assert [*title(words)] == ["j on h1: complete, 1/1 split"]


def test_the_rate_excludes_bytes_that_were_counted_before_the_command_attached(progress_line):
    first = {"h1": update("counting"), "h2": update("counting", counted=500)}
    second = {"h1": update("counting"), "h2": update("counting", counted=1000)}
    assert "1.4 kB of 2.0 kB, 250 B/s, about 2.4 s left" in progress_line(first, second)
    # If nothing has been counted since attaching, no rate is shown.
    assert progress_line(second, second) == "counting: 8/20 splits, 1.4 kB of 2.0 kB"


GONE = "The namespace fl-lab-h3 does not exist. Run `fab provision`."


def without_h3(*, stalled: bool) -> JobState:
    troubles = {"replica h3": "Timeout", "h1/driver": "the disk\nis " + "very " * 30 + "full"}
    origins = {
        "h1": update("counting", troubles=troubles),
        "h3": update("unreachable", error=GONE),
    }
    waits = ("6 splits from h1 to be counted", f"h3 to respond: {GONE}", troubles["h1/driver"])
    job = from_drivers(SPEC, origins)
    return replace(job, waits_for=waits) if stalled else job


@pytest.mark.parametrize("stalled", [False, True])
@pytest.mark.parametrize(("is_terminal", "width"), [(False, 100), (True, 80), (True, 50)])
def test_progress_says_what_is_wrong_without_long_lines_or_advice_to_provision(
    monkeypatch: pytest.MonkeyPatch, stalled: bool, is_terminal: bool, width: int
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(out := StringIO(), "isatty", lambda: is_terminal)
    with job_progress.progress_bar(out) as report:
        report(without_h3(stalled=stalled))
    text = Text.from_ansi(out.getvalue()).plain
    assert max(map(len, text.splitlines())) <= width
    for fact in ("counting: 8/20 splits", "h3 is unreachable", "the disk is very", "full"):
        assert fact in text
    assert "provision" not in text
    assert "Timeout" not in text


def test_a_job_is_counting_until_the_splits_of_a_lost_host_are_counted(progress_line) -> None:
    updates = {"h1": update("converging", applied=10), "h3": update("unreachable")}
    assert progress_line(updates).startswith("counting: 14/20 splits")


def test_piped_progress_does_not_repeat_its_notes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_progress, "LINE_SECONDS", -1.0)
    with job_progress.progress_bar(out := StringIO()) as report:
        report(without_h3(stalled=True))
        report(without_h3(stalled=True))
    assert (out.getvalue().count("8/20"), out.getvalue().count("unreachable")) == (2, 1)


def outcome(**changes: Any) -> dict[str, Any]:
    stats = {"takeovers": 0, "duplicates": 0, "failures": 0}
    return {
        "complete": True,
        "dead": {},
        "away": [],
        "stats": stats,
        "counted": 103.5,
        "ended": 104.0,
    } | changes


def test_the_summary_of_a_complete_job_is_one_line() -> None:
    progress = from_drivers(
        SPEC,
        {
            "h1": update("done", outcome=outcome()),
            "h2": update("done", outcome=outcome(ended=102.0)),
        },
    )
    assert summary_lines(SPEC, progress) == [
        "job books: complete, 20 splits, 2.0 kB in 4.0 s (500 B/s)"
    ]


def test_the_summary_shows_the_counting_time_if_publishing_was_slow() -> None:
    ends = {"h1": outcome(counted=101.0), "h2": outcome(counted=102.0, ended=106.0)}
    progress = from_drivers(
        SPEC, {name: update("done", outcome=found) for name, found in ends.items()}
    )
    assert summary_lines(SPEC, progress) == [
        "job books: complete, 20 splits, 2.0 kB in 6.0 s (333 B/s)",
        "Counting took 1.0 s. The rest was spent converging and publishing.",
    ]


def republished(first: dict[str, Any], **changes: Any) -> dict[str, Any]:
    """Return an update from a host that republished the job at 9,000 s.

    ``first`` holds the timestamps of the original publication.
    """
    return update("done", outcome=outcome(counted=8999.0, ended=9000.0, first=first, **changes))


def test_republishing_does_not_change_a_jobs_duration() -> None:
    """The job finished after 1.0 s without h4, which caught up later.

    Then h2 republished the job because its Redis had lost it, and h3 was rebuilt from scratch.
    """
    first = {"counted": 100.8, "ended": 100.9, "away": ["h4"]}
    late = outcome(counted=399.0, ended=400.0, first={"counted": 399.0, "ended": 400.0, "away": []})
    hosts = {
        "h1": update(
            "done", outcome=outcome(counted=100.7, ended=101.0, first=first | {"ended": 101})
        ),
        "h2": republished(first),
        "h3": republished({}),
        "h4": update("done", outcome=late),
    }
    found = figures(SPEC, from_drivers(SPEC, hosts))
    assert (found["seconds"], found["later"]) == (1.0, {"h2": 9000.0, "h3": 9000.0, "h4": 400.0})
    assert found["counted"] == pytest.approx(0.8)
    line, later = summary_lines(SPEC, from_drivers(SPEC, hosts))
    assert line == "job books: complete, 40 splits, 4.0 kB in 1.0 s (4.0 kB/s)"
    assert "republished on h2, h3 and h4" in later


def test_a_revised_job_reports_the_duration_of_its_last_update() -> None:
    first = {"counted": 5000.2, "ended": 5000.5, "away": [], "began": 5000.0}
    hosts = {"h1": republished(first, revision=2)}
    assert figures(SPEC, from_drivers(SPEC, hosts))["seconds"] == 0.5
    assert summary_lines(SPEC, from_drivers(SPEC, hosts))[0] == (
        "job books: complete, 10 splits, 1.0 kB (last update took 0.5 s)"
    )


@pytest.mark.parametrize(("words", "more"), [(2000, []), (100, ["top 100 "])])
def test_the_summary_mentions_that_only_the_top_words_are_published(
    words: int, more: list[str]
) -> None:
    ended = outcome(published={"words": words, "distinct": 2000, "limit": words})
    lines = summary_lines(SPEC, from_drivers(SPEC, {"h1": update("done", outcome=ended)}))
    assert len(lines) == 1 + len(more)
    for line, begin in zip(lines[1:], more, strict=True):
        assert begin + "of 2,000 words" in line
        assert "`fab count --words`" in line


@pytest.mark.parametrize(
    ("words", "complete", "tokenizer", "expected"),
    [
        ([["a", 1]], True, "letters", []),
        (
            [["The", 0], ["a", 1], ["\n", 0]],
            True,
            "whitespace",
            ["completed job found no occurrences of 'The' or '\\n'"],
        ),
        (
            [["The", 0]],
            False,
            "letters",
            [
                "'The' have been counted so far",
                "--words 'the'",
            ],
        ),
    ],
)
def test_fab_count_explains_why_a_word_has_a_count_of_zero(
    words: list[Any], complete: bool, tokenizer: str, expected: list[str]
) -> None:
    answer = {"words": words, "complete": complete, "tokenizer": tokenizer}
    for line, fact in zip(absence_lines(answer), expected, strict=True):
        assert fact in line


def test_a_stored_error_does_not_reveal_the_password_of_a_url() -> None:
    url = "http://ann:secret@example.org/a.txt"
    ended = outcome(complete=False, dead={"h1/1": {"error": f"{url}: No such file.", "path": url}})
    job = from_drivers(SPEC, {"h1": update("done", outcome=ended)})
    assert job.dead["h1/1"]["path"] == "http://hidden@example.org/a.txt"
    assert "secret" not in str(job.dead)


def test_the_summary_lists_incidents_and_the_first_five_failed_splits() -> None:
    """Both hosts report the same seven failed splits, which must not be listed twice."""
    dead = {f"h1/{n}": {"error": f"/in/{n}.txt: not UTF-8"} for n in range(1, 8)}
    stats = {"takeovers": 2, "duplicates": 3, "failures": 1}
    lost = {"recounted": 1, "copied": 5}
    ended = outcome(complete=False, dead=dead, stats=stats, losses=lost)
    lines = summary_lines(
        SPEC, from_drivers(SPEC, {n: update("done", outcome=ended) for n in ("h1", "h2")})
    )
    assert lines[0].startswith("job books: incomplete, 20 splits")
    assert lines[1] == (
        "4 splits taken over, 6 duplicates discarded, 2 failures, 2 lost splits recounted, "
        "10 splits copied between replicas"
    )
    assert lines[2] == "7 splits failed:"
    assert lines[3] == "  h1/1: /in/1.txt: not UTF-8"
    assert lines[-1] == "  and 2 more (see `fab status --json`)"
    assert len(lines) == 9


def verdict(**changes: Any) -> dict[str, Any]:
    return {
        "verdict": "valid",
        "without": [],
        "job": "books",
        "words": 1234,
        "tokens": 56789,
        "replicas": {
            name: {"different": 0, "merged": 1234, "published": 1234} for name in ("h1", "h2")
        },
        "differences": [],
        "reason": "",
    } | changes


def test_a_valid_verdict_says_what_was_compared() -> None:
    lines = verdict_lines(verdict(), 1.25)
    assert lines[0].startswith("valid: books ")
    assert "h1 and h2" in lines[0]
    assert "1,234 distinct words (56,789 total)" in lines[1]
    assert "merged" in lines[2]
    assert lines[2].endswith("sorted set.")


def test_a_verdict_mentions_that_only_the_top_words_are_published() -> None:
    some = {name: {"different": 0, "merged": 1234, "published": 1000} for name in ("h1", "h2")}
    lines = verdict_lines(verdict(replicas=some), 1.25)
    assert "sorted set (top 1,000 words)" in lines[2]


def test_a_verdict_omits_merged_counts_if_the_job_has_none() -> None:
    alone = {"h1": {"different": 0, "merged": None, "published": 1234}}
    lines = verdict_lines(verdict(replicas=alone), 1.25)
    assert lines[0].endswith("on h1")
    assert "sorted set" in lines[2]
    assert "merged" not in lines[2]


def test_an_invalid_verdict_shows_the_replica_the_word_and_both_counts() -> None:
    lines = verdict_lines(
        verdict(
            verdict="invalid",
            replicas={"h1": {"different": 0}, "h2": {"different": 1500}},
            differences=[["h2", "published", "the", 62051, 62054]],
            reason="h3: no answer",
        ),
        1.0,
    )
    headline, difference, skipped = lines
    assert headline.startswith("invalid: books ")
    assert "0 differences on h1, 1,500 differences on h2" in headline
    assert difference == "  h2 (published): expected 62,051 for 'the', found 62,054"
    assert "h3: no answer" in skipped


def test_an_unknown_verdict_gives_the_reason() -> None:
    (line,) = verdict_lines(verdict(verdict="unknown", reason="h2: gone"), 1.0)
    assert line.startswith("unknown: books ")
    assert line.endswith("h2: gone")


def test_the_word_table_is_not_garbled_by_markup_or_control_codes_or_long_words() -> None:
    out = StringIO()
    Console(file=out, width=100).print(word_table([("[red]", 3), ("a\x1b[2J", 2), ("x" * 999, 1)]))
    text = out.getvalue()
    assert "[red]" in text
    assert "\x1b" not in text
    assert "a\\x1b[2J" in text
    assert "x" * 60 + "..." in text
    assert "x" * 61 not in text
