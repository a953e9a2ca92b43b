"""The `job` in the result of `fab status`: a JobState as JSON, with a row for each replica."""

from __future__ import annotations

from typing import TypedDict

from faultline.cluster.jobs.progress import explanations
from faultline.cluster.jobs.progress.job_state import JobState, StateSummary
from faultline.cluster.wc_client.repair_records import HostRepair, latest_copies
from faultline.cluster.wc_client.split_rows import Rows, SplitRows
from wc.protocol.job_progress import RecentCopy, SplitError, StreamFacts


class OriginCounts(TypedDict):
    """The progress of the splits that one host queues, not counting retracted splits."""

    #: The number of splits, or None until the host has queued all of them.
    total: int | None
    #: The number of splits that have been counted.
    applied: int
    #: The number of splits that have failed.
    dead: int


class JobDetails(StateSummary):
    """A job's state, with totals from all hosts."""

    #: The name of the job.
    name: str
    #: The main reason why the job has not finished, and its remedy. Empty once it has finished.
    cause: str
    #: The number of splits in the job, or None until every host has queued all of its splits.
    total: int | None
    #: The number of splits that have been counted.
    applied: int
    #: The failed splits, as `{"HOST/NUMBER": {"error": message}}`.
    dead: dict[str, SplitError]
    #: The progress of the splits from each host that queues any.
    origins: dict[str, OriginCounts]
    #: The numbers of `takeovers` (splits taken over from another worker), `speculations` (extra
    #: copies of slow splits), `duplicates` (results that were discarded) and `failures` (failed
    #: attempts), and the milliseconds of wasted work in `wasted_ms`.
    stats: dict[str, int]
    #: How many splits were `recounted`, and how many were `copied`, after Redis lost data.
    losses: dict[str, int]
    #: The hosts whose records of this job are missing, because they cannot be read, or were removed
    #: or replaced. `repairs` leaves out what they copied, and `stats` and `losses` only include
    #: what they had sent to the other hosts.
    missing_figures: list[str]
    #: The progress of a stream, or None if the job is not a stream.
    stream: StreamFacts | None
    #: How many splits and retractions each reachable replica is missing, by host.
    missing: dict[str, int]
    #: The number of splits that have been retracted.
    retracted: int
    #: How many files a solution has acknowledged although no replica has their counts.
    lost: int
    #: The replicas of a solution whose counts are not the sum of the files that they have.
    miscounted: list[str]
    #: How the job's replicas are repaired: `auto` or `manual`.
    repair: str
    #: What was repaired.
    repairs: list[HostRepair]
    #: Which splits each replica has.
    rows: Rows
    #: True if replicas with the same splits have different counts.
    disputed: bool
    #: The replicas whose Redis has restarted since the job began, and so may have lost splits.
    restarted: list[str]
    #: What the latest repair copied.
    copies: list[RecentCopy]


def job_details(job: JobState, layout: SplitRows) -> JobDetails:
    """Return a job's state as `fab status` reports it."""
    # Retracted splits keep their place in a row, so these totals include them. An origin that is
    # still queuing splits has no total yet, which the layout takes as 0.
    row_lengths = {
        origin: max(report.origins[origin].total or 0 for report in job.reports.values())
        for origin in job.origins
    }
    return {
        "name": job.name,
        **job.figures(),
        "cause": explanations.main_cause(job),
        "total": job.total,
        "applied": job.applied,
        "dead": job.dead,
        "origins": {
            name: OriginCounts(total=share.splits, applied=share.applied or 0, dead=share.dead or 0)
            for name, share in job.origins.items()
        },
        "stats": job.stats,
        "losses": job.losses,
        "missing_figures": _hosts_without_figures(job),
        "stream": job.stream,
        "missing": job.comparison.missing_counts,
        "retracted": len(job.comparison.union.retracted),
        "lost": job.lost_files,
        "miscounted": job.miscounted_replicas,
        "repair": "manual" if job.manual_repair else "auto",
        "repairs": job.repairs,
        "rows": layout.of(job.name, row_lengths, job.comparison),
        "disputed": bool(job.comparison.disputed_origins),
        "restarted": explanations.restarted_replicas(job),
        "copies": latest_copies(job.reports),
    }


def _hosts_without_figures(job: JobState) -> list[str]:
    if job.solutions:  # a solution's hosts record none
        return []
    intact = {host for host, report in job.reports.items() if not report.is_restored}
    return [host for host in job.origins if host not in intact or host in job.substitutes]
