"""Show a stream's progress, and compute and format its final statistics and windows.

Each host's driver takes a measurement once per second (see wc/driver/recorder.py). Progress is
shown as a live display, or as periodic lines if output is redirected.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Literal, TextIO, TypedDict

from faultline.cluster.jobs.progress.job_progress import (
    LINE_SECONDS,
    PIPED_WIDTH,
    indented,
)
from faultline.cluster.jobs.progress.job_results import (
    dead_lines,
    describe_ending,
    incident_lines,
    uncounted_lines,
)
from faultline.cluster.jobs.progress.job_state import JobState, format_wait
from faultline.cluster.jobs.progress.run_recording import latencies
from faultline.cluster.runs import stream_recovery
from faultline.cluster.runs.host_measurements import RunData
from faultline.cluster.runs.per_second import (
    PARTS,
    PERCENTILES,
    Row,
    merge_histograms,
    per_second_table,
    percentile,
)
from faultline.cluster.wc_client.job_hosts import Answer, JobHosts
from faultline_common.reporting.formats import format_duration, format_list, format_size, printable
from faultline_common.reporting.output import folded, print_text, with_program_name
from faultline_common.waiting import Deadline
from faultline_common.wording import plural
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.connect.hosts import split_results
from wc.host import pacing
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import Sample
from wc.protocol.replies import Window

#: The interval between checks for active faults, in seconds.
FAULTS_SECONDS = 3.0
#: The fractions of time for which sending must be blocked to count as high or as low backpressure.
HIGH_PRESSURE = 0.5
LOW_PRESSURE = 0.1
#: Maximum number of faults on the screen.
SHOWN_FAULTS = 3
#: The summary says that sending was blocked if that lasted for at least this many seconds.
NOTABLE_WAIT_SECONDS = 0.1
#: The statistics of a job that are reported for a stream.
STREAM_STATS = ("takeovers", "speculations", "duplicates", "failures")


# The live display.


@dataclass(frozen=True)
class LiveFigures:
    """A stream's current measurements, over all hosts. The rates are in files per second."""

    sending_rate: float
    counting_rate: float
    shedding_rate: float
    in_flight: int
    """The number of files that have been sent but not counted."""
    oldest_seconds: float
    """The age of the oldest file in flight."""
    latency_ms: dict[str, float | None]
    """Each of the PERCENTILES, or None if no file was counted."""
    pressure: float
    """The fraction of time that sending was blocked."""
    workers: int
    redis_memory: int
    """The memory used by the largest Redis server, in bytes."""
    blocked_on: str
    """The reason why a host is not sending, or an empty string."""


