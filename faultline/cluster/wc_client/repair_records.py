"""Summarize what the repairs of a job have copied so far (see wc/jobs/repair_logs.py)."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import TypedDict

from faultline_common.reporting.formats import format_age, format_list
from faultline_common.wording import plural
from wc.jobs.repair_logs import GAP_SECONDS
from wc.protocol.host_state import JobFacts
from wc.protocol.job_progress import RecentCopy
from wc.protocol.replies import CopiedSplits

#: What each process that repairs replicas is called in messages.
REPAIRERS = {
    "read-repair": "read repair",
    "repair": "background repair",
    "import": "import",
    "provision": "provisioning",
    "restore": "restoring the saved result",
}


class HostRepair(TypedDict):
    """The splits that one process has copied to a replica, or adopted from another host."""

    #: The host that the process runs on.
    host: str
    #: The process that acted, such as `read-repair` or `driver`.
    process: str
    #: What the process did with the splits: `copied` or `adopted`.
    action: str
    #: The replica that received the copies, or the host whose splits were adopted.
    replica: str
    #: The number of splits.
    splits: int


def format_copied(count: int, has_retractions: bool) -> str:
    """Return a phrase like `3 splits`. Repairs count the retractions that they copy as well."""
    if has_retractions and count:
        return plural(count, "split or retraction", "splits or retractions")
    return plural(count, "split")


def repair_texts(records: Iterable[HostRepair], *, has_retractions: bool = False) -> list[str]:
    """Summarize the splits that were taken over from other hosts or copied to replicas.

    There is one line for each combination of process and action.
    """
    totals: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for record in records:
        splits_by_host = totals[record["action"], _repairer_name(record)]
        splits_by_host[record["replica"]] += record["splits"]

    lines = []
    for (action, repairer), splits_by_host in sorted(totals.items()):
        if action == "adopted":
            lines.append(f"{repairer} adopted splits from {', '.join(sorted(splits_by_host))}")
        else:
            lines.append(f"{repairer} copied {_destinations_text(splits_by_host, has_retractions)}")
    return lines


def _repairer_name(record: HostRepair) -> str:
    """Return what to call the process that made a repair, such as `read repair` or `h1 driver`."""
    process = record["process"]
    return REPAIRERS.get(process, f"{record['host']} {process}")


def _destinations_text(splits_by_replica: Mapping[str, int], has_retractions: bool) -> str:
    """Return a phrase like `3 splits to h1, 2 to h2`."""
    clauses: list[str] = []
    for replica, count in sorted(splits_by_replica.items()):
        amount = f"{count:,}" if clauses else format_copied(count, has_retractions)
        clauses.append(f"{amount} to {replica}")
    return ", ".join(clauses)


def latest_copies(reports: Mapping[str, JobFacts]) -> list[RecentCopy]:
    """Collect what the job's latest repair copied, from all hosts that took part in it."""
    copies = [copy for report in reports.values() for copy in report.copies]
    newest_age = min((copy["seconds_ago"] for copy in copies), default=0)
    return [copy for copy in copies if copy["seconds_ago"] <= newest_age + GAP_SECONDS]


def copies_text(copies: Iterable[CopiedSplits], *, has_retractions: bool) -> str:
    """Return a phrase like `84 splits from h1 to h3, and 45 from h3 to each of h1 and h2`."""
    clauses: list[str] = []
    for (source, count), replicas in _group_copies(copies).items():
        amount = f"{count:,}" if clauses else format_copied(count, has_retractions)
        recipients = format_list(replicas)
        if len(replicas) > 1:
            recipients = f"each of {recipients}"
        clauses.append(f"{amount} from {source} to {recipients}")

    *other_clauses, last_clause = clauses
    if not other_clauses:
        return last_clause
    return f"{', '.join(other_clauses)}, and {last_clause}"


def _group_copies(copies: Iterable[CopiedSplits]) -> dict[tuple[str, int], list[str]]:
    """Group the replicas that received the same number of splits from the same source.

    The keys are (source, number of splits). The largest number comes first, and equal numbers are
    in alphabetical order of their sources.
    """
    splits_by_route: Counter[tuple[str, str]] = Counter()
    for copy in copies:
        source = copy["source"] or "an archive"
        splits_by_route[source, copy["replica"]] += copy["splits"]

    routes = sorted(splits_by_route)
    routes.sort(key=lambda route: splits_by_route[route], reverse=True)

    groups = defaultdict(list)
    for source, replica in routes:
        count = splits_by_route[source, replica]
        groups[source, count].append(replica)
    return groups


def latest_repair_text(reports: Mapping[str, JobFacts], *, has_retractions: bool) -> str:
    """Say in a sentence what the job's latest repair copied, or return "" if there was none."""
    copies = latest_copies(reports)
    if not copies:
        return ""

    # Any other process, such as a driver, repairs replicas in the background.
    repairers = {REPAIRERS.get(copy["process"], REPAIRERS["repair"]) for copy in copies}
    age = format_age(min(copy["seconds_ago"] for copy in copies))
    copied = copies_text(copies, has_retractions=has_retractions)
    return f"{age} ago, {format_list(sorted(repairers))} copied {copied}."
