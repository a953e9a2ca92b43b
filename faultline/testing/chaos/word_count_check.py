"""Check the history of a `fab chaos` run, whose times are seconds since its start.

A client on each replica reads the latest job's counted splits and top words during the run, and
makes a final read of every job afterwards. The history also has the steps of the scenario, and what
became of each job. The check needs nothing else, so a saved run can be checked again.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from faultline.history.circumstances import Circumstances
from faultline.history.fault_rules import FAULT_RULES, HOST_RULES
from faultline.history.findings import INVALID, Finding, apply_all
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.verdict import Verdict
from faultline.testing.chaos.scenario import NONE

#: Marks a revision that may remove text, so that earlier counts may exceed the final counts.
SHRINKS = "shrinks"
#: Prefixes of the errors that a host returns for a job that does not exist yet.
NO_SUCH_JOB = ("No job", "This host has no jobs")
#: The key of the only check that applies even if the run has no jobs.
LEFTOVERS = "every fault ends, and leaves nothing"


class Checked(NamedTuple):
    """How many reads, jobs or hosts a check examined, and what it found."""

    examined: int
    findings: Sequence[Finding]

    def reasons(self, verdict: str) -> list[str]:
        return [finding.reason for finding in self.findings if finding.verdict == verdict]


class CountHistory:
    """The operations of a run of the word count. Each list is in the order of the history."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.steps = [operation for operation in operations if operation.process == "nemesis"]
        self.work = [operation for operation in operations if operation.process != "nemesis"]
        self._by_kind = grouped(self.work, attrgetter("kind"))
        self.reads = self.successful("read")
        self.finals = self.successful("final")
        self.failed_reads = [
            read for read in self.unsuccessful("read") if not _error(read).startswith(NO_SUCH_JOB)
        ]

    def all(self, kind: str) -> list[Operation]:
        return self._by_kind.get(kind, [])

    def successful(self, kind: str) -> list[Operation]:
        return [operation for operation in self.all(kind) if operation.result == OK]

    def unsuccessful(self, kind: str) -> list[Operation]:
        return [operation for operation in self.all(kind) if operation.result != OK]

    @property
    def has_workload(self) -> bool:
        return not self.all(NONE)

    @property
    def jobs(self) -> list[str]:
        return [start.of for start in self.all("start")]

    @property
    def figures(self) -> dict[str, float]:
        """The statistics that only the "slow-job" workload reports."""
        return next((end.value for end in self.successful("end") if end.value), {})

    @property
    def faults_by_kind(self) -> dict[str, int]:
        """How many faults of each kind were injected."""
        kinds = [step.kind for step in self.steps if step.result == OK and step.kind != "heal"]
        return dict(Counter(kinds))

    @property
    def failed_steps(self) -> list[str]:
        """The command and the error of each step that failed."""
        failures = []
        for step in self.steps:
            if step.result != OK:
                details = step.value or {}
                failures.append(f"{step.of}: {details.get('error', 'interrupted')}")
        return failures

    @cached_property
    def checks(self) -> dict[str, Checked]:
        """The result of each check, by key. A check that had nothing to examine does not pass."""
        results = {}
        for key, check in CHECKS.items():
            if self.has_workload or key == LEFTOVERS:
                result = check(self)
                is_empty = not (result.examined or result.findings)
                nothing = Checked(0, [Finding.unknown("there was nothing to compare")])
                results[key] = nothing if is_empty else result
        return results

    def client_operations(self) -> list[Operation]:
        """Return the reads without their values, as a client of any other system records them."""
        reads = [*self.all("final"), *self.reads, *self.failed_reads]
        return [
            replace(read, kind="read", value=None, error="" if read.result == OK else _error(read))
            for read in reads
        ]

    def judge(self, circumstances: Circumstances) -> Verdict:
        """Combine the checks with the rules about faults and programs that all histories share."""
        findings = apply_all((*FAULT_RULES, *HOST_RULES), RecordedRun(self.work, circumstances))
        for result in self.checks.values():
            findings += result.findings
        clients = RecordedRun(self.client_operations(), circumstances)
        return Verdict.of_findings(findings, clients, if_valid="all checks passed")


