"""Decode the operations of a chaos run into typed records. Times are seconds since its start."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from faultline.history.operation import OK, Operation
from faultline.testing.chaos.scenario import NONE

#: Marks a revision that may remove text, so that earlier counts may exceed the final counts.
SHRINKS = "shrinks"
#: Prefixes of the errors that a host returns for an unknown job.
NO_SUCH_JOB = ("No job", "This host has no jobs")
#: Stands in for the error of an operation that ended without recording one.
INTERRUPTED = "interrupted"


class Split(NamedTuple):
    """A piece of a job's input, identified by the host that it came from and its number there."""

    host: str
    number: int


@dataclass(frozen=True)
class Snapshot:
    """What a successful read saw of one job on one replica.

    ``bitmaps`` has the numbers of each host's counted splits, as a bitmap in hexadecimal.
    """

    replica: str
    job: str
    began: float
    ended: float
    bitmaps: Mapping[str, str]
    counts: Mapping[str, int]

    def splits_missing_from(self, other: Snapshot) -> Iterator[Split]:
        """Yield the splits that this snapshot has and the other one lacks.

        The bitmaps are compared as integers, because a long stream has thousands of reads with many
        thousands of splits each.
        """
        for host, bitmap in self.bitmaps.items():
            # Split 0 is the leftmost bit, so the bitmaps must have the same length to line up.
            digits = len(bitmap)
            other_bitmap = other.bitmaps.get(host, "")[:digits].ljust(digits, "0")
            counted_here = int(bitmap or "0", 16)
            counted_there = int(other_bitmap or "0", 16)

            missing = counted_here & ~counted_there
            if missing:
                bits = f"{missing:b}".zfill(4 * digits)  # a hexadecimal digit has four bits
                yield from (Split(host, number) for number, bit in enumerate(bits) if bit == "1")

    def as_witness(self, summary: str) -> Operation:
        """Return the read as an operation whose value is a summary of what it saw."""
        return Operation(self.replica, "read", self.job, self.began, self.ended, OK, summary)


@dataclass(frozen=True)
class FailedRead:
    replica: str
    job: str
    began: float
    ended: float
    error: str

    @property
    def was_too_early(self) -> bool:
        """True if the read only failed because the job did not exist yet."""
        return self.error.startswith(NO_SUCH_JOB)


@dataclass(frozen=True)
class PlannedFault:
    """A fault in the scenario, whether it took effect or not.

    - ``began``, ``ended``: when the command that injects it ran.
    - ``until``: when it was due to heal, or None if that is unknown.
    - ``forgetful_replicas``: the replicas that may have lost data because of it.
    """

    kind: str
    command: str
    began: float
    ended: float
    took_effect: bool
    until: float | None
    forgetful_replicas: Sequence[str]


class FailedStep(NamedTuple):
    """A step of the scenario that failed to inject or heal a fault."""

    command: str
    error: str


class VanishedFault(NamedTuple):
    """A fault that ended early or had no effect. ``began`` identifies its `PlannedFault`."""

    description: str
    began: float
    ended: float


class Revision(NamedTuple):
    """A change to a job's input files."""

    job: str
    began: float
    may_remove_text: bool


class JobEnd(NamedTuple):
    """The outcome of waiting for a job. ``result`` is unknown if the job may not have started."""

    job: str
    result: str
    error: str


class Recount(NamedTuple):
    """The verdict of `fab verify` on a job, and its reason if it gave one."""

    verdict: str
    reason: str | None


class Inspection(NamedTuple):
    """The problems on a host after the run. ``error`` is set if it could not be inspected."""

    host: str
    problems: Sequence[str]
    error: str | None


