"""Say how a job's replicas compare, and what is holding the job up."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterator

from faultline.cluster.jobs.progress.job_state import JobState, format_wait
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.replica_drift import describe_missing, hosts_cut_off_from
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural, sentence

#: How many seconds a server's reported uptime may fall short. Redis rounds it down, and the hosts
#: were read a moment ago.
UPTIME_MARGIN_SECONDS = 3
#: The maximum number of other jobs to list by name.
SHOWN_JOBS = 3


def main_cause(job: JobState) -> str:
    """Return the most important reason why a job has not finished, and its remedy, or ""."""
    if job.ended:
        return ""
    if not job.silent:
        return next(obstacles(job), "")

    host, error = next(iter(job.silent.items()))
    if job.needs_repair and not any(job.comparison.missing.values()):
        remedy = "Bring it back, or run `fab read-repair` to reassign its splits."
    else:
        remedy = "Run `fab status` for details."
    return f"{host} is unreachable: {sentence(error)} {remedy}"


def obstacles(job: JobState) -> Iterator[str]:
    """Yield what is holding up the reachable hosts, with each cause ahead of its symptoms."""
    for host, answer in job.answers.items():
        if answer.refuses:
            yield f"{host} rejects writes: {sentence(answer.refuses)}"

    is_partitioned = _is_partitioned(job, job.links)
    if any(job.comparison.missing.values()) and (is_partitioned or job.needs_repair):
        yield _why_behind(job)
    if is_partitioned:
        yield "The network is partitioned. Run `fab heal` to reconnect the hosts."

    steps = [sentence(f"It is {format_wait(step)}") for step in job.waits_for]
    if job.needs_repair:
        yield steps[0]
    yield from (sentence(f"{subject}: {reason}") for subject, reason in job.troubles.items())

    uncounted = job.known_splits - job.settled
    if steps and job.state == "counting" and uncounted > 0 and not job.solutions:
        yield f"It is waiting for {plural(uncounted, 'split')} to be counted."
    yield from steps


def explain(job: JobState) -> str:
    """Describe how a job's replicas compare, and say if those of other jobs differ."""
    comparison = job.comparison
    if not comparison.readings:
        if job.solutions:
            return "The replicas could not be read."
        return "The replicas did not report their splits. Run `fab doctor` to see why."

    is_partitioned = _is_partitioned(job, comparison.readings)
    if miscounts := _miscounts(job):
        sentences = [*miscounts, "Run `fab verify` for details."]
    elif any(comparison.missing.values()):
        sentences = [_why_behind(job)]
    elif is_partitioned:
        sentences = [f"{_agreement(job)}, although the network is partitioned."]
    else:
        sentences = [f"{_agreement(job)}."]

    has_adopted = any(repair["action"] == "adopted" for repair in job.repairs)
    if has_adopted and is_partitioned and not job.ended:
        sentences.append("In a long partition, each side adopts and recounts the other's splits.")
    for host, reader in job.substitutes.items():
        sentences.append(f"It was read from {reader}, because {host} is cut off or slow.")
    if unread := format_list(comparison.unread):
        sentences.append(f"{unread} could not be read, and may hold other {job.unit}s.")

    if others := other_differing_jobs(job):
        names = f" ({format_list(others)})" if len(others) <= SHOWN_JOBS else ""
        sentences.append(
            f"The replicas of {plural(len(others), 'other job')}{names} are not identical. Run"
            " `fab read-repair --check` to compare them."
        )
    return " ".join(sentences)


def other_differing_jobs(job: JobState) -> list[str]:
    """Return the other jobs whose replicas were not identical when the hosts were asked."""
    return [name for name in replica_drift.differing_jobs(job.answers) if name != job.name]


def restarted_replicas(job: JobState) -> list[str]:
    """Return the replicas whose Redis has restarted since the job was created."""
    restarted = []
    for host, answer in job.answers.items():
        if server := answer.redis:
            job_age = time.time() - next(iter(job.reports.values())).created
            # Redis derives its uptime from the wall clock, so a step back can make it negative.
            if 0 <= server["uptime"] + UPTIME_MARGIN_SECONDS < job_age:
                restarted.append(host)
    return restarted


def _is_partitioned(job: JobState, hosts: Collection[str]) -> bool:
    """Return True if any link between the given hosts is blocked."""
    return any(source in hosts for host in hosts for source in hosts_cut_off_from(host, job.links))


