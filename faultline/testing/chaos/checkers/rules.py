"""The rules for a chaos run. Each is named after what it requires, and yields the exceptions.

A function that selects what a rule examines is public too, because the report counts its result.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise

from faultline.history.findings import INVALID, UNKNOWN, Finding
from faultline.history.operation import FAIL, Operation, grouped
from faultline.testing.chaos.checkers import messages
from faultline.testing.chaos.checkers.history import (
    ChaosHistory,
    Inspection,
    JobEnd,
    PlannedFault,
    Recount,
    Snapshot,
    Split,
)

NOT_RECOUNTED = Recount(UNKNOWN, reason=None)

# Splits.


def no_counted_split_was_lost(history: ChaosHistory) -> Iterator[Finding]:
    """Any split that a client saw as counted is in the final result on every replica."""
    # Jepsen's `set-full` checker does the same for sets (https://github.com/jepsen-io/jepsen).
    reads_by_job = grouped(reads_with_final_result(history), lambda read: read.job)
    for final in sorted(history.final_reads, key=lambda read: read.job):
        first_sightings: dict[Split, Snapshot] = {}  # the first read that had each lost split
        for read in reads_by_job.get(final.job, ()):
            for split in read.splits_missing_from(final):
                first_sightings.setdefault(split, read)
        for split in sorted(first_sightings):
            read = first_sightings[split]
            reason = messages.split_lost(split, read, final)
            yield Finding.violation("lost", reason, _witness_of_loss(split, read, final))


def reads_with_final_result(history: ChaosHistory) -> list[Snapshot]:
    jobs = {final.job for final in history.final_reads}
    return [read for read in history.reads if read.job in jobs]


def every_replica_responded(history: ChaosHistory) -> Iterator[Finding]:
    """Each replica answered at least one read during the run."""
    responded = {read.replica for read in history.reads}
    for replica in dict.fromkeys(read.replica for read in history.failed_reads):
        if replica not in responded:
            yield Finding.unknown(messages.never_responded(replica))


def every_final_read_succeeded(history: ChaosHistory) -> Iterator[Finding]:
    """Each replica reported its final result for each job."""
    for read in history.failed_final_reads:
        yield Finding.unknown(messages.final_read_failed(read))


def no_replica_lost_a_split_while_its_redis_was_up(history: ChaosHistory) -> Iterator[Finding]:
    """A replica keeps its splits from one read to the next, unless a fault explains the loss."""
    for earlier, later in undisturbed_read_pairs(history):
        if split := min(earlier.splits_missing_from(later), default=None):
            reason = messages.split_vanished(split, earlier, later)
            yield Finding.violation("vanished", reason, _witness_of_loss(split, earlier, later))


def undisturbed_read_pairs(history: ChaosHistory) -> list[tuple[Snapshot, Snapshot]]:
    """Return the consecutive reads of a replica between which no fault can have cost it data."""
    pairs = []
    for reads in grouped(history.reads, lambda read: (read.replica, read.job)).values():
        for earlier, later in pairwise(reads):
            if not any(_may_cause_loss(fault, earlier, later) for fault in history.faults):
                pairs.append((earlier, later))
    return pairs


def _may_cause_loss(fault: PlannedFault, earlier: Snapshot, later: Snapshot) -> bool:
    # A fault with no known end, such as one whose command failed, can cause loss at any later time.
    until = math.inf if fault.until is None else fault.until
    overlaps = fault.began < later.ended and until > earlier.began
    return overlaps and later.replica in fault.forgetful_replicas


def _witness_of_loss(split: Split, earlier: Snapshot, later: Snapshot) -> list[Operation]:
    return [
        earlier.as_witness(messages.split_is_counted(split)),
        later.as_witness(messages.split_is_missing(split)),
    ]


# Counts.


def no_count_ever_exceeded_its_final_value(history: ChaosHistory) -> Iterator[Finding]:
    """Counts only grow until the files change, so each is positive and at most its final value."""
    final_counts = {final.job: final.counts for final in history.final_reads}
    for read in reads_of_unchanged_files(history):
        for word, count in read.counts.items():
            final_count = final_counts[read.job].get(word, 0)
            if not 0 < count <= final_count:
                reason = messages.impossible_count(word, read, final_count)
                witness = read.as_witness(messages.word_has_count(word, count))
                yield Finding.violation("impossible-count", reason, [witness])


def reads_of_unchanged_files(history: ChaosHistory) -> list[Snapshot]:
    """Return the reads whose counts can be compared with the final ones.

    After a revision, a replica may hold both the old and the new counts of a changed file. If the
    revision removed text, even the earlier counts may exceed the final ones.
    """
    comparable_until: dict[str, float] = {}
    for revision in history.revisions:
        until = -math.inf if revision.may_remove_text else revision.began
        comparable_until[revision.job] = min(until, comparable_until.get(revision.job, math.inf))
    reads = reads_with_final_result(history)
    return [read for read in reads if read.ended < comparable_until.get(read.job, math.inf)]


# Jobs.


def results_match_a_serial_recount(history: ChaosHistory) -> Iterator[Finding]:
    """The final counts and any map-reduce output are the same as when counted in one process."""
    for job in _jobs_with_results(history):
        recount = history.recounts.get(job, NOT_RECOUNTED)
        if recount.verdict == INVALID:
            yield Finding.violation("wrong-result", messages.wrong_results(job))
        elif recount.verdict == UNKNOWN:
            yield Finding.unknown(messages.not_verified(job, recount.reason))


def recounted_jobs(history: ChaosHistory) -> list[str]:
    jobs = _jobs_with_results(history)
    return [job for job in jobs if history.recounts.get(job, NOT_RECOUNTED).verdict != UNKNOWN]


def _jobs_with_results(history: ChaosHistory) -> list[str]:
    """Leave out the jobs that were refused, unless a client has seen results for them."""
    without_results = history.refused_jobs - {read.job for read in history.reads}
    return [job for job in dict.fromkeys(history.jobs) if job not in without_results]


def every_job_finished(history: ChaosHistory) -> Iterator[Finding]:
    """Each job that started comes to an end once the faults are healed."""
    for end in history.job_ends:
        if end.result == FAIL:
            yield Finding.violation("unfinished", messages.about(end.job, end.error))
        elif end.result == UNKNOWN:
            yield Finding.unknown(messages.about(end.job, end.error))


def known_job_ends(history: ChaosHistory) -> list[JobEnd]:
    return [end for end in history.job_ends if end.result != UNKNOWN]


# Hosts.


def every_program_is_ready_again(history: ChaosHistory) -> Iterator[Finding]:
    """The user's programs are ready once the faults are healed."""
    return _problems_on_hosts(history.readiness, "not-ready")