def no_counted_split_was_lost(history: CountHistory) -> Checked:
    """Any split that a client saw as counted is in the final result on every replica.

    The exception is a retracted split, which is not counted again if a fault has lost it.
    """
    # Jepsen's `set-full` checker does the same for sets (https://github.com/jepsen-io/jepsen).
    findings = []
    reads_by_job = grouped(history.reads, attrgetter("of"))
    for final in sorted(history.finals, key=attrgetter("of")):
        first_sightings: dict[str, Operation] = {}  # the first read that had each lost split
        for read in reads_by_job.get(final.of, ()):
            for split in _missing_splits(read, final):
                first_sightings.setdefault(split, read)
        for split, read in first_sightings.items():
            reason = (
                f"{read.of}: {split} was counted at {read.ended:.1f} s on {read.process}, but is"
                f" missing from the final result on {final.process}"
            )
            findings.append(Finding.violation("lost", reason, _witness(split, read, final)))

    responding_replicas = {read.process for read in history.reads}
    for replica in dict.fromkeys(read.process for read in history.unsuccessful("read")):
        if replica not in responding_replicas:
            findings.append(Finding.unknown(f"{replica} never responded"))
    for read in history.unsuccessful("final"):
        reason = f"the final read of {read.of} failed on {read.process}: {_error(read)}"
        findings.append(Finding.unknown(reason))

    finished_jobs = {final.of for final in history.finals}
    return Checked(sum(read.of in finished_jobs for read in history.reads), findings)


def no_replica_lost_a_split(history: CountHistory) -> Checked:
    """A replica keeps its splits from one read to the next, unless a fault explains the loss."""
    findings = []
    examined = 0
    for reads in grouped(history.reads, attrgetter("process", "of")).values():
        for earlier, later in pairwise(reads):
            if any(_may_cause_loss(step, earlier, later) for step in history.steps):
                continue
            examined += 1
            if split := next(_missing_splits(earlier, later), None):
                reason = (
                    f"{later.of}: {later.process} had {split} at {earlier.ended:.1f} s but not at"
                    f" {later.ended:.1f} s, although no fault affected its Redis"
                )
                witness = _witness(split, earlier, later)
                findings.append(Finding.violation("vanished", reason, witness))
    return Checked(examined, findings)


def no_count_exceeded_its_final_value(history: CountHistory) -> Checked:
    """Counts only grow until the files change, so each is positive and at most its final value.

    After a revision, a replica may hold both the old and the new counts of a changed file. If the
    revision removed text, even the earlier counts may exceed the final ones.
    """
    final_counts = {final.of: final.value["words"] for final in history.finals}
    comparable_until = dict.fromkeys(final_counts, math.inf)
    for revision in history.all("revise"):
        until = -math.inf if revision.value == SHRINKS else revision.began
        comparable_until[revision.of] = min(until, comparable_until.get(revision.of, -math.inf))
    reads = [
        read for read in history.reads if read.ended < comparable_until.get(read.of, -math.inf)
    ]

    findings = []
    for read in reads:
        for word, count in read.value["words"].items():
            final_count = final_counts[read.of].get(word, 0)
            if not 0 < count <= final_count:
                reason = (
                    f"{read.of}: {read.process} reported a count of {count} for {word!r} at"
                    f" {read.ended:.1f} s, but the final count is {final_count}"
                )
                witness = replace(read, value=f"{word} has a count of {count}")
                findings.append(Finding.violation("impossible-count", reason, [witness]))
    return Checked(len(reads), findings)