class StreamView:
    """Tracks and formats a stream's latest measurements."""

    def __init__(self, spec: JobSpec) -> None:
        assert spec.stream  # noqa: S101 - narrows the type
        self._stream = spec.stream
        self._name = spec.name
        self._repair_reminder = ""
        #: Each host's last two samples, which are enough to compute rates.
        self._samples: dict[str, list[Sample]] = {}
        #: The active faults, each with its host.
        self.faults: list[tuple[str, ActiveFault]] = []

    def update(self, job: JobState) -> bool:
        """Store new samples, and return True if there were any."""
        self._repair_reminder = _repair_reminder(job)

        has_new_samples = False
        for host, share in job.origins.items():
            samples = self._samples.setdefault(host, [])
            sample = share.sample
            if not sample:
                continue

            is_new = not samples or sample["at"] > samples[-1]["at"]
            if is_new:
                self._samples[host] = [*samples, sample][-2:]  # A rate needs only the last two.
                has_new_samples = True
        return has_new_samples

    def figures(self) -> LiveFigures:
        """Return the current measurements."""
        latest = [samples[-1] for samples in self._samples.values() if samples]
        blocked_fractions = self._rates("waited")
        average_blocked = sum(blocked_fractions) / max(1, len(blocked_fractions))

        return LiveFigures(
            sending_rate=sum(self._rates("injected")),
            counting_rate=sum(self._rates("committed")),
            shedding_rate=sum(self._rates("shed")),
            in_flight=sum(sample["in_flight"] for sample in latest),
            oldest_seconds=max((sample.get("oldest", 0.0) for sample in latest), default=0.0),
            latency_ms=_latency_percentiles(latest),
            pressure=min(1.0, average_blocked),
            workers=sum(len(sample["workers"]) for sample in latest),
            redis_memory=max(map(_redis_memory, latest), default=0),
            blocked_on=_first_trouble(latest),
        )

    def _rates(self, counter: Literal["injected", "committed", "shed", "waited"]) -> list[float]:
        """Return a counter's increase per second on each host that has sent two samples."""
        rates = []
        for samples in self._samples.values():
            for previous, latest in pairwise(samples):
                increase = latest[counter] - previous[counter]
                rates.append(increase / (latest["at"] - previous["at"]))
        return rates

    def _elapsed_time(self) -> str:
        """Say how far the stream is through its schedule."""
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
        current = self.figures()
        parts = [f"{current.sending_rate:,.0f}/s in", f"{current.counting_rate:,.0f}/s out"]
        if current.shedding_rate:
            parts.append(f"{current.shedding_rate:,.0f}/s shed")
        parts.append(f"{current.in_flight:,} in flight")
        parts += [f"{name} {in_ms(current.latency_ms[name])}" for name in ("p50", "p99", "max")]
        line = folded(f"{self._elapsed_time()}: {', '.join(parts)}", PIPED_WIDTH)

        notes = []
        if current.blocked_on:
            notes.append(f"blocked on {current.blocked_on}")
        if self._repair_reminder:
            notes.append(self._repair_reminder)
        return "\n".join([line, *indented(notes)])

    def lines(self) -> list[str]:
        """Format the live display for an 80-column terminal."""
        current = self.figures()
        rates = f"in {current.sending_rate:,.0f}/s   out {current.counting_rate:,.0f}/s"
        if self._stream.policy == "shed":
            rates += f"   shed {current.shedding_rate:,.0f}/s"

        in_flight = plural(current.in_flight, "file")
        latency = "  ".join(f"{name} {in_ms(value)}" for name, value in current.latency_ms.items())
        pressure = _pressure_label(current.pressure)
        workers = plural(current.workers, "worker")
        lines = [
            f"{self._name}: {self._elapsed_time()}",
            f"rate      {rates}",
            f"lag       {in_flight} in flight, oldest {current.oldest_seconds:.2f} s",
            f"latency   {latency}",
            f"pressure  {pressure} (files held back {current.pressure:.0%} of the time)",
            f"cluster   {workers}, Redis {format_size(current.redis_memory)}",
        ]

        if current.blocked_on:
            lines.append(f"blocked   {current.blocked_on}")
        if self._repair_reminder:
            lines.append(self._repair_reminder)
        return lines + self._fault_lines()

    def _fault_lines(self) -> list[str]:
        """List the first few active faults."""
        lines = []
        for host, fault in self.faults[:SHOWN_FAULTS]:
            is_aimed_at_process = fault.target != fault.id
            subject = f"{host} {fault.target}" if is_aimed_at_process else host
            remaining = f"{fault.seconds_left:.0f} s left"
            lines.append(f"fault     {subject}: {fault.text}, {remaining}")

        if hidden := self.faults[SHOWN_FAULTS:]:
            lines.append(f"          and {len(hidden)} more")
        return lines


def _repair_reminder(job: JobState) -> str:
    """Return a reminder to run read-repair if the stream cannot finish without it, or else ""."""
    return with_program_name(format_wait(job.waits_for[0])) if job.needs_repair else ""


def _latency_percentiles(samples: Iterable[Sample]) -> dict[str, float | None]:
    histograms = [sample.get("latency", {}).get("total", {}) for sample in samples]
    combined = merge_histograms(histograms)
    return {name: percentile(combined, percent) for name, percent in PERCENTILES.items()}


def _redis_memory(sample: Sample) -> int:
    return sample["redis"]["memory"] if sample["redis"] else 0


def _first_trouble(samples: Iterable[Sample]) -> str:
    for sample in samples:
        if trouble := sample.get("trouble"):
            return f"{sample['host']}: {trouble}"
    return ""


def _pressure_label(blocked_fraction: float) -> str:
    if blocked_fraction >= HIGH_PRESSURE:
        return "high"
    return "low" if blocked_fraction >= LOW_PRESSURE else "none"


