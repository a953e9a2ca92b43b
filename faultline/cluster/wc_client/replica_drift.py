"""Work out which splits each replica is missing, and summarize the repairs made so far."""

from __future__ import annotations

import base64
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypedDict

from faultline_common.reporting.formats import format_age, format_list
from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.jobs.repair_logs import GAP_SECONDS
from wc.protocol.replies import CopiedSplits, JobFacts, Outcome, RecentCopy

#: A replica's splits: the "dots" and any "earlier_dots" of its JobFacts (wc/protocol/replies.py).
#: "cut_off_from" lists the hosts whose workers cannot reach the replica.
Dots = Mapping[str, Any]
#: A bitmap of the splits in each state. `compare` lists the states.
SplitsByState = dict[str, bytes]
#: What each process that repairs replicas is called in messages.
REPAIRERS = {
    "read-repair": "read repair",
    "repair": "background repair",
    "import": "import",
    "provision": "provisioning",
    "restore": "restoring the saved result",
}


class Comparison(NamedTuple):
    """The states of one origin's splits on each replica, and in the union of all replicas."""

    replicas: dict[str, SplitsByState]
    union: SplitsByState


class _Splits(NamedTuple):
    """Bitmaps of one origin's splits. A split is known if it has been applied or retracted."""

    known: bytes
    retracted: bytes

    @classmethod
    def decode(cls, dots: Mapping[str, str], origin: str) -> _Splits:
        known = _decode_bitmap(dots.get(origin))
        retracted = _decode_bitmap(dots.get(f"{origin}/retracted"))
        return cls(known, retracted)

    @classmethod
    def union(cls, readings: Collection[_Splits]) -> _Splits:
        known = bitmap.union([reading.known for reading in readings])
        retracted = bitmap.union([reading.retracted for reading in readings])
        return cls(known, retracted)


def _decode_bitmap(encoded: str | None) -> bytes:
    if not encoded:
        return b""
    return zlib.decompress(base64.b64decode(encoded)).rstrip(b"\0")


def compare(origin: str, replicas: Mapping[str, Dots]) -> Comparison:
    """Compare the replicas' splits from one origin.

    On each replica, every known split is in exactly one of these states:

    - "held": the replica includes the split in its counts.
    - "retracted": the replica knows that the split has been retracted.
    - "missing": only other replicas have the split.
    - "missing_retraction": the replica still includes a split that others have retracted.
    - "twice": the replica has counted the split more than once. Only a solution can do that.
    - "arriving": only other replicas have the split, but it is so new that it may be on its way.
      Nothing is on its way to a replica that is cut off from the origin.
    """
    current_readings = []
    earlier_readings = []
    for replica in replicas.values():
        # A replica that was only read once has no earlier reading.
        earlier_dots = replica.get("earlier_dots") or replica["dots"]
        current_readings.append(_Splits.decode(replica["dots"], origin))
        earlier_readings.append(_Splits.decode(earlier_dots, origin))

    current = _Splits.union(current_readings)
    earlier = _Splits.union(earlier_readings)
    states = {
        name: _classify_splits(origin, replica, current, earlier)
        for name, replica in replicas.items()
    }

    all_known = bitmap.union([current.known, earlier.known])
    all_held = bitmap.difference(all_known, current.retracted)
    return Comparison(states, union={"held": all_held, "retracted": current.retracted})


def _classify_splits(
    origin: str, replica: Dots, current: _Splits, earlier: _Splits
) -> SplitsByState:
    """Return a bitmap for each state that an origin's splits can have on one replica.

    ``current`` has the splits that are on any replica now, and ``earlier`` has those that were on
    any replica a moment ago.
    """
    local = _Splits.decode(replica["dots"], origin)
    counted = bitmap.difference(local.known, local.retracted)
    counted_twice = _decode_bitmap(replica["dots"].get(f"{origin}/twice"))
    wrongly_counted = bitmap.union([earlier.retracted, counted_twice])

    # The newest splits may still be on their way, unless the replica is cut off from the origin.
    is_cut_off = origin in replica.get("cut_off_from", ())
    due = bitmap.union([earlier.known, current.known]) if is_cut_off else earlier.known
    not_yet_due = bitmap.difference(current.known, due)

    return {
        "held": bitmap.difference(counted, wrongly_counted),
        "twice": counted_twice,
        "retracted": local.retracted,
        "missing": bitmap.difference(due, local.known),
        "missing_retraction": bitmap.intersection([counted, earlier.retracted]),
        "arriving": bitmap.difference(not_yet_due, local.known),
    }


def with_splits(reports: Mapping[str, JobFacts]) -> dict[str, JobFacts]:
    """Return the reports of the replicas that said which splits they have."""
    return {host: report for host, report in reports.items() if "dots" in report}


