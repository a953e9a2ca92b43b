"""Summarize the results of a job or a revision."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TypedDict

from faultline.cluster.jobs.progress.job_progress import Progress
from faultline.cluster.jobs.progress.job_state import events, losses
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import Answer
from faultline_common.reporting.formats import format_duration, format_list, format_size
from faultline_common.wording import plural
from wc.jobs.spec import JobSpec

#: The summary mentions publishing if it took longer than this.
PUBLISHING_SECONDS = 1.0
#: The maximum number of failed splits to list in a summary.
SHOWN_DEAD = 5


class Figures(TypedDict, total=False):
    """A job's statistics, summed over all hosts."""

    #: The number of seconds until the last replica had published the results. With `engine`, the
    #: duration of the whole job.
    seconds: float
    #: The number of seconds until every replica had all counts and one host had added them up.
    counted: float
    #: True if files were updated or retracted. `seconds` and `counted` then describe the latest
    #: revision.
    revised: bool
    #: The number of the latest revision. Only present if `revised` is True.
    revision: int
    #: The hosts that published the results again afterward, each with the Unix time. This does not
    #: extend `seconds`.
    later: dict[str, float]
    #: The size of the sorted set in Redis: it has `words` of the job's `distinct` words, and at
    #: most `limit` (0 means no limit). None if no host reported it.
    published: dict[str, int] | None
    #: The number of splits in the job.
    splits: int
    #: The size of the input in bytes.
    bytes: int
    #: The numbers of `takeovers` (splits taken over from another worker), `speculations` (extra
    #: copies of slow splits), `duplicates` (results that were discarded) and `failures` (failed
    #: attempts), and the milliseconds of wasted work in `wasted_ms`.
    stats: dict[str, int]
    #: How many splits were `recounted`, and how many were `copied`, after Redis lost data.
    losses: dict[str, int]
    #: The hosts that were unavailable when the job finished. `seconds` and `counted` exclude them.
    away: list[str]
    #: True if `splits` and `bytes` include the files of the hosts in `away`. Only present if there
    #: are such hosts.
    includes_away: bool


def figures(spec: JobSpec, progress: Progress) -> Figures:
    outcomes = list(progress.outcomes.values())
    ends = _first_outcomes(progress.outcomes)
    last = max((float(end["ended"]) for end in ends), default=0.0)
    began = [float(end.get("began") or spec.created) for end in ends]
    counted = [float(end["counted"]) - start for end, start in zip(ends, began, strict=True)]
    revision = max((outcome["revision"] for outcome in outcomes), default=0)
    ended = {host: float(outcome["ended"]) for host, outcome in progress.outcomes.items()}
    totals: Figures = {
        "seconds": last - min(began, default=last),
        "counted": min(counted, default=0.0),
        "revised": bool(revision),
        "later": {host: at for host, at in ended.items() if at > last},
        "published": next(filter(None, (outcome["published"] for outcome in outcomes)), None),
        "splits": progress.splits,
        "bytes": progress.bytes,
        "stats": dict(progress.stats),
        "losses": losses(outcomes),
        "away": progress.away,
    }
    if revision:
        totals["revision"] = revision
    if progress.away:
        totals["includes_away"] = all("bytes" in origin for origin in progress.origins.values())
    return totals


def _first_outcomes(outcomes: Mapping[str, Answer]) -> list[Answer]:
    """Return the outcome that each host reported when it first finished the job.

    Hosts that were unavailable or lost their disk are skipped.
    """
    firsts = {host: outcome["first"] for host, outcome in outcomes.items() if outcome["first"]}
    away = {name for end in firsts.values() for name in end["away"]}
    present = [end for host, end in firsts.items() if host not in away]
    return present or list(outcomes.values())


def summary_lines(spec: JobSpec, progress: Progress) -> list[str]:
    """Format the summary of a finished job."""
    dead = dead_lines(progress)
    totals = figures(spec, progress)
    shed, unsent = progress.uncounted("shed"), progress.uncounted("unsent")
    state = final_state(not dead and not shed, unsent)
    counted = f"{plural(totals['splits'], 'split')}, {format_size(totals['bytes'])}"
    if unknown := [name for name, origin in progress.origins.items() if "bytes" not in origin]:
        counted += f" (size unknown for the files from {format_list(unknown)})"
    lines = [f"job {spec.name}: {state}, {counted}"]
    # A stream's duration is left out, because it depends on the schedule rather than the workers.
    if not spec.stream and totals["revised"]:
        lines[0] += f" (last update took {format_duration(totals['seconds'])})"
    elif not spec.stream:
        lines[0] += f" in {_time_and_rate(totals['bytes'], totals['seconds'])}"
        if totals["seconds"] - totals["counted"] > PUBLISHING_SECONDS:
            took = _time_and_rate(totals["bytes"], totals["counted"])
            lines.append(f"Counting took {took}. The rest of the time was spent publishing.")
    if {outcome.get("saved") for outcome in progress.outcomes.values()} == {False}:
        lines.append(
            "The result is still being saved. Keep the input until `fab verify` says it is valid."
        )
    if later := totals["later"]:
        last = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(max(later.values())))
        lines.append(
            f"The results were republished on {format_list(later)}, most recently at {last}. "
            "This happens after a fault or a retry, or when a host is added."
        )
    if (extent := totals["published"]) and extent["words"] < extent["distinct"]:
        lines.append(
            f"Only the top {extent['words']:,} of {extent['distinct']:,} words were published to "
            "the Redis sorted set. Use `fab count --words` to look up any other word."
        )
    if incidents := events(totals["stats"], totals["losses"]):
        lines.append(incidents)
    lines += replica_drift.repair_texts(replica_drift.repairs(progress.outcomes))
    lines += uncounted_lines(shed, unsent)
    if progress.away:
        was, its = ("was", "its") if len(progress.away) == 1 else ("were", "their")
        lines.append(
            f"{format_list(progress.away)} {was} unavailable, so other hosts counted {its} "
            "splits. Hosts receive the full results when they come back."
        )
    return lines + dead


def final_state(is_complete: bool, unsent: int) -> str:
    """Say how a job ended. ``unsent`` is the number of files that a stream never sent."""
    return ("ended early" if unsent else "complete") if is_complete else "incomplete"


def uncounted_lines(shed: int, unsent: int) -> list[str]:
    """Report how many files a stream dropped or did not have time to send."""
    totals = ((shed, "shed and not counted"), (unsent, "not sent before the stream ended"))
    return [f"{plural(n, 'file was', 'files were')} {what}." for n, what in totals if n]


def dead_lines(progress: Progress) -> list[str]:
    """List any failed splits with their errors."""
    if not (dead := progress.dead):
        return []
    more = len(dead) - SHOWN_DEAD
    return [
        f"{plural(len(dead), 'split')} failed:",
        *(f"  {dot}: {error}" for dot, error in sorted(dead.items())[:SHOWN_DEAD]),
        *([f"  and {more} more (see `fab status --json`)"] if more > 0 else []),
    ]


def _time_and_rate(size: int, seconds: float) -> str:
    return f"{format_duration(seconds)} ({format_size(size / seconds if seconds else 0.0)}/s)"