def results_match_a_serial_recount(history: CountHistory) -> Checked:
    """The final counts and any map-reduce output are the same as when counted in one process.

    A job that a fault kept from starting needs no results, unless a client has seen some.
    """
    refused_jobs = {refusal.of for refusal in history.successful("refused")}
    excused_jobs = refused_jobs - {read.of for read in history.reads}
    recounts = {recount.of: recount.value for recount in history.successful("verify")}

    findings = []
    examined = 0
    for job in dict.fromkeys(history.jobs):
        if job in excused_jobs:
            continue
        recount = recounts.get(job, {"verdict": UNKNOWN})
        if recount["verdict"] == UNKNOWN:
            reason = recount.get("reason") or recount.get("error", {}).get("message")
            findings.append(Finding.unknown(f"{job}: {reason or 'not verified'}"))
            continue
        examined += 1
        if recount["verdict"] == INVALID:
            reason = f"{job}: the counts do not match a serial recount"
            findings.append(Finding.violation("wrong-result", reason))
    return Checked(examined, findings)


def every_job_finished(history: CountHistory) -> Checked:
    """Each job that started comes to an end once the faults are healed."""
    findings = []
    for end in history.unsuccessful("end"):
        reason = f"{end.of}: {_error(end)}"
        if end.result == FAIL:
            findings.append(Finding.violation("unfinished", reason))
        else:  # the job may never have started
            findings.append(Finding.unknown(reason))
    return Checked(sum(end.result != UNKNOWN for end in history.all("end")), findings)


def every_fault_healed_cleanly(history: CountHistory) -> Checked:
    """No fault is still active, and the hosts are in their provisioned state."""
    findings = []
    for inspection in history.all("settled"):
        if inspection.result == OK:
            findings += [Finding.violation("leftover", problem) for problem in inspection.value]
        else:
            findings.append(Finding.unknown(f"{inspection.of}: {_error(inspection)}"))
    return Checked(len(history.successful("settled")), findings)


#: The checks, by their keys in the JSON output of `fab chaos` and `fab check`.
CHECKS: dict[str, Callable[[CountHistory], Checked]] = {
    "every split that was seen counted is in the end": no_counted_split_was_lost,
    "no replica loses a split while its Redis lives": no_replica_lost_a_split,
    "no count is ever above the last one": no_count_exceeded_its_final_value,
    "results are those of a serial recount": results_match_a_serial_recount,
    "every job comes to its end": every_job_finished,
    LEFTOVERS: every_fault_healed_cleanly,
}


def _missing_splits(read: Operation, other: Operation) -> Iterator[str]:
    """Name the splits that one read has, and that another neither has nor knows to be retracted.

    A read has each host's counted splits as a bitmap in hexadecimal. They are compared as integers,
    because a long stream has thousands of reads with many thousands of splits each.
    """
    for host, bitmap in read.value["dots"].items():
        digits = len(bitmap)
        missing = int(bitmap or "0", 16)
        for bitmaps in (other.value["dots"], other.value.get("retracted", {})):
            # Split 0 is the leftmost bit, so the bitmaps must have the same length to line up.
            aligned = bitmaps.get(host, "")[:digits].ljust(digits, "0")
            missing &= ~int(aligned or "0", 16)
        if missing:
            bits = f"{missing:b}".zfill(4 * digits)  # a hexadecimal digit has four bits
            yield from (f"split {host}/{number}" for number, bit in enumerate(bits) if bit == "1")


def _may_cause_loss(step: Operation, earlier: Operation, later: Operation) -> bool:
    if step.kind == "heal":
        return False
    # A fault with no known end, such as one whose command failed, can cause loss at any later time.
    details = step.value or {}
    until = details.get("until", math.inf)
    overlaps = step.began < later.ended and until > earlier.began
    return overlaps and later.process in details.get("forgets", ())


def _witness(split: str, earlier: Operation, later: Operation) -> list[Operation]:
    return [
        replace(earlier, value=f"{split} is counted"),
        replace(later, kind="read", value=f"{split} is missing"),
    ]


def _error(operation: Operation) -> str:
    """Return why an operation did not succeed. The word count records that as its value."""
    return str(operation.value or "interrupted")
