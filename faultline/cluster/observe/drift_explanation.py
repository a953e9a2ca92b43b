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

    finding = _main_finding(status, job, totals)
    caveats = _caveats(status, job, readable=totals.keys())
    return " ".join([finding, *caveats])


def _main_finding(status: Status, job: JobDetails, totals: Totals) -> str:
    """Report wrong counts if there are any, then missing splits, and otherwise that all is well."""
    miscounts = _miscounts(status, job) if status["solution"] else []
    if miscounts:
        return " ".join([*miscounts, "Run `fab verify` for details."])

    behind = {name: splits for name, splits in totals.items() if job["missing"][name]}
    if behind:
        return _why_behind(status, job, behind)

    agreement = _describe_agreement(status, job, totals)
    if _is_partitioned(totals.keys(), status["reachability"]):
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
    """Return sentences that say what a solution has got wrong, but not how to fix it."""
    specific_errors = _double_counts(status)

    # On a replica with wrong counts, a file that seems lost may have been split into other words.
    is_loss_certain = job["lost"] and not job["miscounted"]
    if is_loss_certain:
        lost_files = plural(job["lost"], "acknowledged file")
        specific_errors.append(f"No replica has the counts of {lost_files}.")

    if specific_errors:
        return specific_errors

    if job["miscounted"]:
        replicas = format_list(job["miscounted"])
    elif job["state"] == "incomplete":
        replicas = format_list(status["replicas"])
    else:
        return []
    return [f"The counts on {replicas} differ from a serial count of the same files."]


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
    furthest_behind_first = sorted(behind, key=lambda name: job["missing"][name], reverse=True)
    causes = {name: _find_cause(status, job, name) for name in furthest_behind_first}
    finding = _describe_by_cause(job, behind, causes, status["unit"])

    is_blocked = any(cause is not None for cause in causes.values())
    if is_blocked:
        if job["repair"] == "manual":
            return f"{finding}. Once that is fixed, run `fab read-repair`."
        return f"{finding}."

    advice = _repair_advice(status, job)
    if _is_fully_connected(status["reachability"]):
        return f"The network is connected, but {finding}. {advice}"
    return f"{finding}. {advice}"


def _describe_by_cause(
    job: JobDetails, behind: Totals, causes: Mapping[str, _Cause | None], unit: str
) -> str:
    """Say what each replica is missing and why, with one clause for replicas that share a cause."""
    replicas_by_cause = defaultdict(list)
    for name, cause in causes.items():
        replicas_by_cause[cause].append(name)

    clauses = []
    for cause, names in replicas_by_cause.items():
        totals = {name: behind[name] for name in names}
        clauses.append(_describe_missing(totals, unit) + _cause_clause(job, cause, names))
    return "; ".join(clauses)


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

    # The missing splits were seen on the replicas that we read, so do not blame an unread one.
    links = status["reachability"]
    read_replicas = job["missing"].keys()
    unread_replicas = status["replicas"].keys() - read_replicas
    blocked_senders = [
        host for host in hosts_cut_off_from(replica, links) if host not in unread_replicas
    ]
    if not blocked_senders:
        return None

    hosts = format_list(blocked_senders)
    is_one_way = any(replica not in hosts_cut_off_from(host, links) for host in blocked_senders)
    is_cut_off_from_own_workers = replica in blocked_senders
    if is_one_way or is_cut_off_from_own_workers:
        workers = f"the workers on {hosts}"
        return _Cause(f"{workers} cannot reach it", f"{workers} cannot reach them")
    return _Cause(f"it cannot reach {hosts}", f"they cannot reach {hosts}")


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

    if len(status["replicas"]) == 1:  # Name no host, because any of several may serve it.
        return f"The only replica holds {amount}"
    if len(totals) == 1:  # The other replicas could not be read.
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
