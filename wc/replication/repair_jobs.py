"""Run read repair on demand for one job or all jobs, until there is nothing left to copy."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.core import repairs
from wc.core.files.links import without_secrets
from wc.core.records import RepairResult
from wc.crdt.status import JobStatus
from wc.jobs.spec import JobSpec
from wc.replication.bases.delta_archive import Archive
from wc.replication.job_deletion import known_jobs
from wc.replication.read_repair import Repair
from wc.replication.side_by_side import SideBySide, quiet_statuses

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
    jobs: Path | None = None,
) -> RepairResult:
    """Repair one job, or all jobs if ``job`` is empty.

    If ``check`` is true, the replicas are compared but not changed. ``jobs`` is this host's jobs
    directory, which is searched for archived counts that are no longer on any replica.
    """
    known = known_jobs(replicas)
    specs = _specs(replicas, known, job, register=not check)
    shown = {spec.name: SideBySide(replicas, spec) for spec in _shown(replicas, specs)}
    before = {name: sides.read() for name, sides in shown.items()}
    started = time.monotonic()
    all_names = list(replicas.by_name)
    involved = {
        *(all_names if sources is None else sources),
        *(all_names if targets is None else targets),
    }
    totals = {"compared": 0, "missing": 0, "copied": 0, "left": 0, "bytes": 0, "lost": 0}
    reached = set() if specs else known.keys() & involved
    disputed: list[str] = []
    disputed_bases: list[dict[str, str]] = []
    rounds = 0
    for spec in specs:
        compared = 0
        for _ in range(ROUNDS):
            rounds += 1
            report = Repair(
                replicas,
                spec.name,
                spec.origins,
                sources=sources,
                targets=targets,
                archive=None if jobs is None else Archive(jobs / spec.name),
            ).run(check=check)
            if jobs is not None:
                repairs.note_copied(jobs / spec.name, "read-repair", report.received)
            reached |= report.reached
            compared = max(compared, report.compared)
            for key in ("missing", "copied", "bytes", "lost"):
                totals[key] += getattr(report, key)
            if check or not report.copied:
                break
        disputed += (f"{spec.name} {dot}" for dot in report.disputed)
        disputed_bases += (
            {"job": spec.name, "origin": origin, "input": without_secrets(spec.input)}
            for origin in report.disputed_bases
        )
        totals["compared"] += compared
        totals["left"] += max(0, report.missing - report.copied)
    seconds = time.monotonic() - started
    statuses = [quiet_statuses(replicas, spec) for spec in specs]
    uncounted = sum(min((s.unsettled for s in found.values()), default=0) for found in statuses)
    converged = known.keys() == replicas.by_name.keys() and all(
        _agree(found, replicas.by_name.keys()) for found in statuses
    )
    return {
        "jobs": [spec.name for spec in specs],
        "compared": totals["compared"],
        "missing": totals["missing"],
        "copied": totals["copied"],
        "left": totals["left"],
        "bytes": totals["bytes"],
        "lost": totals["lost"],
        "rounds": rounds,
        "seconds": seconds,
        "before": before,
        "after": before if check else {n: s.read(until_equal=converged) for n, s in shown.items()},
        "uncounted": uncounted,
        "converged": converged and not (totals["lost"] and uncounted),
        "agreed": known.keys() >= involved and all(_agree(found, involved) for found in statuses),
        "reached": sorted(reached),
        "unreachable": sorted(involved - reached),
        "refused": {n: why for n, why in replicas.failure_reasons().items() if n in reached},
        "disputed": disputed,
        "disputed_bases": disputed_bases,
    }


def _specs(
    replicas: ReplicaSet, known: Mapping[str, list[JobSpec]], job: str, *, register: bool
) -> list[JobSpec]:
    """Return the specs that match ``job``, optionally registering them on every replica."""
    jobs: dict[str, JobSpec] = {}
    for specs in known.values():
        jobs |= {spec.name: spec for spec in specs if job in ("", spec.name)}
    if register:
        replicas.ask_all(lambda replica: replica.registry.register(jobs.values()))
    return sorted(jobs.values(), key=lambda spec: (spec.created, spec.name))


def _shown(replicas: ReplicaSet, specs: list[JobSpec]) -> list[JobSpec]:
    found = replicas.ask_all(lambda replica: replica.statuses(specs[-BATCH_JOBS:])).values()
    differing = [s for s in specs[-BATCH_JOBS:] if len({f[s.name].digest for f in found}) > 1]
    return differing[-SHOWN_JOBS:] or specs[-1:]


def _agree(statuses: Mapping[str, JobStatus], names: Collection[str]) -> bool:
    """Return True if all the named replicas responded with identical, intact counts."""
    found = [status for name, status in statuses.items() if name in names]
    digests = {status.digest for status in found}
    return len(found) == len(names) and len(digests) == 1 and not any(s.lost for s in found)
