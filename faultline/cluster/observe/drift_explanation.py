"""Explain why the replicas differ, or say that they do not."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from faultline.cluster.observe.cluster_status import Status, unreachable_replicas
from faultline.cluster.observe.job_details import JobDetails, Links, hosts_cut_off_from
from faultline.cluster.wc_client.split_rows import totals_of
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: How many of each replica's splits are in each state (see
#: faultline/cluster/wc_client/replica_drift.py).
Totals = Mapping[str, Counter[str]]


class _Cause(NamedTuple):
    """Why splits cannot reach a replica, worded for one replica and for several."""

    singular: str
    plural: str


def explain(status: Status) -> str:
    """Describe how the job's replicas compare. Returns "" if the cluster has no jobs."""
    job = status["job"]
    if not job:
        if unreachable := format_list(unreachable_replicas(status)):
            return f"{unreachable} could not be read, so it is not known whether there is a job."
        return ""

    totals = {name: totals_of(row) for name, row in job["rows"]["replicas"].items()}
    if not totals:
        if status["solution"]:
            return "The replicas could not be read."
        return "The replicas did not report their splits. Run `fab doctor` to see why."

    return " ".join([_main_finding(status, job, totals), *_caveats(status, job, totals)])


def _main_finding(status: Status, job: JobDetails, totals: Totals) -> str:
    """Report wrong counts if there are any, then missing splits, and otherwise that all is well."""
    if status["solution"] and (miscounts := _miscounts(status, job)):
        return " ".join([*miscounts, "Run `fab verify` for details."])

    if behind := {name: splits for name, splits in totals.items() if job["missing"][name]}:
        return _why_behind(status, job, behind)

    agreement = _describe_agreement(status, job, totals)
    if _is_partitioned(totals, status["reachability"]):
        return f"{agreement}, although the network is partitioned."
    return f"{agreement}."


def _caveats(status: Status, job: JobDetails, readable: Collection[str]) -> list[str]:
    """Return what else the reader needs to know to make sense of the replicas' rows."""
    sentences = []
    has_adopted = any(repair["action"] == "adopted" for repair in job["repairs"])
    if has_adopted and not job["ended"] and _is_partitioned(readable, status["reachability"]):
        sentences.append("In a long partition, each side adopts and recounts the other's splits.")

    for name, replica in status["replicas"].items():
        if reader := replica.get("read_by"):
            sentences.append(f"It was read from {reader}, because {name} is cut off or slow.")

    if unread := format_list(name for name in status["replicas"] if name not in readable):
        sentences.append(f"{unread} could not be read, and may hold other {status['unit']}s.")
    return sentences


def _is_partitioned(hosts: Collection[str], links: Links) -> bool:
    """Return True if any link between the given hosts is blocked."""
    for destination in hosts:
        if any(source in hosts for source in hosts_cut_off_from(destination, links)):
            return True
    return False


def _miscounts(status: Status, job: JobDetails) -> list[str]:
    """Say what a solution has got wrong, without giving away how to fix it."""
    sentences = _double_counts(status)

    # If there are counts that no file explains, a file may have been split into other words.
    if job["lost"] and not job["miscounted"]:
        lost_files = plural(job["lost"], "acknowledged file")
        sentences.append(f"No replica has the counts of {lost_files}.")

    has_wrong_counts = job["miscounted"] or job["state"] == "incomplete"
    if has_wrong_counts and not sentences:
        replicas = format_list(job["miscounted"] or status["replicas"])
        sentences.append(f"The counts on {replicas} differ from a serial count of the same files.")
    return sentences


def _double_counts(status: Status) -> list[str]:
    """Name the replicas that have counted files more than once."""
    replicas_by_count = defaultdict(list)
    for name, replica in status["replicas"].items():
        if count := replica["twice"]:
            replicas_by_count[count].append(name)

    return [
        f"{format_list(names)} counted {plural(count, 'file')} more than once."
        for count, names in replicas_by_count.items()
    ]


def _why_behind(status: Status, job: JobDetails, behind: Totals) -> str:
    """Say which replicas are missing splits, why, and what the user can do about it."""
    replicas_by_cause: dict[_Cause | None, dict[str, Counter[str]]] = defaultdict(dict)
    for name in sorted(behind, key=lambda name: job["missing"][name], reverse=True):
        cause = _find_cause(status, job, name)
        replicas_by_cause[cause][name] = behind[name]

    finding = "; ".join(
        _describe_missing(replicas, status["unit"]) + _cause_clause(job, cause, replicas)
        for cause, replicas in replicas_by_cause.items()
    )

    is_blocked = any(cause is not None for cause in replicas_by_cause)
    if is_blocked and job["repair"] == "manual":
        return f"{finding}. Once that is fixed, run `fab read-repair`."
    if is_blocked:
        return f"{finding}."

    if _is_fully_connected(status["reachability"]):
        finding = f"The network is connected, but {finding}"
    return f"{finding}. {_repair_advice(status, job)}"


