"""The host's side of `fab read-repair`: repair one job or all jobs, and report what happened.

The controller asks one host to run ``repair_jobs``. For each job, it runs ``Repairer.run``
(wc/crdt/read_repair.py) until there is nothing left to copy, and compares the replicas before and
after (side_by_side.py).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from faultline_common.files.redaction import without_secrets
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt.read_repair import Repairer, Report
from wc.jobs import repair_logs
from wc.jobs.spec import JobSpec
from wc.protocol.replies import CopiedSplits, RepairResult
from wc.replication.job_deletion import distinct_jobs, known_jobs
from wc.replication.side_by_side import Comparison, SideBySide

#: The maximum number of rounds per job. A running job produces new differences in every round.
ROUNDS = 5
#: The maximum number of jobs in the before-and-after comparison.
SHOWN_JOBS = 3


def repair_jobs(
    replicas: ReplicaSet,
    job: str,
    *,
    sources: Sequence[str] | None = None,
    targets: Sequence[str] | None = None,
    check: bool = False,
) -> RepairResult:
    """Repair one job, or all jobs if ``job`` is empty.

    If ``check`` is true, the replicas are compared but not changed.
    """
    jobs_by_replica = known_jobs(replicas)
    specs = [spec for spec in distinct_jobs(jobs_by_replica) if not job or spec.name == job]
    if not check:
        replicas.ask_all(lambda replica: replica.registry.register(specs))

    shown_jobs = _jobs_to_show(replicas, specs)
    repairs = [
        _repair_job(replicas, spec, sources, targets, check=check, is_shown=spec in shown_jobs)
        for spec in specs
    ]

    outcome = _Outcome(
        repairs=repairs,
        all_replicas=set(replicas.by_name),
        involved=_involved_replicas(replicas, sources, targets),
        responded=set(jobs_by_replica),
        errors=replicas.failure_reasons(),
    )
    return outcome.reply()


def _involved_replicas(
    replicas: ReplicaSet, sources: Sequence[str] | None, targets: Sequence[str] | None
) -> set[str]:
    source_names = set(replicas.by_name if sources is None else sources)
    target_names = set(replicas.by_name if targets is None else targets)
    return source_names | target_names


def _jobs_to_show(replicas: ReplicaSet, specs: list[JobSpec]) -> list[JobSpec]:
    """Choose the most recent jobs whose replicas differ, or else the latest job."""
    recent_jobs = specs[-BATCH_JOBS:]
    statuses_by_replica = replicas.ask_all(lambda replica: replica.statuses(recent_jobs))

    differing_jobs = []
    for spec in recent_jobs:
        digests = {statuses[spec.name].digest for statuses in statuses_by_replica.values()}
        if len(digests) > 1:
            differing_jobs.append(spec)

    if differing_jobs:
        return differing_jobs[-SHOWN_JOBS:]
    return specs[-1:]


def _repair_job(
    replicas: ReplicaSet,
    spec: JobSpec,
    sources: Sequence[str] | None,
    targets: Sequence[str] | None,
    *,
    check: bool,
    is_shown: bool,
) -> _JobRepair:
    counter = replicas.counter(spec.name)
    repairer = Repairer(counter, spec.origins, sources=sources, targets=targets, audits=True)
    side_by_side = SideBySide(replicas, spec, is_shown=is_shown)

    if check:
        before = after = side_by_side.compare(earlier=side_by_side.read())
        rounds, seconds = _check(repairer, before)
    else:
        before = side_by_side.summarize(side_by_side.read())
        rounds, seconds = _copy(repairer, replicas.jobs / spec.name)
        after = side_by_side.compare(earlier=before.readings)

    return _JobRepair(spec, rounds, seconds, before, after, was_check=check, is_shown=is_shown)


def _copy(repairer: Repairer, job_folder: Path) -> tuple[list[Report], float]:
    """Repair a job until a round copies nothing. Return the rounds, and the seconds they took."""
    started = time.monotonic()
    rounds = []
    for _ in range(ROUNDS):
        report = repairer.run()
        rounds.append(report)
        repair_logs.note_repair(job_folder, "read-repair", report.copies)
        if not report.copied:
            break
    return rounds, time.monotonic() - started


def _check(repairer: Repairer, comparison: Comparison) -> tuple[list[Report], float]:
    """Like `_copy`, but only find out what the compared replicas are missing."""
    started = time.monotonic()
    dots = {name: reading.dots for name, reading in comparison.readings.items()}
    report = repairer.run(check=True, dots=dots)
    return [report], time.monotonic() - started


@dataclass(frozen=True)
class _JobRepair:
    """What happened to one job."""

    spec: JobSpec
    rounds: list[Report]
    seconds: float
    before: Comparison
    after: Comparison
    was_check: bool
    is_shown: bool

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def last_round(self) -> Report:
        return self.rounds[-1]

    @property
    def compared(self) -> int:
        return max(report.compared for report in self.rounds)

    @property
    def still_missing(self) -> int:
        """The number of missing splits that the last round did not copy."""
        return max(0, self.last_round.missing - self.last_round.copied)

    @property
    def uncounted(self) -> int:
        """The number of splits that are not on any replica yet."""
        readings = self.after.readings.values()
        return min((reading.status.unsettled for reading in readings), default=0)

    def agree(self, replicas: set[str]) -> bool:
        """Return True if all of these replicas responded with identical, intact counts."""
        if not replicas.issubset(self.after.readings):
            return False

        statuses = [self.after.readings[name].status for name in replicas]
        # A check leaves lost counts as they are, and the statuses do not always show them.
        check_found_losses = self.was_check and self.last_round.lost > 0
        if check_found_losses or any(status.lost for status in statuses):
            return False

        have_same_splits = len({status.digest for status in statuses}) == 1
        # Digests do not cover the published totals, which a non-atomic commit can get wrong.
        sample_counts_differ = len(self._sample_counts(replicas)) > 1
        return have_same_splits and not sample_counts_differ

    def _sample_counts(self, replicas: set[str]) -> set[int]:
        """Return the distinct counts that these replicas have for the sample word."""
        counts = [side["count"] for name, side in self.after.summaries.items() if name in replicas]
        return {count for count in counts if count is not None}


@dataclass(frozen=True)
class _Outcome:
    """What happened to all jobs. The properties are described in `RepairResult`."""

    repairs: list[_JobRepair]
    all_replicas: set[str]
    #: The replicas that were sources or targets.
    involved: set[str]
    #: The replicas that listed their jobs.
    responded: set[str]
    #: The latest error from each replica that has failed.
    errors: dict[str, str]

    def reply(self) -> RepairResult:
        rounds = self.rounds
        reached = self.reached
        shown = [repair for repair in self.repairs if repair.is_shown]
        return {
            "jobs": [repair.name for repair in self.repairs],
            "compared": sum(repair.compared for repair in self.repairs),
            "missing": sum(report.missing for report in rounds),
            "copied": sum(report.copied for report in rounds),
            "left": self.still_missing,
            "newer": sum(repair.after.newer for repair in self.repairs),
            "bytes": sum(report.bytes for report in rounds),
            "lost": self.lost,
            "rounds": len(rounds),
            "seconds": sum(repair.seconds for repair in self.repairs),
            "before": {repair.name: repair.before.summaries for repair in shown},
            "after": {repair.name: repair.after.summaries for repair in shown},
            "dots_before": {repair.name: repair.before.encoded_dots for repair in shown},
            "dots_after": {repair.name: repair.after.encoded_dots for repair in shown},
            "copies": self.copies,
            "uncounted": self.uncounted,
            "converged": self.converged,
            "agreed": self._agree(self.involved),
            "reached": sorted(reached),
            "unreachable": sorted(self.involved - reached),
            "refused": self.refused,
            "disputed": self.disputed,
            "disputed_bases": self.disputed_bases,
        }

    @property
    def rounds(self) -> list[Report]:
        return [report for repair in self.repairs for report in repair.rounds]

    @property
    def reached(self) -> set[str]:
        if not self.repairs:
            return self.responded & self.involved
        return {name for report in self.rounds for name in report.reached}

    @property
    def refused(self) -> dict[str, str]:
        reached = self.reached
        return {name: error for name, error in self.errors.items() if name in reached}

    @property
    def lost(self) -> int:
        return sum(report.lost for report in self.rounds)

    @property
    def uncounted(self) -> int:
        return sum(repair.uncounted for repair in self.repairs)

    @property
    def still_missing(self) -> int:
        differing = [repair for repair in self.repairs if not repair.agree(self.involved)]
        return sum(repair.still_missing for repair in differing)

    @property
    def converged(self) -> bool:
        needs_recount = self.lost > 0 and self.uncounted > 0
        return self._agree(self.all_replicas) and not needs_recount

    def _agree(self, replicas: set[str]) -> bool:
        """Return True if all of these replicas responded, and they agree on every job."""
        return replicas <= self.responded and all(repair.agree(replicas) for repair in self.repairs)

    @property
    def copies(self) -> list[CopiedSplits]:
        totals = Counter[tuple[str, str]]()
        for report in self.rounds:
            totals.update(report.copies)
        return [
            {"source": source, "replica": replica, "splits": splits}
            for (source, replica), splits in totals.items()
        ]

    @property
    def disputed(self) -> list[str]:
        return [
            f"{repair.name} {dot}" for repair in self.repairs for dot in repair.last_round.disputed
        ]

    @property
    def disputed_bases(self) -> list[dict[str, str]]:
        return [
            {"job": repair.name, "origin": origin, "input": without_secrets(repair.spec.input)}
            for repair in self.repairs
            for origin in repair.last_round.disputed_bases
        ]
