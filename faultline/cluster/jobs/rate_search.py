"""Search for the highest rate that a cluster can sustain, for `fab stream --rate max`.

Each trial is a short open-loop stream at a constant rate. A trial passes if sending was never
blocked and at most LAG_SECONDS worth of files are still in flight at the end. The rate doubles
until a trial fails, and a binary search then narrows down the highest passing rate.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple, TypedDict

from msgspec import structs

from faultline.cluster.jobs import list_and_delete
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.stream_options import TRIAL_SECONDS
from faultline.cluster.jobs.progress import stream_results
from faultline.cluster.jobs.progress.job_progress import follow
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.submission.submit_job import submit_stream
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.per_second import Row
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from wc.jobs.spec import JobSpec

#: The rate of the first trial, in files per second.
FIRST_RATE = 500.0
#: The search gives up at about this rate if no trial passes, in files per second.
LOWEST_RATE = 1.0
#: The ratio between the upper and lower bounds at which the search stops.
PRECISION = 1.1
#: The backlog allowed at the end of a trial, in seconds' worth of input.
LAG_SECONDS = 0.25


class Trial(TypedDict):
    """A short stream at a constant rate, in the search for the highest sustainable rate."""

    #: The rate that was tried, in files per second.
    rate: float
    #: True if the cluster sustained the rate.
    kept_up: bool
    #: How the cluster fell behind, or an empty string if it kept up.
    why: str
    #: The 99th percentile of the latency in milliseconds, or None if nothing was measured.
    p99_ms: float | None


class RateBounds(NamedTuple):
    """The rates between which a cluster's limit lies, in files per second."""

    #: This is 0 if no trial passed.
    highest_passed: float
    lowest_failed: float


def search(keeps_up: Callable[[float], bool]) -> RateBounds:
    """Return the bounds on the highest rate for which ``keeps_up`` returns True."""
    # Double the rate until a trial fails.
    highest_passed = 0.0
    rate = FIRST_RATE
    while keeps_up(rate):
        highest_passed = rate
        rate *= 2
    lowest_failed = rate

    # Bisect until the bounds are within a factor of PRECISION. If no trial passes, the search
    # stops near LOWEST_RATE.
    while lowest_failed > max(LOWEST_RATE, highest_passed) * PRECISION:
        rate = (highest_passed + lowest_failed) / 2
        if keeps_up(rate):
            highest_passed = rate
        else:
            lowest_failed = rate
    return RateBounds(highest_passed, lowest_failed)


def run_trial(cluster: JobHosts, request: JobRequest, rate: float) -> Trial:
    """Run a temporary stream at a constant rate, and return whether the cluster kept up.

    Raises JobError if any splits fail.
    """
    spec = _start_stream(cluster, request, rate)
    progress = follow(cluster, spec, lambda _: None)
    measurements = host_measurements.fetch_run_data(cluster, spec.name, spec.created)
    list_and_delete.delete(cluster, list_and_delete.list_jobs(cluster), [spec.name])
    _require_no_failed_splits(progress)

    assert spec.stream  # noqa: S101 - narrows the type
    end_time = spec.stream.schedule.begins + TRIAL_SECONDS
    backlog = sum(_files_in_flight(rows, end_time) for rows in measurements.rows.values())

    figures = stream_results.figures(spec, progress, measurements)
    reason = _why_behind(figures, backlog, rate)
    return Trial(rate=rate, kept_up=not reason, why=reason, p99_ms=figures["latency"]["p99_ms"])


def describe(trial: Trial) -> str:
    """Describe the outcome of a trial in one line."""
    if trial["kept_up"]:
        outcome = f"kept up, p99 {stream_results.in_ms(trial['p99_ms'])}"
    else:
        outcome = f"fell behind ({trial['why']})"
    return f"{trial['rate']:,.0f} files/s: {outcome}"


def _start_stream(cluster: JobHosts, request: JobRequest, rate: float) -> JobSpec:
    """Start a trial's stream, under a generated name."""
    assert request.stream  # noqa: S101 - narrows the type
    stream = structs.replace(request.stream, policy="block")
    stream = stream.rescheduled(rate=rate, seconds=TRIAL_SECONDS, loop=True)
    return submit_stream(cluster, replace(request, name="", stream=stream)).spec


def _require_no_failed_splits(progress: JobState) -> None:
    errors = [failure["error"] for failure in progress.dead.values()]
    if errors:
        splits = plural(len(errors), "split")
        raise JobError(f"Cannot measure --rate max because {splits} failed. {errors[0]}")


def _files_in_flight(rows: list[Row], timestamp: float) -> int:
    """Return how many files a host had in flight at its first measurement after ``timestamp``."""
    for row in rows[1:]:  # The first row only has the counters' initial values.
        if row["at"] >= timestamp:
            return int(row["in_flight"])
    return 0


def _why_behind(figures: stream_results.StreamFigures, backlog: int, rate: float) -> str:
    """Return the reason that a trial failed, or an empty string if it passed."""
    if figures["unmeasured"]:
        return f"{format_list(figures['unmeasured'])} did not respond"
    if figures["waited"]:
        return f"sending was blocked for {figures['waited']:.1f} s"
    if backlog > LAG_SECONDS * rate:
        return f"{plural(backlog, 'file was', 'files were')} still in flight at the end"
    return ""
