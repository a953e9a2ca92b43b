"""The `job` in the result of `fab status`: a JobState as JSON, with a row for each replica."""

from __future__ import annotations

from collections.abc import Mapping

from faultline.cluster.jobs.progress.job_state import JobState, OriginCounts, StateSummary
from faultline.cluster.wc_client.replica_drift import Dots, HostRepair
from faultline.cluster.wc_client.split_rows import Rows, SplitRows, count_holes
from wc.protocol.replies import RecentCopy, SplitError, StreamFacts

#: Whether each host can connect to each host, as {source: {destination: is reached}}.
Links = Mapping[str, Mapping[str, bool]]


class JobDetails(StateSummary):
    """A job's state, with totals from all hosts."""

    #: The name of the job.
    name: str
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
    #: The progress of a stream, or None if the job is not a stream.
    stream: StreamFacts | None
    #: How many splits each reachable replica is missing, by host.
    missing: dict[str, int]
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


def job_details(job: JobState, layout: SplitRows, links: Links) -> JobDetails:
    """Return a job's state as `fab status` reports it."""
    rows = _replica_rows(job, layout, links)
    return {
        "name": job.name,
        **job.figures(),
        "total": job.total,
        "applied": job.applied,
        "dead": job.dead,
        "origins": job.origins,
        "stats": job.stats,
        "losses": job.losses,
        "stream": job.stream,
        "missing": {host: count_holes(row) for host, row in rows["replicas"].items()},
        "lost": job.lost_files,
        "miscounted": job.miscounted_replicas,
        "repair": "manual" if job.manual_repair else "auto",
        "repairs": job.repairs,
        "rows": rows,
        "disputed": job.is_disputed,
        "restarted": job.restarted_replicas,
        "copies": job.latest_copies,
    }


def hosts_cut_off_from(destination: str, links: Links) -> list[str]:
    """Return the hosts that tried to connect to ``destination`` and failed."""
    return [source for source, reached in links.items() if reached.get(destination) is False]


def _replica_rows(job: JobState, layout: SplitRows, links: Links) -> Rows:
    """Lay out each replica's splits as a row of boxes."""
    # Retracted splits keep their place in a row, so these totals include them. An origin that is
    # still queuing splits has no total yet, which the layout takes as 0.
    reports = job.reports.values()
    totals = {}
    for origin in job.origins:
        totals[origin] = max(report["origins"][origin]["total"] or 0 for report in reports)

    replicas: dict[str, Dots] = {
        host: {**splits, "cut_off_from": hosts_cut_off_from(host, links)}
        for host, splits in job.splits_by_replica.items()
    }
    return layout.of(job.name, totals, replicas)
