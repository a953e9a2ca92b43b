"""Find the highest rate that a cluster can sustain, for `fab stream --rate max`.

Each trial is a short open-loop stream at a constant rate. A trial passes if sending was never
blocked and at most LAG_SECONDS worth of files are still in flight at the end. The rate doubles
until a trial fails, and a binary search then narrows down the highest passing rate.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TypedDict

from msgspec import structs

from cgroups.common.wording import plural
from faultline.jobs import list_and_delete
from faultline.jobs.job_lookup import JobError
from faultline.jobs.job_request import JobRequest
from faultline.jobs.progress import stream_results
from faultline.jobs.progress.job_progress import follow
from faultline.jobs.progress.stream_view import in_ms
from faultline.jobs.stream_request import TRIAL_SECONDS
from faultline.jobs.submit_job import submit_stream
from faultline.runs import recorded
from faultline.runs.seconds import Row
from faultline.wc_client.job_hosts import JobHosts
from provision.reporting.formats import format_list
from provision.reporting.result import Listener

#: The initial rate in files per second, and the ratio between the upper and lower bounds at which
#: the search stops.
FIRST_RATE, PRECISION = 500.0, 1.1
#: The backlog allowed at the end of a trial, in seconds' worth of input.
LAG_SECONDS = 0.25


class Trial(TypedDict):
    rate: float
    kept_up: bool
    why: str
    p99_ms: float | None


def find(
    cluster: JobHosts, request: JobRequest, listener: Listener
) -> tuple[float, float, list[Trial]]:
    """Run trials and return (highest passing rate, lowest failing rate, all trials)."""
    trials: list[Trial] = []

    def keeps_up(rate: float) -> bool:
        trials.append(trial := _try(cluster, request, rate))
        latency = in_ms(trial["p99_ms"])
        how = f"kept up, p99 {latency}" if trial["kept_up"] else f"fell behind ({trial['why']})"
        listener.say(f"{rate:,.0f} files/s: {how}")
        return trial["kept_up"]

    return *search(keeps_up), trials


def search(keeps_up: Callable[[float], bool]) -> tuple[float, float]:
    """Return the highest passing rate (0 if none passed) and the lowest failing rate."""
    kept_up, too_much, rate = 0.0, 0.0, FIRST_RATE
    while not too_much or too_much > max(1.0, kept_up) * PRECISION:
        if keeps_up(rate):
            kept_up = rate
        else:
            too_much = rate
        rate = (kept_up + too_much) / 2 if too_much else 2 * rate
    return kept_up, too_much


def _try(cluster: JobHosts, request: JobRequest, rate: float) -> Trial:
    assert request.stream  # noqa: S101 - narrows the type
    stream = structs.replace(request.stream, policy="block")
    stream = stream.rescheduled(rate=rate, seconds=TRIAL_SECONDS, loop=True)
    spec = submit_stream(cluster, replace(request, name="", stream=stream)).spec
    progress = follow(cluster, spec, lambda _: None)
    run_data = recorded.ask(cluster, spec.name, spec.created)
    list_and_delete.delete(cluster, list_and_delete.list_jobs(cluster), [spec.name])
    errors = [why["error"] for end in progress.outcomes.values() for why in end["dead"].values()]
    if errors:
        splits = plural(len(errors), "split")
        raise JobError(f"Cannot measure --rate max because {splits} failed. {errors[0]}")
    figures = stream_results.figures(spec, progress, run_data)
    end = (spec.stream or stream).schedule.begins + TRIAL_SECONDS
    lag = sum(_in_flight(rows, end) for rows in run_data.rows.values())
    reason = ""
    if figures["unmeasured"]:
        reason = f"{format_list(figures['unmeasured'])} did not respond"
    elif figures["waited"]:
        reason = f"sending was blocked for {figures['waited']:.1f} s"
    elif lag > LAG_SECONDS * rate:
        reason = f"{plural(lag, 'file was', 'files were')} still in flight at the end"
    return {
        "rate": rate,
        "kept_up": not reason,
        "why": reason,
        "p99_ms": figures["latency"]["p99_ms"],
    }


def _in_flight(rows: list[Row], at: float) -> int:
    """Return how many files were in flight when first measured after the time ``at``."""
    return next((int(row["in_flight"]) for row in rows[1:] if row["at"] >= at), 0)
