"""Explain why the replicas differ, or say that they do not."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from faultline.cluster.observe.cluster_status import JobStatus, Status
from faultline.cluster.wc_client.split_rows import totals_of
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: How many of each replica's splits are in each state (see
#: faultline/cluster/wc_client/replica_drift.py).
Totals = Mapping[str, Counter[str]]


def explain(status: Status) -> str:
    """Describe how the job's replicas compare. Returns "" if the cluster has no jobs."""
    if not (job := status["job"]):
        silent = format_list(n for n, one in status["replicas"].items() if not one["reachable"])
        return silent and f"{silent} could not be read, so it is not known whether there is a job."
    rows = {name: totals_of(row) for name, row in job["rows"]["replicas"].items()}
    if not rows and status["solution"]:
        return "The replicas could not be read."
    if not rows:
        return "The replicas did not report their splits. Run `fab doctor` to see why."
    reaches = status["reachability"]
    is_cut = any(not reaches.get(a, {}).get(b, True) for a in rows for b in rows)
    if status["solution"] and (miscounts := _miscounts(status, job)):
        sentences = [*miscounts, "Run `fab verify` for details."]
    elif behind := {name: row for name, row in rows.items() if job["missing"][name]}:
        sentences = [_why_behind(status, job, behind)]
    else:
        although = ", although the network is partitioned" if is_cut else ""
        sentences = [f"{_nothing_missing(status, job, rows)}{although}."]
    if is_cut and not job["ended"] and any(row["action"] == "adopted" for row in job["repairs"]):
        sentences.append("In a long partition, each side adopts and recounts the other's splits.")
    for name, replica in status["replicas"].items():
        if reader := replica.get("read_by"):
            sentences.append(f"It was read from {reader}, because {name} is cut off or slow.")
    if unread := format_list(name for name in status["replicas"] if name not in rows):
        sentences.append(f"{unread} could not be read, and may hold other {status['unit']}s.")
    return " ".join(sentences)


def _miscounts(status: Status, job: JobStatus) -> list[str]:
    """Say what a solution has got wrong, without giving away how to fix it."""
    hosts = defaultdict(list)
    for name, replica in status["replicas"].items():
        hosts[replica["twice"]].append(name)
    sentences = [
        f"{format_list(names)} counted {plural(number, 'file')} more than once."
        for number, names in hosts.items()
        if number
    ]
    # If there are counts that no file explains, a file may have been split into other words.
    if (lost := job["lost"]) and not job["miscounted"]:
        sentences.append(f"No replica has the counts of {plural(lost, 'acknowledged file')}.")
    if not sentences and (job["miscounted"] or job["state"] == "incomplete"):
        wrong = format_list(job["miscounted"] or status["replicas"])
        sentences.append(f"The counts on {wrong} differ from a serial count of the same files.")
    return sentences


def _why_behind(status: Status, job: JobStatus, behind: Totals) -> str:
    by_cause = defaultdict[tuple[str, ...], dict[str, Counter[str]]](dict)
    for name in sorted(behind, key=lambda name: -job["missing"][name]):
        by_cause[_cause(status, job, name)][name] = behind[name]
    clauses = []
    for cause, rows in by_cause.items():
        # A restart can also lose splits, so do not say "because" if there has been one.
        link = ", and" if rows.keys() & job["restarted"] else " because"
        clauses.append(
            _missing(rows, status["unit"]) + (f"{link} {cause[len(rows) > 1]}" if cause else "")
        )
    text, is_manual = "; ".join(clauses), job["repair"] == "manual"
    if any(by_cause):
        return f"{text}. Once that is fixed, run `fab read-repair`." if is_manual else f"{text}."
    links = [reached for row in status["reachability"].values() for reached in row.values()]
    if links and all(links):
        text = f"The network is connected, but {text}"
    if status["solution"]:
        return f"{text}. Run `fab read-repair` to call your repair."
    if is_manual:
        return f"{text}. Automatic repair is off, so run `fab read-repair` to copy them."
    if not status["repair"]:  # background repair is disabled, or has not started yet
        return f"{text}. Run `fab read-repair` to copy them now."
    return f"{text}. The replicas will catch up automatically."


def _cause(status: Status, job: JobStatus, name: str) -> tuple[str, ...]:
    """Return why splits cannot reach a replica, worded for one replica and for several.

    Returns an empty tuple if nothing is blocking them.
    """
    if status["replicas"][name]["refuses"]:
        return "it rejects writes", "they reject writes"
    reaches, unread = status["reachability"], status["replicas"].keys() - job["missing"].keys()
    cut = [host for host, row in reaches.items() if not row.get(name, True) and host not in unread]
    if not (hosts := format_list(cut)):
        return ()
    if name in cut or any(reaches.get(name, {}).get(host, True) for host in cut):
        return tuple(f"the workers on {hosts} cannot reach {it}" for it in ("it", "them"))
    return tuple(f"{it} cannot reach {hosts}" for it in ("it", "they"))


def _missing(rows: Totals, unit: str) -> str:
    """Return a phrase like `h3 is missing 8 splits, and h1 and h2 are each missing 4 splits`."""
    names = defaultdict(list)
    for name, row in rows.items():
        numbers = {unit: row["missing"], "retraction": row["missing_retraction"]}
        names[format_list(plural(n, noun) for noun, n in numbers.items() if n)].append(name)
    parts = [
        f"{format_list(who)} {'are each' if len(who) > 1 else 'is'} missing {what}"
        for what, who in names.items()
    ]
    return format_list(parts) if len(parts) == len(rows) else ", and ".join(parts)


def _nothing_missing(status: Status, job: JobStatus, rows: Totals) -> str:
    union = totals_of(job["rows"]["union"])
    splits = plural(union["held"], status["unit"])
    if union["retracted"]:
        splits += f" (not counting {union['retracted']:,} retracted)"
    if len(status["replicas"]) == 1:  # it may be served by any of several hosts
        return f"The only replica holds {splits}"
    if len(rows) == 1:
        return f"{format_list(rows)} holds {splits}"
    if job["disputed"]:
        return "The replicas hold the same splits, but disagree about their counts"
    if any(row["arriving"] or row["retracted"] != union["retracted"] for row in rows.values()):
        unit = status["unit"]
        return (
            f"No replica is missing a {unit}, but new ones were still arriving when they were read"
        )
    return f"{format_list(rows)} hold the same {splits}"
