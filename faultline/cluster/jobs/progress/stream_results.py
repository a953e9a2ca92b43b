"""Show a stream's progress, and compute and format its final statistics and windows.

Each host's driver takes a measurement once per second (see wc/driver/recorder.py). Progress is
shown as a live display, or as periodic lines if output is redirected.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, TextIO, TypedDict

from faultline.cluster.jobs.progress.job_progress import (
    LINE_SECONDS,
    PIPED_WIDTH,
    Progress,
    indented,
)
from faultline.cluster.jobs.progress.job_results import dead_lines, final_state, uncounted_lines
from faultline.cluster.jobs.progress.job_state import events, format_wait, losses
from faultline.cluster.jobs.progress.run_recording import latencies
from faultline.cluster.runs import stream_recovery
from faultline.cluster.runs.host_measurements import RunData
from faultline.cluster.runs.per_second import PARTS, PERCENTILES, Row, merged, percentile, seconds
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import Answer, JobHosts
from faultline_common.reporting.formats import format_duration, format_list, format_size, printable
from faultline_common.reporting.output import folded, with_program_name
from faultline_common.wording import plural
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.connect.hosts import split_results
from wc.host import pacing
from wc.jobs.spec import JobSpec

#: The interval between checks for active faults, in seconds.
FAULTS_SECONDS = 3.0
#: Backpressure levels, as (minimum fraction of time that sending was blocked, label).
PRESSURE = ((0.5, "high"), (0.1, "low"), (0.0, "none"))
#: Maximum number of faults on the screen.
SHOWN_FAULTS = 3


class StreamView:
    """Tracks and formats a stream's latest measurements."""

    def __init__(self, spec: JobSpec) -> None:
        assert spec.stream  # noqa: S101 - narrows the type
        self._stream = spec.stream
        self._name, self._notice = spec.name, ""
        self._samples: dict[str, list[dict[str, Any]]] = {}
        self.faults: list[tuple[str, ActiveFault]] = []

    def update(self, progress: Progress) -> bool:
        """Store new samples, and return True if there were any."""
        has_new_samples, self._notice = False, ""
        if progress.state and progress.state.needs_repair:  # remind the user to run read-repair
            self._notice = with_program_name(format_wait(progress.state.waits_for[0]))
        for host, origin in progress.origins.items():
            sample, samples = origin.get("sample"), self._samples.setdefault(host, [])
            if sample and (not samples or samples[-1]["at"] < sample["at"]):
                samples.append(dict(sample))
                del samples[:-2]
                has_new_samples = True
        return has_new_samples

    def figures(self) -> dict[str, Any]:
        """Return the current measurements.

        - "in", "out" and "shed": rates in files per second.
        - "lag" and "oldest": the number of files in flight, and the oldest file's age in seconds.
        - "p50" to "max": latency percentiles in milliseconds, or None.
        - "pressure": the fraction of time that sending was blocked.
        - "workers": the number of workers.
        - "memory": the memory used by the largest Redis server, in bytes.
        - "waits": the reason a host is not sending, or an empty string.
        """
        pairs = [samples for samples in self._samples.values() if len(samples) == 2]
        latest = [samples[-1] for samples in self._samples.values() if samples]
        total = merged(sample.get("latency", {}).get("total", {}) for sample in latest)

        def rate(key: str) -> float:
            return float(sum((b[key] - a[key]) / (b["at"] - a["at"]) for a, b in pairs))

        memory = [(sample["redis"] or {}).get("memory", 0) for sample in latest]
        return {
            "in": rate("injected"),
            "out": rate("committed"),
            "shed": rate("shed"),
            "lag": sum(sample["in_flight"] for sample in latest),
            "oldest": max((sample.get("oldest", 0.0) for sample in latest), default=0.0),
            **{name: percentile(total, share) for name, share in PERCENTILES.items()},
            "pressure": min(1.0, rate("waited") / max(1, len(pairs))),
            "workers": sum(len(sample["workers"]) for sample in latest),
            "memory": max(memory, default=0),
            "waits": next((f"{s['host']}: {s['trouble']}" for s in latest if s.get("trouble")), ""),
        }

    def _progress(self) -> str:
        schedule = self._stream.schedule
        passed = time.time() - schedule.begins
        if passed < 0:
            return "starting"
        if not schedule.seconds:
            return f"{passed:.0f} s"
        if passed > schedule.seconds:
            return "all files sent"
        return f"{passed:.0f} s of {schedule.seconds:g} s"

    def line(self) -> str:
        """Format the stream's progress on one line, followed by anything that is holding it up."""
        now = self.figures()
        parts = [f"{now['in']:,.0f}/s in", f"{now['out']:,.0f}/s out"]
        if now["shed"]:
            parts.append(f"{now['shed']:,.0f}/s shed")
        parts.append(f"{now['lag']:,} in flight")
        parts += [f"{name} {in_ms(now[name])}" for name in ("p50", "p99", "max")]
        notes = filter(None, [now["waits"] and f"blocked on {now['waits']}", self._notice])
        text = folded(f"{self._progress()}: {', '.join(parts)}", PIPED_WIDTH)
        return "\n".join([text, *indented(notes)])

    def lines(self) -> list[str]:
        """Format the live display for an 80-column terminal."""
        now = self.figures()
        shed = f"   shed {now['shed']:,.0f}/s" if self._stream.policy == "shed" else ""
        name = next(name for minimum, name in PRESSURE if now["pressure"] >= minimum)
        latency = "  ".join(f"{name} {in_ms(now[name])}" for name in PERCENTILES)
        rows = [
            f"{self._name}: {self._progress()}",
            f"rate      in {now['in']:,.0f}/s   out {now['out']:,.0f}/s{shed}",
            f"lag       {plural(now['lag'], 'file')} in flight, oldest {now['oldest']:.2f} s",
            f"latency   {latency}",
            f"pressure  {name} (files held back {now['pressure']:.0%} of the time)",
            f"cluster   {plural(now['workers'], 'worker')}, Redis {format_size(now['memory'])}",
        ]
        if now["waits"]:
            rows.append(f"blocked   {now['waits']}")
        rows += filter(None, [self._notice])
        for host, fault in self.faults[:SHOWN_FAULTS]:
            target = "" if fault["target"] == fault["id"] else f" {fault['target']}"
            left = f"{fault['seconds_left']:.0f} s left"
            rows.append(f"fault     {host}{target}: {fault['text']}, {left}")
        if more := len(self.faults[SHOWN_FAULTS:]):
            rows.append(f"          and {more} more")
        return rows


