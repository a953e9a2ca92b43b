"""Summarize the results of a job or a revision."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TypedDict

from faultline.cluster.jobs.progress.incidents import format_incidents
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client.repair_records import repair_texts
from faultline_common.reporting.formats import format_duration, format_list, format_size
from faultline_common.wording import plural
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import Completion, Outcome

#: The summary mentions publishing if it took longer than this.
PUBLISHING_SECONDS = 1.0
#: The maximum number of failed splits to list in a summary.
SHOWN_DEAD = 5


class JobStatistics(TypedDict, total=False):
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


def figures(spec: JobSpec, job: JobState) -> JobStatistics:
    """Compute a job's statistics from the outcomes of the hosts that have finished it."""
    firsts = _first_completions(job.outcomes)
    ended = max((first.ended for first in firsts), default=0.0)
    began = min((first.began or spec.created for first in firsts), default=0.0)
    counting_seconds = [first.counted - (first.began or spec.created) for first in firsts]
    later = {host: last.ended for host, last in job.outcomes.items() if last.ended > ended}

    totals: JobStatistics = {
        "seconds": ended - began,
        "counted": min(counting_seconds, default=0.0),
        "revised": bool(job.revision),
        "later": later,
        "published": job.extent,
        "splits": job.known_splits,
        "bytes": job.known_bytes,
        "stats": job.stats,
        "losses": job.losses,
        "away": job.away,
    }
    if job.revision:
        totals["revision"] = job.revision
    if job.away:
        totals["includes_away"] = not _origins_of_unknown_size(job)
    return totals


def _first_completions(outcomes: Mapping[str, Outcome]) -> list[Completion]:
    """Return what each host reported when it first finished the job.

    Hosts that were unavailable or lost their disk are skipped. If that leaves none, the latest
    outcomes are used instead.
    """
    firsts = {host: outcome.first for host, outcome in outcomes.items() if outcome.first.ended}
    away = {host for first in firsts.values() for host in first.away}
    return [first for host, first in firsts.items() if host not in away] or list(outcomes.values())


def _origins_of_unknown_size(job: JobState) -> list[str]:
    return [name for name, share in job.origins.items() if share.bytes is None]


def summary_lines(spec: JobSpec, job: JobState) -> list[str]:
    """Format the summary of a finished job."""
    totals = figures(spec, job)
    lines = _headline_and_timing(spec, job, totals)
    lines += _result_notes(totals)
    lines += incident_lines(job)
    lines += uncounted_lines(job.shed, job.unsent)
    if job.away:
        lines.append(_away_note(job.away))
    return lines + dead_lines(job)


def _headline_and_timing(spec: JobSpec, job: JobState, totals: JobStatistics) -> list[str]:
    """Say how a job ended, how large it was, and how long it took."""
    state = describe_ending(job.complete, job.unsent)
    size = totals["bytes"]
    headline = f"job {spec.name}: {state}, {plural(totals['splits'], 'split')}, {format_size(size)}"
    if unknown := _origins_of_unknown_size(job):
        headline += f" (size unknown for the files from {format_list(unknown)})"

    if spec.stream:  # A stream's duration depends on its schedule rather than the workers.
        return [headline]
    if totals["revised"]:
        return [f"{headline} (last update took {format_duration(totals['seconds'])})"]

    seconds = totals["seconds"]
    rate = format_size(size / seconds if seconds else 0.0)
    lines = [f"{headline} in {format_duration(seconds)} ({rate}/s)"]
    if seconds - totals["counted"] > PUBLISHING_SECONDS:
        counting = format_duration(totals["counted"])
        lines.append(f"Counting took {counting}. The rest was spent converging and publishing.")
    return lines


def _result_notes(totals: JobStatistics) -> list[str]:
    """Point out a result that was republished, or is only partly published."""
    notes = []
    if republished := totals["later"]:
        latest = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(max(republished.values())))
        notes.append(
            f"The results were republished on {format_list(republished)}, most recently at "
            f"{latest}. This happens after a fault or a retry, or when a host is added."
        )

    extent = totals["published"]
    if extent and extent["words"] < extent["distinct"]:
        notes.append(
            f"Only the top {extent['words']:,} of {extent['distinct']:,} words were published to "
            "the Redis sorted set. Use `fab count --words` to look up any other word."
        )
    return notes


def _away_note(hosts: list[str]) -> str:
    was = "was" if len(hosts) == 1 else "were"
    their = "its" if len(hosts) == 1 else "their"
    return (
        f"{format_list(hosts)} {was} unavailable, so other hosts counted {their} splits. "
        "Hosts receive the full results when they come back."
    )


def describe_ending(is_complete: bool, unsent: int) -> str:
    """Say how a job ended. ``unsent`` is the number of files that a stream never sent."""
    if not is_complete:
        return "incomplete"
    return "ended early" if unsent else "complete"


def incident_lines(job: JobState) -> list[str]:
    """Report what went wrong during a job, and what was repaired."""
    incidents = format_incidents(job.stats, job.losses)
    repairs = repair_texts(job.repairs, has_retractions=job.has_retractions)
    return [incidents, *repairs] if incidents else repairs


def uncounted_lines(shed: int, unsent: int) -> list[str]:
    """Report how many files a stream dropped or did not have time to send."""
    lines = []
    if shed:
        lines.append(f"{plural(shed, 'file was', 'files were')} shed and not counted.")
    if unsent:
        files_were = plural(unsent, "file was", "files were")
        lines.append(f"{files_were} not sent before the stream ended.")
    return lines


def dead_lines(job: JobState) -> list[str]:
    """List any failed splits with their errors."""
    if not job.failed:
        return []

    shown = sorted(job.dead.items())[:SHOWN_DEAD]
    if not shown:
        return [f"{plural(job.failed, 'split')} failed (see `fab status --json`)."]

    lines = [f"{plural(job.failed, 'split')} failed:"]
    lines += [f"  {split}: {failure['error']}" for split, failure in shown]
    if hidden := job.failed - len(shown):
        lines.append(f"  and {hidden} more (see `fab status --json`)")
    return lines