@dataclass
class ChaosHistory:
    """Everything that a chaos run recorded. Each list is in the order of the history."""

    #: False if the workload was "none", which starts no jobs.
    has_workload: bool = True
    #: The clients' reads during the run.
    reads: list[Snapshot] = field(default_factory=list)
    failed_reads: list[FailedRead] = field(default_factory=list)
    #: The reads of every replica after the faults were healed and the jobs had ended.
    final_reads: list[Snapshot] = field(default_factory=list)
    failed_final_reads: list[FailedRead] = field(default_factory=list)

    faults: list[PlannedFault] = field(default_factory=list)
    failed_steps: list[FailedStep] = field(default_factory=list)
    vanished_faults: list[VanishedFault] = field(default_factory=list)

    #: The jobs that the run tried to start, and those that a fault kept from starting.
    jobs: list[str] = field(default_factory=list)
    refused_jobs: set[str] = field(default_factory=set)
    revisions: list[Revision] = field(default_factory=list)
    job_ends: list[JobEnd] = field(default_factory=list)
    recounts: dict[str, Recount] = field(default_factory=dict)
    #: The statistics of the "slow-job" workload.
    figures: dict[str, float] = field(default_factory=dict)

    #: The inspections for programs that are not ready, programs that exited, and leftover faults.
    readiness: list[Inspection] = field(default_factory=list)
    exits: list[Inspection] = field(default_factory=list)
    leftovers: list[Inspection] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def decode(operations: Sequence[Operation]) -> ChaosHistory:
    history = ChaosHistory()
    for operation in operations:
        if operation.process == "nemesis":
            _add_step(history, operation)
        elif operation.kind in ("read", "final"):
            _add_read(history, operation)
        elif operation.kind in ("ready", "exits", "settled"):
            _add_inspection(history, operation)
        elif operation.kind in ("vanished", "note"):
            _add_remark(history, operation)
        else:
            _add_work(history, operation)
    return history


def _add_step(history: ChaosHistory, step: Operation) -> None:
    details = step.value or {}
    if step.result != OK:
        history.failed_steps.append(FailedStep(step.of, details.get("error", INTERRUPTED)))
    if step.kind != "heal":
        fault = PlannedFault(
            kind=step.kind,
            command=step.of,
            began=step.began,
            ended=step.ended,
            took_effect=step.result == OK,
            until=details.get("until"),
            forgetful_replicas=details.get("forgets", ()),
        )
        history.faults.append(fault)


def _add_read(history: ChaosHistory, read: Operation) -> None:
    is_final = read.kind == "final"
    if read.result == OK:
        snapshots = history.final_reads if is_final else history.reads
        bitmaps = read.value["dots"]
        counts = read.value["words"]
        snapshots.append(Snapshot(read.process, read.of, read.began, read.ended, bitmaps, counts))
    else:
        failures = history.failed_final_reads if is_final else history.failed_reads
        failures.append(FailedRead(read.process, read.of, read.began, read.ended, _error(read)))


def _add_inspection(history: ChaosHistory, operation: Operation) -> None:
    if operation.result == OK:
        inspection = Inspection(operation.of, problems=operation.value, error=None)
    else:
        inspection = Inspection(operation.of, problems=(), error=_error(operation))
    lists = {"ready": history.readiness, "exits": history.exits, "settled": history.leftovers}
    lists[operation.kind].append(inspection)


def _add_remark(history: ChaosHistory, remark: Operation) -> None:
    if remark.result != OK:
        return
    if remark.kind == "note":
        history.notes.append(remark.of)
    else:
        fault = VanishedFault(remark.of, began=remark.value["step"], ended=remark.value["ended"])
        history.vanished_faults.append(fault)


def _add_work(history: ChaosHistory, work: Operation) -> None:
    """Add an operation of the workload, such as the start or the end of a job."""
    job = work.of
    if work.kind == NONE:
        history.has_workload = False
    elif work.kind == "start":
        history.jobs.append(job)
    elif work.kind == "refused" and work.result == OK:
        history.refused_jobs.add(job)
    elif work.kind == "revise":
        history.revisions.append(Revision(job, work.began, may_remove_text=work.value == SHRINKS))
    elif work.kind == "end":
        _add_job_end(history, work)
    elif work.kind == "verify" and work.result == OK:
        history.recounts[job] = _recount(work)


def _add_job_end(history: ChaosHistory, end: Operation) -> None:
    job = end.of
    if end.result != OK:
        history.job_ends.append(JobEnd(job, end.result, _error(end)))
        return

    history.job_ends.append(JobEnd(job, OK, error=""))
    if not history.figures:  # only a slow job reports figures
        history.figures = end.value or {}


def _recount(verify: Operation) -> Recount:
    answer = verify.value
    reason = answer.get("reason") or answer.get("error", {}).get("message")
    return Recount(answer["verdict"], reason)


def _error(operation: Operation) -> str:
    """Return why an operation did not succeed. A chaos run records that as its value."""
    return str(operation.value or INTERRUPTED)