def in_ms(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f} ms" if value >= 10 else f"{value:.1f} ms"


@contextmanager
def reporter(cluster: JobHosts, spec: JobSpec, out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows each progress update."""
    view, stop = StreamView(spec), threading.Event()
    if not out.isatty():
        printed = time.monotonic()

        def print_line(progress: Progress) -> None:
            nonlocal printed
            if view.update(progress) and time.monotonic() - printed >= LINE_SECONDS:
                printed = time.monotonic()
                print(view.line(), file=out, flush=True)

        yield print_line
        return
    from rich.console import Console  # noqa: PLC0415 - only needed on a terminal
    from rich.live import Live  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    def update_faults() -> None:
        for _ in pacing.ticks(FAULTS_SECONDS, stop):
            by_host, _ = split_results(cluster.each(lambda host: cluster.call(host, ListFaults())))
            view.faults = [(host, fault) for host, faults in by_host.items() for fault in faults]

    threading.Thread(target=update_faults, name="faults", daemon=True).start()
    try:
        with Live(console=Console(file=out), refresh_per_second=4) as live:

            def show(progress: Progress) -> None:
                view.update(progress)
                text = "\n".join(view.lines())
                live.update(Text(text, no_wrap=True, overflow="ellipsis"))

            yield show
    finally:
        stop.set()


class StreamFigures(TypedDict, total=False):
    """A stream's final statistics."""

    #: False if any files failed or were dropped.
    complete: bool
    #: The number of files that were counted.
    files: int
    #: The number of files that were dropped by the `shed` policy.
    shed: int
    #: The number of files that were not yet due when the stream ended.
    unsent: int
    #: The unavailable hosts, whose files are left out of these statistics.
    unmeasured: list[str]
    #: The number of seconds from the first counted file to the last.
    seconds: float
    #: The number of files counted per second of sending. With `rate="max"`, the highest rate that
    #: the cluster sustained, or 0 if it sustained none.
    rate: float
    #: The longest total time for which any host was blocked from sending, in seconds.
    waited: float
    #: The time from when a file was due until it was counted, in milliseconds: `p50_ms`, `p90_ms`,
    #: `p99_ms`, `p99.9_ms` and `max_ms`. Its stages are in `injection_p99_ms`, `queueing_p99_ms`
    #: and `processing_p99_ms`. A value is None if nothing was measured.
    latency: dict[str, float | None]
    #: The numbers of `takeovers` (splits taken over from another worker), `speculations` (extra
    #: copies of slow splits), `duplicates` (results that were discarded) and `failures` (failed
    #: attempts).
    stats: dict[str, int]
    #: How many splits were `recounted`, and how many were `copied`, after Redis lost data.
    losses: dict[str, int]
    #: How the stream recovered from each fault. Each entry has the fault's `text`, `at` and `until`
    #: in seconds since the stream started, the latencies `before_ms` and `peak_ms`, and the
    #: `seconds` from healing to recovery, or None if no recovery was observed.
    recoveries: list[dict[str, Any]]
    #: The error for each host whose measurements could not be read.
    missing: dict[str, str]


def figures(spec: JobSpec, progress: Progress, recorded: RunData) -> StreamFigures:
    rows = recorded.rows
    last = [host_rows[-1] for host_rows in rows.values() if len(host_rows) > 1]
    active = [row["at"] for host_rows in rows.values() for row in _active(host_rows, "committed")]
    latency = latencies(rows)
    overall = {f"{name}_ms": percentile(latency["total"], p) for name, p in PERCENTILES.items()}
    by_stage = {f"{part}_p99_ms": percentile(latency[part], 99.0) for part in PARTS}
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
        "latency": overall | by_stage,
        "stats": {
            key: progress.stats[key]
            for key in ("takeovers", "speculations", "duplicates", "failures")
        },
        "losses": losses(progress.outcomes.values()),
        "recoveries": stream_recovery.recoveries(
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
    rows += replica_drift.repair_texts(replica_drift.repairs(progress.outcomes))
    return (
        rows
        + dead_lines(progress)
        + [stream_recovery.line(fault) for fault in result["recoveries"]]
    )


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