def _is_fully_connected(links: Links) -> bool:
    """Return True if the links have been probed, and all of them work."""
    probes = [is_reached for reached in links.values() for is_reached in reached.values()]
    return bool(probes) and all(probes)


def _repair_advice(status: Status, job: JobDetails) -> str:
    """Say how replicas can catch up when nothing is blocking them."""
    if status["solution"]:
        return "Run `fab read-repair` to call your repair."
    if job["repair"] == "manual":
        return "Automatic repair is off, so run `fab read-repair` to copy them."
    if not status["repair"]:  # background repair is disabled, or has not started yet
        return "Run `fab read-repair` to copy them now."
    return "The replicas will catch up automatically."


def _find_cause(status: Status, job: JobDetails, replica: str) -> _Cause | None:
    """Return why splits cannot reach a replica, or None if nothing is blocking them."""
    if status["replicas"][replica]["refuses"]:
        return _Cause("it rejects writes", "they reject writes")

    # The missing splits were seen on the replicas that we read, so do not blame the others.
    links = status["reachability"]
    unread_replicas = status["replicas"].keys() - job["missing"].keys()
    senders = [host for host in hosts_cut_off_from(replica, links) if host not in unread_replicas]
    if not senders:
        return None

    hosts = format_list(senders)
    is_blocked_both_ways = all(replica in hosts_cut_off_from(host, links) for host in senders)
    is_cut_off_from_own_workers = replica in senders
    if is_blocked_both_ways and not is_cut_off_from_own_workers:
        return _Cause(f"it cannot reach {hosts}", f"they cannot reach {hosts}")

    workers = f"the workers on {hosts}"
    return _Cause(f"{workers} cannot reach it", f"{workers} cannot reach them")


def _cause_clause(job: JobDetails, cause: _Cause | None, replicas: Collection[str]) -> str:
    """Return a clause like ` because it rejects writes`, or "" if there is no known cause."""
    if cause is None:
        return ""

    reason = cause.singular if len(replicas) == 1 else cause.plural
    # A restart can also lose splits, so do not say "because" if there has been one.
    if any(replica in job["restarted"] for replica in replicas):
        return f", and {reason}"
    return f" because {reason}"


def _describe_missing(totals: Totals, unit: str) -> str:
    """Return a phrase like `h3 is missing 8 splits, and h1 and h2 are each missing 4 splits`."""
    replicas_by_amount = defaultdict(list)
    for name, splits in totals.items():
        replicas_by_amount[_missing_amount(splits, unit)].append(name)

    clauses = []
    for amount, names in replicas_by_amount.items():
        verb = "is" if len(names) == 1 else "are each"
        clauses.append(f"{format_list(names)} {verb} missing {amount}")

    # A clause about several replicas has an "and" of its own, so set the clauses off with commas.
    if any(len(names) > 1 for names in replicas_by_amount.values()):
        return ", and ".join(clauses)
    return format_list(clauses)


def _missing_amount(splits: Counter[str], unit: str) -> str:
    """Return a phrase like `8 splits and 1 retraction`."""
    amounts = []
    if splits["missing"]:
        amounts.append(plural(splits["missing"], unit))
    if splits["missing_retraction"]:
        amounts.append(plural(splits["missing_retraction"], "retraction"))
    return format_list(amounts)


def _describe_agreement(status: Status, job: JobDetails, totals: Totals) -> str:
    """Say what the replicas hold, given that none of them is missing a split."""
    unit = status["unit"]
    union = totals_of(job["rows"]["union"])
    amount = plural(union["held"], unit)
    if union["retracted"]:
        amount += f" (not counting {union['retracted']:,} retracted)"

    if len(status["replicas"]) == 1:  # it may be served by any of several hosts
        return f"The only replica holds {amount}"
    if len(totals) == 1:
        return f"{format_list(totals)} holds {amount}"
    if job["disputed"]:
        return "The replicas hold the same splits, but disagree about their counts"

    is_still_changing = any(
        splits["arriving"] or splits["retracted"] != union["retracted"]
        for splits in totals.values()
    )
    if is_still_changing:
        return (
            f"No replica is missing a {unit}, but new ones were still arriving when they were read"
        )
    return f"{format_list(totals)} hold the same {amount}"
