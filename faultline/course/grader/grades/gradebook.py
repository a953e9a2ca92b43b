"""Write grades.csv, and each student's feedback as Markdown that also reads as plain text."""

from __future__ import annotations

import csv
import io
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from textwrap import fill, indent
from typing import Any

from faultline.course.grader.escaping import cells, plain
from faultline.course.grader.grades import trace
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Result, Settings
from faultline.course.grader.grades.points import earned, total
from faultline.course.grader.judge import RunVerdict
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, SEARCH, WORDS
from faultline_common.reporting.formats import format_list, format_size
from faultline_common.reporting.output import with_program_name
from faultline_common.wording import plural, sentence
from provision import user_files

#: The names of the grade table and the feedback directory within the output directory.
GRADES, FEEDBACK = "grades.csv", "feedback"
#: Characters and names that Windows does not allow in file names.
UNSAFE = re.compile(r'[<>:"/\\|?*]')
RESERVED = re.compile(r"(?i)(con|prn|aux|nul|com\d|lpt\d)(?![^.])")
#: The maximum file name length. Even at 4 bytes per character, this stays under 255 bytes.
MAX_NAME_LENGTH = 50
WIDTH = 100
SUMMARY: Mapping[Result, str] = {
    "correct": "All counts were correct. Well done!",
    "wrong": "Your submission failed some of the tests. The details are below.",
    "unknown": "Some runs were inconclusive, so they neither passed nor failed. Your instructor "
    "will review them.",
    "unfinished": "Your submission is still being graded.",
}
#: How many lines to show from the end of the output.
LINES = 15


def grade_rows(
    records: Sequence[GradeRecord], points: Mapping[str, float]
) -> Iterator[dict[str, Any]]:
    """Yield one row of grades.csv for each submission's record."""
    names = _file_names([record.submission for record in records])
    for record, name in zip(records, names, strict=True):
        results = record.results
        row: dict[str, Any] = {"submission": record.submission, "result": record.overall, **results}
        if points:
            of_each = earned(points, results)
            row |= {f"{fault} points": value for fault, value in of_each.items()}
            row["points"] = total(of_each)
        row |= {"cause": cause(record), "feedback": f"{FEEDBACK}/{name}"}
        # Put these columns last, because existing spreadsheets refer to columns by position.
        keys = (WORDS, f"{WORDS} points", SEARCH, f"{SEARCH} points")
        last = {key: row.pop(key) for key in keys if key in row}
        yield row | last


def _first_failures(record: GradeRecord) -> list[GradedRun]:
    return [run for fault in record.settings.faults for run in record.failures(fault)[:1]]


def cause(record: GradeRecord) -> str:
    """Return the cause of the first failure in each test, for the "cause" column."""
    causes = [f"{run.fault}: {run.verdict.cause}" for run in _first_failures(record)]
    if words := record.unexplained_words:
        causes.append(f"{WORDS}: {words.cause}")
    return record.reason or " ".join(map(sentence, causes))


def write_grades(folder: Path, records: Sequence[GradeRecord], points: Mapping[str, float]) -> bool:
    """Write grades.csv and the feedback files. Return whether grades.csv changed."""
    table = list(grade_rows(records, points))
    (folder / FEEDBACK).mkdir(exist_ok=True)
    for record, row in zip(records, table, strict=True):
        path = folder / row["feedback"]
        path.write_text(feedback(record, points), "utf-8", errors="backslashreplace")
        for fault in (name for name, test in LAB_TESTS.items() if test.is_search):
            (page := path.with_suffix(f".{fault}.html")).unlink(missing_ok=True)
            for run in record.under(fault):
                if search := trace.failure(run):
                    page.write_text(trace.page(record.submission, search), "utf-8")
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, fieldnames=list(table[0]))
    writer.writeheader()
    writer.writerows(map(cells, table))
    # Spreadsheet programs need the byte order mark to recognize UTF-8.
    data = text.getvalue().encode("utf-8-sig", errors="backslashreplace")
    path = folder / GRADES
    if path.is_file() and path.read_bytes() == data:
        return False
    user_files.write(path, data)
    return True