def in_ms(value: float | None) -> str:
    """Format a latency in milliseconds, or a dash if it was not measured."""
    return "-" if value is None else f"{_format_measurement(value)} ms"


def _format_measurement(value: float) -> str:
    """Format a number, with a decimal place only if it has a single digit."""
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}"


@contextmanager
def reporter(cluster: JobHosts, spec: JobSpec, out: TextIO) -> Iterator[Callable[[JobState], None]]:
    """Yield a function that shows each progress update."""
    view = StreamView(spec)
    if out.isatty():
        with _live_display(cluster, view, out) as show:
            yield show
    else:
        yield _line_printer(view, out)


def _line_printer(view: StreamView, out: TextIO) -> Callable[[JobState], None]:
    """Return a function that prints a line about every LINE_SECONDS, when it gets new samples."""
    next_line = Deadline(LINE_SECONDS)

    def print_line(job: JobState) -> None:
        nonlocal next_line
        has_new_samples = view.update(job)
        if has_new_samples and next_line.has_passed:
            next_line = Deadline(LINE_SECONDS)
            print_text(view.line(), out)

    return print_line


@contextmanager
def _live_display(
    cluster: JobHosts, view: StreamView, out: TextIO
) -> Iterator[Callable[[JobState], None]]:
    """Yield a function that redraws a stream's measurements and active faults on a terminal."""
    from rich.live import Live  # noqa: PLC0415 - only needed on a terminal
    from rich.text import Text  # noqa: PLC0415

    from faultline_common.reporting.console import EscapingConsole  # noqa: PLC0415

    stop = threading.Event()
    poller = threading.Thread(
        target=_poll_faults, args=(cluster, view, stop), name="faults", daemon=True
    )
    poller.start()
    try:
        with Live(console=EscapingConsole(out), refresh_per_second=4) as live:

            def show(job: JobState) -> None:
                view.update(job)
                text = "\n".join(view.lines())
                live.update(Text(text, no_wrap=True, overflow="ellipsis"))

            yield show
    finally:
        stop.set()


def _poll_faults(cluster: JobHosts, view: StreamView, stop: threading.Event) -> None:
    """Keep the view's list of active faults up to date until ``stop`` is set."""
    for _tick in pacing.ticks(FAULTS_SECONDS, stop):
        results = cluster.each(lambda host: cluster.call(host, ListFaults()))
        by_host, _ = split_results(results)
        view.faults = [(host, fault) for host, faults in by_host.items() for fault in faults]


# The final statistics.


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


def figures(spec: JobSpec, job: JobState, recorded: RunData) -> StreamFigures:
    """Compute a finished stream's statistics from the hosts' outcomes and measurements."""
    rows = recorded.rows
    # Each host's first row only has the counters' initial values.
    final_rows = [host_rows[-1] for host_rows in rows.values() if len(host_rows) > 1]
    files = sum(row["committed"] for row in final_rows)
    shed = max(job.shed, sum(row["shed"] for row in final_rows))  # either may lack a host

    counting_times = _times_around_increases(rows, "committed")
    counting_seconds = max(counting_times) - min(counting_times) if counting_times else 0.0
    sending_seconds = seconds_due(spec, rows)
    events = recorded.events(recorded.end)

    return {
        "complete": not shed and job.complete,
        "files": files,
        "shed": shed,
        "unsent": job.unsent,
        "unmeasured": sorted({*recorded.missing, *job.away}),
        "seconds": counting_seconds,
        "rate": files / sending_seconds if sending_seconds else 0.0,
        "waited": max((row["waited"] for row in final_rows), default=0.0),
        "latency": _latency_figures(rows),
        "stats": {key: job.stats.get(key, 0) for key in STREAM_STATS},
        "losses": job.losses,
        "recoveries": stream_recovery.recoveries(per_second_table(rows), events, recorded.start),
        "missing": dict(recorded.missing),
    }


def _latency_figures(rows: Mapping[str, Sequence[Row]]) -> dict[str, float | None]:
    """Return the percentiles of the total latency, and the p99 of each stage."""
    histograms = latencies(rows)
    overall = {
        f"{name}_ms": percentile(histograms["total"], percent)
        for name, percent in PERCENTILES.items()
    }
    by_stage = {f"{stage}_p99_ms": percentile(histograms[stage], 99.0) for stage in PARTS}
    return overall | by_stage