def _miscounts(job: JobState) -> list[str]:
    """Return sentences that say what a solution has got wrong, but not how to fix it."""
    replicas_by_duplicates = defaultdict(list)
    for name, reading in job.comparison.readings.items():
        if reading.twice:
            replicas_by_duplicates[len(reading.twice)].append(name)
    errors = [
        f"{format_list(names)} counted {plural(count, 'file')} more than once."
        for count, names in replicas_by_duplicates.items()
    ]

    # On a replica with wrong counts, a file that seems lost may have been split into other words.
    miscounted = job.miscounted_replicas
    if job.lost_files and not miscounted:
        errors.append(
            f"No replica has the counts of {plural(job.lost_files, 'acknowledged file')}."
        )

    if not errors and (miscounted or (job.solutions and job.state == "incomplete")):
        replicas = format_list(miscounted or job.answers)
        errors.append(f"The counts on {replicas} differ from a serial count of the same files.")
    return errors


def _why_behind(job: JobState) -> str:
    """Say which replicas are missing splits, why, and what the user can do about it."""
    missing = job.comparison.missing
    replicas_by_cause = defaultdict(list)
    for name in sorted(missing, key=lambda name: len(missing[name]), reverse=True):
        if missing[name]:
            replicas_by_cause[_cause(job, name, is_plural=False)].append(name)

    clauses = []
    for names in replicas_by_cause.values():
        clause = describe_missing({name: missing[name] for name in names}, job.unit)
        if cause := _cause(job, names[0], is_plural=len(names) > 1):
            # A restart can also lose splits, so do not say "because" if there has been one.
            has_restarted = any(name in names for name in restarted_replicas(job))
            clause += f", and {cause}" if has_restarted else f" because {cause}"
        clauses.append(clause)
    finding = "; ".join(clauses)

    is_blocked = any(cause != "" for cause in replicas_by_cause)
    if is_blocked:
        return f"{finding}. {_unblocking_advice(job)}".rstrip()

    is_known_to_be_connected = job.links and not _is_partitioned(job, job.answers)
    if is_known_to_be_connected:
        finding = f"The network is connected, but {finding}"
    return f"{finding}. {_repair_advice(job)}"


def _unblocking_advice(job: JobState) -> str:
    """Say what to do about replicas that reject writes or are cut off, or return ""."""
    if any(answer.refuses for answer in job.answers.values()):
        return "Once that is fixed, run `fab read-repair`." if job.manual_repair else ""
    if job.manual_repair:
        return "Run `fab heal`, and then `fab read-repair`."
    return "Run `fab heal`, and the replicas will catch up."


def _cause(job: JobState, replica: str, *, is_plural: bool) -> str:
    """Return why splits cannot reach a replica, worded for one or several, or "" if they can."""
    if job.answers[replica].refuses:
        return "they reject writes" if is_plural else "it rejects writes"

    # The missing splits were seen on the replicas that we read, so do not blame an unread one.
    senders = hosts_cut_off_from(replica, job.links)
    senders = [host for host in senders if host not in job.comparison.unread]
    if not senders:
        return ""

    hosts = format_list(senders)
    is_one_way = any(replica not in hosts_cut_off_from(host, job.links) for host in senders)
    if is_one_way or replica in senders:
        return f"the workers on {hosts} cannot reach {'them' if is_plural else 'it'}"
    return f"{'they' if is_plural else 'it'} cannot reach {hosts}"


def _repair_advice(job: JobState) -> str:
    """Say how replicas can catch up when nothing is blocking them."""
    if job.solutions:
        return "Run `fab read-repair` to call your repair."
    if job.manual_repair:
        return "Automatic repair is off, so run `fab read-repair` to copy them."
    if not any(answer.repair for answer in job.answers.values()):  # disabled, or not started
        return "Run `fab read-repair` to copy them now."
    return "The replicas will catch up automatically."


def _agreement(job: JobState) -> str:
    """Say what the replicas hold, given that none of them is missing a split."""
    comparison = job.comparison
    amount = plural(len(comparison.union.live), job.unit)
    if retracted := len(comparison.union.retracted):
        amount += f" (not counting {retracted:,} retracted)"

    if len(job.answers) == 1:  # Name no host, because any of several may serve it.
        return f"The only replica holds {amount}"
    if len(comparison.readings) == 1:  # The other replicas could not be read.
        return f"{format_list(comparison.readings)} holds {amount}"
    if comparison.disputed_origins:
        return "The replicas hold the same splits, but disagree about their counts"
    if any(map(comparison.lacking, comparison.readings)):
        return (
            f"No replica is missing a {job.unit}, but new ones were still arriving when they were"
            " read"
        )

    digests = {job.reports[host].digest for host in comparison.readings if host in job.reports}
    if len(digests) > 1 and not job.solutions:
        return "The replicas list the same splits, but some have lost their counts"
    return f"{format_list(comparison.readings)} hold the same {amount}"