def _file_names(submissions: Sequence[str]) -> Iterator[str]:
    """Yield a file name for each submission. The names are unique even if case is ignored."""
    used = set()
    for submission in submissions:
        base = UNSAFE.sub("_", submission)[:MAX_NAME_LENGTH].strip(" .") or "_"
        base = name = f"_{base}" if RESERVED.match(base) else base
        number = 1
        while name.lower() in used:
            number += 1
            name = f"{base}-{number}"
        used.add(name.lower())
        yield f"{name}.md"


def feedback(record: GradeRecord, points: Mapping[str, float]) -> str:
    return "\n".join(_parts(record, points))


def _parts(record: GradeRecord, points: Mapping[str, float]) -> Iterator[str]:
    yield f"# Feedback for {record.submission}\n"
    if record.reason:
        yield _wrap(f"Your submission was not graded. {sentence(record.reason)}") + "\n"
        yield "Submit one directory or .zip file with `worker.py` and the files it needs.\n"
        return
    of_each = earned(points, record.results)
    yield f"{SUMMARY[record.overall]}\n"
    for name, result in record.results.items():
        won = f", {of_each[name]} of {points[name]:g} points" if name in points else ""
        if name == WORDS:
            method = "get_top_words()" if record.settings.is_replicated else "top()"
            is_checked = not record.settings.keep_client
            top = f", and {method} works" if is_checked else f"; {method} was not checked"
            question = f"the fault-free result matches the serial count{top}"
            yield f"- {name} ({question}): **{result}**{won}"
        else:
            yield f"- {name} ({LAB_TESTS[name].description}): {_runs(record, name)}{won}"
            yield from trace.coverage(record.under(name))
    if points:
        yield f"\n**Points: {total(of_each)} of {sum(points.values()):g}**"
    if record.result(WORDS) == "wrong" and record.words and record.words.wrong:
        yield "\n" + _wrap(
            "Your counts differ from the serial count even without faults. The fault tests "
            "therefore use your own fault-free result as the baseline, provided that it covers "
            "every input file."
        )
    if record.settings.versions:
        yield f"\nYour code ran with {record.settings.versions}."
    if record.starter_files:
        names = format_list(record.starter_files)
        yield "\n" + _wrap(f"You did not submit {names}, so the grader used the starter's.")
    yield from _measurements(record)
    if words := record.unexplained_words:
        yield f"\n## {WORDS}: {words.result}\n"
        yield from _reason(words)
    explained: dict[tuple[str, str], str] = {}
    for run in _first_failures(record):
        yield f"\n## {run.fault}: {run.verdict.result} in run {run.number}\n"
        same = explained.setdefault((run.verdict.cause, run.outcome.traceback), run.fault)
        if same == run.fault:
            yield from _explain(record.settings, run)
        else:
            yield f'The cause is the same as in the "{same}" test.'
    yield ""


def _measurements(record: GradeRecord) -> Iterator[str]:
    faults = record.settings.faults
    if texts := [text for fault in faults for text in describe_measurements(record.under(fault))]:
        yield "\n## Measurements\n"
        yield from (f"{_wrap(text)}\n" for text in texts)
        yield _wrap(
            "These are the medians of the correct runs. Timings are noisy if the machine is busy, "
            "as it is when several submissions are graded together."
        )


def _runs(record: GradeRecord, fault: str) -> str:
    """Summarize the runs of one fault test in a phrase such as "**correct** in 3 runs"."""
    runs, result = record.under(fault), record.result(fault)
    failed = [str(run.number) for run in record.failures(fault)]
    if not failed:
        return f"**{result}** in {plural(len(runs), 'run')}"
    more = max(0, record.settings.runs_of(fault) - len(runs))
    skipped = f" ({plural(more, 'remaining run')} skipped)" if more else ""
    return f"**{result}** in {'run' if len(failed) == 1 else 'runs'} {format_list(failed)}{skipped}"


def _reason(verdict: RunVerdict) -> Iterator[str]:
    yield _wrap(f"Reason: {plain(verdict.cause)}")
    if verdict.words:
        word, (expected, found) = next(iter(verdict.words.items()))
        yield f"\nThe count for {word!r} should be {expected}, but it was {found}."
        if verdict.wrong > 1:
            yield f"In total, {verdict.wrong:,} words have the wrong count."