def no_program_exited_unexpectedly(history: ChaosHistory) -> Iterator[Finding]:
    """None of the user's programs exited unless a fault caused it to."""
    return _problems_on_hosts(history.exits, "exited")


def every_fault_healed_cleanly(history: ChaosHistory) -> Iterator[Finding]:
    """No fault is still active, and the hosts are in their provisioned state."""
    return _problems_on_hosts(history.leftovers, "leftover")


def inspected_hosts(inspections: Sequence[Inspection]) -> list[str]:
    return [inspection.host for inspection in inspections if inspection.error is None]


def _problems_on_hosts(inspections: Sequence[Inspection], anomaly: str) -> Iterator[Finding]:
    for inspection in inspections:
        if inspection.error is not None:
            yield Finding.unknown(messages.about(inspection.host, inspection.error))
        for problem in inspection.problems:
            yield Finding.violation(anomaly, problem)


# Faults.


def no_fault_vanished(history: ChaosHistory) -> Iterator[Finding]:
    """Each fault stayed active until it was healed, and each partition of a port met traffic."""
    for fault in history.vanished_faults:
        yield Finding.unknown(fault.description)


def some_fault_took_effect(history: ChaosHistory) -> Iterator[Finding]:
    """If the scenario has any faults, at least one of them was injected."""
    if history.faults and not any(fault.took_effect for fault in history.faults):
        yield Finding.unknown(messages.NO_FAULT_TOOK_EFFECT)
