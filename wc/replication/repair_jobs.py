"""The host's side of `fab read-repair`: repair one job or all jobs, and report what happened.

The controller asks one host to run ``repair_jobs``. For each job, it runs ``Repairer.run``
(wc/crdt/read_repair.py) until there is nothing left to copy, and compares the replicas before and
after (side_by_side.py).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from operator import methodcaller

from faultline_common.files.redaction import without_secrets
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt import repair_figures
from wc.crdt.batching import slices
from wc.crdt.read_repair import Repairer, Report
from wc.jobs import repair_logs
from wc.jobs.spec import JobSpec
from wc.protocol.replies import RepairReadings, RepairResult
from wc.replication.job_deletion import distinct_jobs, known_jobs
from wc.replication.side_by_side import Moment, Readings, SideBySide

#: The maximum number of rounds per job. A running job produces new differences in every round.
ROUNDS = 5


@dataclass(frozen=True)
class _JobRepair:
    """What happened to one job."""

    spec: JobSpec
    rounds: list[Report]
    seconds: float
    before: Moment
    after: Moment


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

    identical_jobs = _identical_jobs(replicas, specs[:-1])  # the latest job is always shown
    repairs = {}
    for spec in specs:
        counter = replicas.counter(spec.name)
        repairer = Repairer(counter, spec.origins, sources=sources, targets=targets, audits=True)
        side_by_side = SideBySide(replicas, spec, with_word=spec.name not in identical_jobs)
        if check:
            repairs[spec.name] = _check(spec, repairer, side_by_side)
        else:
            repairs[spec.name] = _copy(spec, repairer, side_by_side, replicas)

    return _reply(replicas, repairs, jobs_by_replica.keys(), sources or (), targets or ())


def _identical_jobs(replicas: ReplicaSet, specs: list[JobSpec]) -> set[str]:
    """Return the jobs that have the same digest on every replica, and so will not be shown."""
    identical = set()
    for batch in slices(specs, BATCH_JOBS):
        statuses = replicas.ask_all(methodcaller("statuses", batch))
        for spec in batch:
            digests = {by_job[spec.name].digest for by_job in statuses.values()}
            if len(digests) == 1 and len(statuses) == len(replicas.all):
                identical.add(spec.name)
    return identical


def _check(spec: JobSpec, repairer: Repairer, side_by_side: SideBySide) -> _JobRepair:
    """Find out what a job's replicas are missing, without changing them."""
    now = side_by_side.compare(earlier=side_by_side.read())
    started = time.monotonic()
    dots = {name: reading.dots for name, reading in now.readings.items()}
    report = repairer.run(check=True, dots=dots)

    _note_lost_counts(now, [report])
    return _JobRepair(spec, [report], time.monotonic() - started, before=now, after=now)


def _copy(
    spec: JobSpec, repairer: Repairer, side_by_side: SideBySide, replicas: ReplicaSet
) -> _JobRepair:
    """Repair a job until a round copies nothing."""
    before = side_by_side.summarize(side_by_side.read())
    started = time.monotonic()
    rounds = []
    for _ in range(ROUNDS):
        report = repairer.run()
        rounds.append(report)
        repair_logs.note_repair(replicas.jobs / spec.name, "read-repair", report.copies)
        if not report.copied:
            break
    seconds = time.monotonic() - started

    _note_lost_counts(before, rounds)
    return _JobRepair(spec, rounds, seconds, before, side_by_side.compare(before.readings))


def _note_lost_counts(moment: Moment, rounds: list[Report]) -> None:
    """Add the lost counts that the repair has found, which a mere reading does not always show."""
    for replica, side in moment.summaries.items():
        side["lost"] = max(side["lost"], sum(report.lost[replica] for report in rounds))


def _reply(
    replicas: ReplicaSet,
    repairs: dict[str, _JobRepair],
    responded: Collection[str],
    sources: Sequence[str],
    targets: Sequence[str],
) -> RepairResult:
    """Describe the repairs of all jobs. ``responded`` has the replicas that listed their jobs."""
    readings = _readings(repairs)
    counts = repair_figures.count([readings], sources, targets)
    read = set(responded).intersection(*readings["after"].values())

    all_replicas = set(replicas.by_name)
    involved = set(sources or all_replicas) | set(targets or all_replicas)
    rounds = [report for repair in repairs.values() for report in repair.rounds]
    reached = set().union(*(report.reached for report in rounds)) if rounds else read & involved
    copies = sum((report.copies for report in rounds), Counter[tuple[str, str]]())
    have_same_counts = all_replicas <= read and _agree(readings, all_replicas)
    needs_recount = counts["lost"] > 0 and counts["uncounted"] > 0
    errors = replicas.failure_reasons()
    unread = {name: errors.get(name, "no answer") for name in sorted(all_replicas - read)}
    refused = {name: error for name, error in errors.items() if name in reached}

    return {
        "jobs": list(repairs),
        **counts,
        **readings,
        "missing": max(counts["missing"], copies.total()),  # a running job keeps opening new gaps
        "copied": copies.total(),
        "copies": [
            {"source": source, "replica": replica, "splits": splits}
            for (source, replica), splits in copies.items()
        ],
        "newer": sum(repair.after.newer for repair in repairs.values()),
        "bytes": sum(report.bytes for report in rounds),
        "rounds": len(rounds),
        "seconds": sum(repair.seconds for repair in repairs.values()),
        "converged": have_same_counts and not needs_recount,
        "agreed": involved <= read and _agree(readings, involved),
        "reached": sorted(reached),
        "unreachable": sorted(involved - reached),
        "unread": unread,
        "refused": refused,
        "disputed": _disputed_splits(repairs),
        "disputed_bases": _disputed_bases(repairs),
    }


def _disputed_splits(repairs: dict[str, _JobRepair]) -> list[str]:
    return [f"{job} {dot}" for job, repair in repairs.items() for dot in repair.rounds[-1].disputed]


def _disputed_bases(repairs: dict[str, _JobRepair]) -> list[dict[str, str]]:
    return [
        {"job": job, "origin": origin, "input": without_secrets(repair.spec.input)}
        for job, repair in repairs.items()
        for origin in repair.rounds[-1].disputed_bases
    ]


def _readings(repairs: dict[str, _JobRepair]) -> RepairReadings:
    readings = RepairReadings(before={}, after={}, dots_before={}, dots_after={}, expected={})
    for job, repair in repairs.items():
        readings["before"][job] = repair.before.summaries
        readings["after"][job] = repair.after.summaries
        readings["dots_before"][job] = repair.before.encoded_dots
        readings["dots_after"][job] = repair.after.encoded_dots
        readings["expected"][job] = _expected_splits(repair.after.readings)
    return readings


def _agree(readings: RepairReadings, replicas: Collection[str]) -> bool:
    """Return True if these replicas ended up with identical, intact counts for every job."""
    return all(
        repair_figures.are_identical([sides[name] for name in replicas])
        for sides in readings["after"].values()
    )


def _expected_splits(readings: Readings) -> dict[str, int]:
    """Return how many splits each origin has queued, less those that have failed."""
    origins = [item for reading in readings.values() for item in reading.status.origins.items()]
    # The latest revision comes last, and so takes precedence.
    origins.sort(key=lambda item: (item[1].sealed_revision, item[1].dead))
    return {name: origin.total - origin.dead for name, origin in origins if origin.total}