def seconds_due(spec: JobSpec, rows: Mapping[str, Sequence[Row]]) -> float:
    """Return how many seconds a stream spent sending files.

    Hosts only take a measurement once per second, which can overestimate the duration. The result
    is therefore the lowest of the measured duration and those that follow from the schedule.
    """
    assert spec.stream  # noqa: S101 - narrows the type
    schedule = spec.stream.schedule
    last_due = max(_times_around_increases(rows, "due"), default=schedule.begins)

    estimates = [last_due - schedule.begins]
    if schedule.seconds:
        estimates.append(schedule.seconds)

    rate_varies = spec.stream.watch or schedule.ramp_seconds or schedule.poisson
    if not rate_varies:
        estimates.append(_seconds_at_constant_rate(rows, schedule.rate, len(spec.origins)))
    return max(0.0, min(estimates))


def _seconds_at_constant_rate(
    rows: Mapping[str, Sequence[Row]], rate: float, origin_count: int
) -> float:
    """Return how long it takes to send the files that were due, at ``rate`` files per second.

    Each origin has an equal share of the rate, but one without files does not use its share.
    """
    file_counts = [host_rows[-1].get("due", 0) for host_rows in rows.values()]
    total_files: int = sum(file_counts)
    sender_count = max(1, len([count for count in file_counts if count > 0]))
    return total_files * origin_count / (sender_count * rate)


def _times_around_increases(rows: Mapping[str, Sequence[Row]], counter: str) -> list[float]:
    """Return the times of the measurements just before and after each increase in a counter."""
    times = []
    for host_rows in rows.values():
        for before, after in pairwise(host_rows):
            if after[counter] > before.get(counter, 0):
                times += [before["at"], after["at"]]
    return times


def lines(name: str, result: StreamFigures, job: JobState) -> list[str]:
    """Format the summary of a finished stream."""
    summary = [_headline(name, result), *_latency_lines(result["latency"])]
    for host, error in result["missing"].items():
        summary.append(f"No measurements from {host}: {error}")

    if result["waited"] >= NOTABLE_WAIT_SECONDS:
        summary.append(
            f"Sending was blocked for {format_duration(result['waited'])} because too many files "
            "were in flight or Redis was unavailable."
        )

    summary += uncounted_lines(result["shed"], result["unsent"])
    if result["unmeasured"]:
        hosts = format_list(result["unmeasured"])
        summary.append(f"These figures exclude the files sent by {hosts}, which did not respond.")

    summary += incident_lines(job)
    summary += dead_lines(job)
    summary += [stream_recovery.format_recovery(recovery) for recovery in result["recoveries"]]
    return summary


def _headline(name: str, result: StreamFigures) -> str:
    state = describe_ending(result["complete"], result["unsent"])
    files = plural(result["files"], "file")
    rate = _format_measurement(result["rate"])
    duration = format_duration(result["seconds"])
    return f"stream {name}: {state}, {files} at {rate}/s, counted in {duration}"


def _latency_lines(latency: Mapping[str, float | None]) -> list[str]:
    overall = ", ".join(f"{name} {in_ms(latency[f'{name}_ms'])}" for name in PERCENTILES)
    by_stage = ", ".join(f"{stage} {in_ms(latency[f'{stage}_p99_ms'])}" for stage in PARTS)
    return [f"latency {overall}", f"p99 by stage: {by_stage}"]


def window_table(windows: Iterable[Window | Answer]) -> object:
    """Return a table of a stream's windows."""
    from rich.table import Table  # noqa: PLC0415 - slow to import
    from rich.text import Text  # noqa: PLC0415

    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("seconds", "files", "late", "missing"):
        table.add_column(column, justify="right", no_wrap=True)
    table.add_column("most frequent words")

    for window in windows:
        words = ", ".join(f"{printable(word)} {count:,}" for word, count in window["words"])
        table.add_row(
            f"{window['from']:g} to {window['to']:g}",
            f"{window['inputs']:,}",
            f"{window['late']:,}",
            f"{window['missing']:,}",
            Text(words),
        )
    return table
