"""A student's feedback: Markdown that also reads well as text."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from textwrap import fill, indent

from faultline.grader.cells import plain
from faultline.grader.grades.points import earned, total
from faultline.grader.grades.records import GradeRecord, Result
from faultline.grader.grades.settings import Settings
from faultline.grader.grading import GradedRun
from faultline.grader.judge import RunVerdict
from faultline.grader.sandbox.task import FAULTS, WORDS, WORDS_QUESTION
from provision.reporting.formats import plural
from provision.reporting.output import with_program_name

WIDTH = 100
SUMMARY: Mapping[Result, str] = {
    "correct": "All counts were right. Well done!",
    "wrong": "Not everything was right. This page says under which faults, and why.",
    "unknown": "Some runs could not be judged. That is neither right nor wrong: your teacher will "
    "look at them.",
    "unfinished": "Your submission is still being graded.",
}
#: Lines of the output's end.
LINES = 15


def feedback(record: GradeRecord, points: Mapping[str, float]) -> str:
    return "\n".join(_parts(record, points))


def _parts(record: GradeRecord, points: Mapping[str, float]) -> Iterator[str]:
    yield f"# Feedback for {record.submission}\n"
    if record.reason:
        yield _folded(f"Your submission was not graded: {record.reason}.") + "\n"
        yield "Hand in one folder, or one .zip, with `worker.py` and the files that it needs.\n"
        return
    faults = record.settings.faults
    of_each = earned(points, record.results)
    yield f"{SUMMARY[record.overall]}\n"
    for name, result in record.results.items():
        won = f", {of_each[name]} of {points[name]:g} points" if name in points else ""
        if name == WORDS:
            yield f"- {name} ({WORDS_QUESTION}): **{result}**{won}"
        else:
            yield f"- {name} ({FAULTS[name]}): {_runs(record, name)}{won}"
    if points:
        yield f"\n**Points: {total(of_each)} of {sum(points.values()):g}**"
    if record.result(WORDS) == "wrong":
        yield "\nUnder faults, your own count without faults is expected, if it has all files."
    if record.settings.versions:
        yield f"\nYour code ran with {record.settings.versions}."
    if words := record.unexplained_words:
        yield f"\n## {WORDS}: {words.result}\n"
        yield from _reason(words)
    explained: dict[tuple[str, str], str] = {}
    for fault in faults:
        failed = next((run for run in record.under(fault) if not run.verdict.correct), None)
        if not failed:
            continue
        yield f"\n## {fault}: {failed.verdict.result} in run {failed.number}\n"
        same = explained.setdefault((failed.verdict.cause, failed.outcome.traceback), fault)
        if same == fault:
            yield from _explain(record.settings, failed)
        else:
            yield f"This is the same as under {same}."
    yield ""


def _runs(record: GradeRecord, fault: str) -> str:
    """Return the result under a fault in words, with the number of runs."""
    runs, result = record.under(fault), record.result(fault)
    failed = [str(run.number) for run in runs if not run.verdict.correct]
    if not failed:
        return f"**{result}** in {plural(len(runs), 'run')}"
    more = record.settings.runs - len(runs)
    left_out = f"; {plural(more, 'more run')} left out" if more else ""
    return f"**{result}** in run {', '.join(failed)}{left_out}"


def _reason(verdict: RunVerdict) -> Iterator[str]:
    yield _folded(f"Reason: {plain(verdict.cause)}")
    if verdict.words:
        word, (expected, found) = next(iter(verdict.words.items()))
        more = f", and {plural(verdict.wrong - 1, 'more word')}" if verdict.wrong > 1 else ""
        yield f"\nThe first wrong word is {word!r}: expected {expected}, found {found}{more}."


def _explain(settings: Settings, run: GradedRun) -> Iterator[str]:
    outcome = run.outcome
    yield from _reason(run.verdict)
    if outcome.broken:
        yield "\nFaults, with the seconds since the beginning:\n"
        yield from (f"- {text}" for text in outcome.broken)
    if outcome.traceback:
        yield f"\nThe first exception:\n\n{_code(outcome.traceback)}"
    if outcome.output.strip():
        last = "\n".join(outcome.output.rstrip().splitlines()[-LINES:])
        yield f"\nThe end of your program's output:\n\n{_code(last)}"
    command = f"fab grade . --faults {run.fault} --runs 1 --seed {run.number}"
    command += f" --timeout {settings.seconds:g}"
    command += " --keep-client" if settings.keep_client else ""
    for name in ("data", "python", "requirements"):
        command += f" --{name} {shlex.quote(value)}" if (value := getattr(settings, name)) else ""
    yield f"\nRun it again, in the folder with worker.py:\n\n    {with_program_name(command)}"


def _folded(text: str) -> str:
    return fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def _code(text: str) -> str:
    """Indent a text, so that nothing in it is markup."""
    return indent("\n".join(map(plain, text.expandtabs().splitlines())), "    ")