def _origins(reports: Mapping[str, JobFacts]) -> set[str]:
    return {origin for report in reports.values() for origin in report["origins"]}


def count_missing(reports: Mapping[str, JobFacts]) -> dict[str, int]:
    """Return how many splits each replica is missing compared with the other replicas.

    A split also counts as missing if only its retraction is. Replicas that did not report
    which splits they have are left out.
    """
    reports = with_splits(reports)
    missing = dict.fromkeys(reports, 0)
    for origin in _origins(reports):
        for host, splits in compare(origin, reports).replicas.items():
            missing[host] += bitmap.count(splits["missing"])
            missing[host] += bitmap.count(splits["missing_retraction"])
    return missing


def count_lost(reports: Mapping[str, JobFacts]) -> int:
    """Return how many splits are missing from every one of the replicas."""
    lost = 0
    for origin in _origins(reports):
        replicas = compare(origin, reports).replicas
        missing_everywhere = bitmap.intersection(
            [splits["missing"] for splits in replicas.values()]
        )
        lost += bitmap.count(missing_everywhere)
    return lost


def count_duplicates(report: JobFacts) -> int:
    """Return how many files a solution has counted more than once on a replica."""
    bitmaps = [encoded for key, encoded in report["dots"].items() if key.endswith("/twice")]
    return sum(bitmap.count(_decode_bitmap(encoded)) for encoded in bitmaps)


def is_disputed(reports: Mapping[str, JobFacts]) -> bool:
    """Return True if two replicas have the same splits from a host, but different digests."""
    digests_by_splits = defaultdict(set)
    for report in with_splits(reports).values():
        for origin, facts in report["origins"].items():
            splits = _Splits.decode(report["dots"], origin)
            digests_by_splits[origin, splits].add(facts["digest"])
    return any(len(digests) > 1 for digests in digests_by_splits.values())


def missing_text(splits: Mapping[str, int], unit: str = "split") -> str:
    """Return a summary like `h1 is missing 3 splits, h2 is missing 1`, or "" if all are in sync."""
    clauses: list[str] = []
    for host, count in splits.items():
        if count:
            amount = f"{count:,}" if clauses else plural(count, unit)  # name the unit only once
            clauses.append(f"{host} is missing {amount}")
    return ", ".join(clauses)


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


def host_repairs(reports: Mapping[str, JobFacts | Outcome]) -> list[HostRepair]:
    """Collect a job's repair records (see wc/jobs/repair_logs.py) from all hosts."""
    return [
        {"host": host, **repair}
        for host, report in reports.items()
        for repair in report.get("repairs", ())
    ]


def repair_texts(records: Iterable[HostRepair]) -> list[str]:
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
            lines.append(f"{repairer} copied {_destinations_text(splits_by_host)}")
    return lines


def _repairer_name(record: HostRepair) -> str:
    """Return what to call the process that made a repair, such as `read repair` or `h1 driver`."""
    process = record["process"]
    return REPAIRERS.get(process, f"{record['host']} {process}")


def _destinations_text(splits_by_replica: Mapping[str, int]) -> str:
    """Return a phrase like `3 splits to h1, 2 to h2`."""
    clauses: list[str] = []
    for replica, count in sorted(splits_by_replica.items()):
        amount = f"{count:,}" if clauses else plural(count, "split")
        clauses.append(f"{amount} to {replica}")
    return ", ".join(clauses)


def latest_copies(reports: Mapping[str, JobFacts]) -> list[RecentCopy]:
    """Collect what the job's latest repair copied, from all hosts that took part in it."""
    copies = [copy for report in reports.values() for copy in report.get("copies", ())]
    newest_age = min((copy["seconds_ago"] for copy in copies), default=0)
    return [copy for copy in copies if copy["seconds_ago"] <= newest_age + GAP_SECONDS]


def copies_text(copies: Iterable[CopiedSplits]) -> str:
    """Return a phrase like `84 splits from h1 to h3, and 45 from h3 to each of h1 and h2`."""
    clauses: list[str] = []
    for (source, count), replicas in _group_copies(copies).items():
        is_first_clause = not clauses
        amount = plural(count, "split") if is_first_clause else f"{count:,}"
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


def latest_repair_text(copies: Sequence[RecentCopy]) -> str:
    """Describe the result of `latest_copies` in a sentence, or return "" if it is empty."""
    if not copies:
        return ""

    # Any other process, such as a driver, repairs replicas in the background.
    repairers = {REPAIRERS.get(copy["process"], REPAIRERS["repair"]) for copy in copies}
    age = format_age(min(copy["seconds_ago"] for copy in copies))
    return f"{age} ago, {format_list(sorted(repairers))} copied {copies_text(copies)}."
