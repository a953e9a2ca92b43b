"""Explain why the replicas differ, or that they do not."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from faultline.wc_client.split_rows import totals_of
from provision.reporting.formats import format_list, plural

if TYPE_CHECKING:
    from faultline.observe.status.gathering import JobStatus, Status

#: The splits and retractions that a replica is missing, and the cause.
_Lack = tuple[int, int, tuple[str, ...]]


def explain(status: Status) -> str:
    """Return the explanation for the status's job, or "" if there is no job."""
    if not (job := status["job"]):
        return ""
    rows = {name: totals_of(row) for name, row in job["rows"]["replicas"].items()}
    unread = [name for name in status["replicas"] if name not in rows]
    if not rows:
        return "The replicas did not report their splits. Run `fab doctor` to see why."
    behind = defaultdict[_Lack, list[str]](list)
    for name, row in rows.items():
        if row["missing"] or row["missing_retraction"]:
            cause = _cause(status, name, unread)
            behind[row["missing"], row["missing_retraction"], cause].append(name)
    if behind:
        parts = [_missing(behind[lack], *lack) for lack in sorted(behind, reverse=True)]
        has_cause = any(cause for _, _, cause in behind)
        text = (
            "; ".join(parts) if has_cause else _awaiting_repair(status, job, ", and ".join(parts))
        )
    else:
        text = _nothing_missing(status, job, list(rows))
    if unread:
        return f"{text}. {format_list(unread)} could not be read, and may hold other splits."
    return f"{text}."


def _cause(status: Status, name: str, unread: list[str]) -> tuple[str, ...]:
    """Say why splits do not reach a replica, once for a single replica and once for several."""
    if status["replicas"][name]["refuses"]:
        return "it rejects writes", "they reject writes"
    reaches = status["reachability"]
    cut = [host for host, row in reaches.items() if not row.get(name, True) and host not in unread]
    if not (hosts := format_list(cut)):
        return ()
    if name in cut or any(reaches.get(name, {}).get(host, True) for host in cut):
        return (
            f"the workers on {hosts} cannot reach it",
            f"the workers on {hosts} cannot reach them",
        )
    return f"it cannot reach {hosts}", f"they cannot reach {hosts}"


def _missing(names: list[str], splits: int, retractions: int, cause: tuple[str, ...]) -> str:
    numbers = {"split": splits, "retraction": retractions}
    what = format_list([plural(number, noun) for noun, number in numbers.items() if number])
    text = f"{format_list(names)} {'are each' if len(names) > 1 else 'is'} missing {what}"
    return f"{text} because {cause[len(names) > 1]}" if cause else text


def _awaiting_repair(status: Status, job: JobStatus, missing: str) -> str:
    links = [reached for row in status["reachability"].values() for reached in row.values()]
    start = "The network is connected, but " if links and all(links) else ""
    if job["repair"] == "manual":
        return f"{start}{missing}. Automatic repair is off, so run `fab read-repair` to copy them"
    return f"{start}{missing}. Background repair will copy them"


def _nothing_missing(status: Status, job: JobStatus, names: list[str]) -> str:
    union = totals_of(job["rows"]["union"])
    splits = plural(union["held"], "split")
    if union["retracted"]:
        splits += f" (not counting {union['retracted']:,} retracted)"
    if len(names) == 1:
        return f"{names[0]} holds {splits}"
    if job["disputed"]:
        return "The replicas hold the same splits, but disagree about their counts"
    if any(totals_of(row)["arriving"] for row in job["rows"]["replicas"].values()):
        text = "No replica is missing a split, but new ones were still arriving when they were read"
    else:
        text = f"{format_list(names)} hold the same {splits}"
    is_cut = any(not status["reachability"].get(a, {}).get(b, True) for a in names for b in names)
    if is_cut and not job["ended"] and any(row["action"] == "adopted" for row in job["repairs"]):
        return f"{text}, because each side of the partition also counts the other side's splits"
    return f"{text}, although the network is partitioned" if is_cut else text