def _explain(settings: Settings, run: GradedRun) -> Iterator[str]:
    outcome = run.outcome
    yield from _reason(run.verdict)
    if search := trace.failure(run):
        story = "\n".join(trace.story(search))
        yield f"\nThis is the shortest failing schedule that the search found:\n\n{_code(story)}"
        yield f"\nTo step through it, open the feedback page that ends in .{run.fault}.html."
    if outcome.broken:
        yield "\nInjected faults (times are from the start of the run):\n"
        yield from (f"- {text}" for text in outcome.broken)
    if outcome.traceback:
        yield f"\nThe first exception was:\n\n{_code(outcome.traceback)}"
    if outcome.stacks:
        yield f"\nWhen the grader gave up, your processes were here:\n\n{_code(outcome.stacks)}"
    if outcome.output.strip():
        last = "\n".join(outcome.output.rstrip().splitlines()[-LINES:])
        yield f"\nYour program's output ended with:\n\n{_code(last)}"
    yield "\nTo reproduce this result, run the following in the directory that contains worker.py:"
    yield f"\n    {reproduce(settings, run)}"


def reproduce(settings: Settings, run: GradedRun) -> str:
    """Return the command that repeats a run."""
    command = f"fab grade . --faults {run.fault}"
    if search := trace.failure(run):
        command += f" --replay {shlex.quote(plain(search['schedule']))}"
    else:
        command += f" --runs 1 --seed {run.number} --timeout {settings.seconds:g}"
    command += " --keep-client" if settings.keep_client else ""
    for name in ("data", "python", "requirements"):
        command += f" --{name} {shlex.quote(value)}" if (value := getattr(settings, name)) else ""
    return with_program_name(command)


def _wrap(text: str) -> str:
    return fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def _code(text: str) -> str:
    """Format text as an indented code block, so that it is not interpreted as Markdown."""
    return indent("\n".join(map(plain, text.expandtabs().splitlines())), "    ")


def describe_measurements(runs: Sequence[GradedRun]) -> Iterator[str]:
    """Yield sentences with the median timings and traffic of one test's correct runs.

    They help students answer the questions of lab 5.
    """
    found = [run.outcome.measurements for run in runs if run.verdict.correct]
    if compared := [one for one in found if "one_server_seconds" in one]:
        yield _describe_slowdown(compared)
    elif any("three_servers_seconds" in one for one in found):
        yield (
            "The slowdown could not be measured, because the submission did not finish when "
            "AvailableRedis was given a single address."
        )
    if repairs := [one for one in found if "repair_seconds" in one]:
        yield from _describe_repair(repairs)


def _describe_slowdown(runs: Sequence[Mapping[str, float]]) -> str:
    """Compare three servers with one. The ratio is that of the two times as they are printed."""
    pairs = [(run["three_servers_seconds"], run["one_server_seconds"]) for run in runs]
    three, one = (max(0.01, round(median(times), 2)) for times in zip(*pairs, strict=True))
    # Rounding the times can move their ratio just outside the range of the runs.
    ratios = [three / one, *(slow / fast for slow, fast in pairs)]
    spread = f" (between {min(ratios):.2f} and {max(ratios):.2f})" if len(runs) > 1 else ""
    return (
        f"Counting took {three:.2f} s with three servers and {one:.2f} s with one. The ratio was "
        f"{three / one:.2f}{spread}."
    )


def _describe_repair(runs: Sequence[Mapping[str, float]]) -> Iterator[str]:
    with_traffic = [run for run in runs if "traffic_between_hosts" in run]

    def middle(name: str) -> float:
        return median(run[name] for run in with_traffic or runs)

    def cost(name: str) -> str:
        traffic = f" and {format_size(middle(f'{name}_bytes'))} of traffic" if with_traffic else ""
        return f"{1000 * middle(f'{name}_seconds'):,.0f} ms{traffic}"

    yield f"Without repair, get_top_words() took {cost('read')} for {middle('files'):.0f} files."
    yield (
        f"With read repair, it took {cost('repair')} to restore {middle('missing_copies'):.0f} "
        f"missing copies of files, or {cost('idle_repair')} if nothing was missing."
    )
    if with_traffic:
        yield "Traffic is all packets between hosts, including those of any background repair."
    else:
        yield "The traffic is not shown, because an older grader measured only part of it."
