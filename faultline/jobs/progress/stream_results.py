"""Compute and format a stream's final statistics, and format its windows."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, TypedDict

from cgroups.common.wording import plural
from faultline.jobs.progress.job_progress import Progress
from faultline.jobs.progress.job_results import (
    dead_lines,
    events,
    final_state,
    losses,
    uncounted_lines,
)
from faultline.jobs.progress.run_recording import latencies
from faultline.jobs.progress.stream_view import in_ms
from faultline.runs import recovery
from faultline.runs.recorded import RunData
from faultline.runs.seconds import PARTS, PERCENTILES, Row, percentile, seconds
from faultline.wc_client import drift
from faultline.wc_client.job_hosts import Answer
from provision.reporting.formats import format_duration, format_list, printable
from wc.jobs.spec import JobSpec


class StreamFigures(TypedDict, total=False):
    """A stream's final statistics.

    - ``complete``: False if any files failed or were dropped.
    - ``files``, ``shed`` and ``unsent``: how many files were committed, dropped, or not yet due
      when the stream ended.
    - ``seconds``: the time from the first commit to the last.
    - ``rate``: files per second during the sending period.
    - ``waited``: the most time that any host spent blocked from sending, in seconds.
    - ``latency``: end-to-end percentiles and the p99 for each stage, in milliseconds.
    - ``recoveries``: how the stream recovered from each fault (see runs/recovery.py).
    - ``unmeasured``: the hosts excluded from these statistics.
    - ``missing``: the error for each host that did not respond.
    """

    complete: bool
    files: int
    shed: int
    unsent: int
    unmeasured: list[str]
    seconds: float
    rate: float
    waited: float
    latency: dict[str, float | None]
    stats: dict[str, int]
    losses: dict[str, int]
    recoveries: list[dict[str, Any]]
    missing: dict[str, str]


def figures(spec: JobSpec, progress: Progress, recorded: RunData) -> StreamFigures:
    rows = recorded.rows
    last = [host_rows[-1] for host_rows in rows.values() if len(host_rows) > 1]
    active = [row["at"] for host_rows in rows.values() for row in _active(host_rows, "committed")]
    latency = latencies(rows)
    files = sum(row["committed"] for row in last)
    took = max(active) - min(active) if active else 0.0
    due, shed = seconds_due(spec, rows), sum(row["shed"] for row in last)
    return {
        "complete": not shed and progress.complete,
        "files": files,
        "shed": shed,
        "unsent": progress.uncounted("unsent"),
        "unmeasured": sorted(recorded.missing.keys() | set(progress.away)),
        "seconds": took,
        "rate": files / due if due else 0.0,
        "waited": max((row["waited"] for row in last), default=0.0),
        "latency": {
            **{
                f"{name}_ms": percentile(latency["total"], share)
                for name, share in PERCENTILES.items()
            },
            **{f"{part}_p99_ms": percentile(latency[part], 99.0) for part in PARTS},
        },
        "stats": {
            key: progress.stats[key]
            for key in ("takeovers", "speculations", "duplicates", "failures")
        },
        "losses": losses(progress.outcomes.values()),
        "recoveries": recovery.recoveries(
            seconds(rows), recorded.events(recorded.end), recorded.start
        ),
        "missing": dict(recorded.missing),
    }


def seconds_due(spec: JobSpec, rows: Mapping[str, Sequence[Row]]) -> float:
    """Return how many seconds a stream spent sending files.

    Hosts only take a measurement once per second, which can overestimate the duration. The result
    is therefore capped at the stream's scheduled duration.
    """
    assert spec.stream  # noqa: S101 - narrows the type
    stream, schedule = spec.stream, spec.stream.schedule
    ends = [row["at"] for host_rows in rows.values() for row in _active(host_rows, "due")]
    lengths = [max(ends, default=schedule.begins) - schedule.begins]
    if schedule.seconds:
        lengths.append(schedule.seconds)
    if not (stream.watch or schedule.ramp_seconds or schedule.poisson):
        due = [host_rows[-1].get("due", 0) for host_rows in rows.values()]
        senders = sum(number > 0 for number in due)  # they all send at the same rate
        lengths.append(sum(due) * len(spec.origins) / (max(1, senders) * schedule.rate))
    return max(0.0, min(lengths))


def _active(rows: Sequence[Row], counter: str) -> Iterable[Row]:
    """Yield the rows immediately before and after each increase in a counter."""
    for before, row in pairwise(rows):
        if row[counter] > before.get(counter, 0):
            yield before
            yield row


def lines(name: str, result: StreamFigures, progress: Progress) -> list[str]:
    """Format the summary of a finished stream."""
    latency = result["latency"]
    state = final_state(result["complete"], result["unsent"])
    files, took = plural(result["files"], "file"), format_duration(result["seconds"])
    rate = f"{result['rate']:,.{0 if result['rate'] >= 10 else 1}f}/s"
    rows = [
        f"stream {name}: {state}, {files} at {rate}, counted in {took}",
        "latency " + ", ".join(f"{p} {in_ms(latency[f'{p}_ms'])}" for p in PERCENTILES),
        "p99 by stage: " + ", ".join(f"{p} {in_ms(latency[f'{p}_p99_ms'])}" for p in PARTS),
    ]
    rows += [f"No measurements from {host}: {why}" for host, why in result["missing"].items()]
    if result["waited"] >= 0.1:
        rows.append(
            f"Sending was blocked for {format_duration(result['waited'])} because too many files "
            "were in flight or Redis was unavailable."
        )
    rows += uncounted_lines(result["shed"], result["unsent"])
    if result["unmeasured"]:
        hosts = format_list(result["unmeasured"])
        rows.append(f"These figures exclude the files sent by {hosts}, which did not respond.")
    if incidents := events(result["stats"], result["losses"]):
        rows.append(incidents)
    rows += drift.repair_texts(drift.repairs(progress.outcomes))
    return rows + dead_lines(progress) + [recovery.line(fault) for fault in result["recoveries"]]


def window_table(windows: Iterable[Answer]) -> object:
    """Return a table of a stream's windows."""
    from rich.table import Table  # noqa: PLC0415 - slow to import
    from rich.text import Text  # noqa: PLC0415

    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("seconds", "files", "late", "missing"):
        table.add_column(column, justify="right", no_wrap=True)
    table.add_column("most frequent words")
    for window in windows:
        words = ", ".join(f"{printable(word)} {count:,}" for word, count in window["words"])
        span = f"{window['from']:g} to {window['to']:g}"
        # Windows are stored as JSON and reported as they are, so old ones have no "missing" key.
        numbers = (window["inputs"], window["late"], window.get("missing", 0))
        table.add_row(span, *(f"{number:,}" for number in numbers), Text(words))
    return table
