"""The host's side of `fab read-repair`: repair one job or all jobs, and report what happened.

The controller asks one host to run ``repair_jobs``. For each job, it runs ``Repair.run``
(read_repair.py) until there is nothing left to copy, and compares the replicas before and after
(side_by_side.py).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.core.files.redaction import without_secrets
from wc.core.replies import RepairResult, Side
from wc.crdt import dot_sets
from wc.jobs import repair_logs
from wc.jobs.spec import JobSpec
from wc.replication.delta_archive import Archive
from wc.replication.job_deletion import distinct_jobs, known_jobs
from wc.replication.read_repair import Repair, Report
from wc.replication.side_by_side import Comparison, Readings, SideBySide

#: The maximum number of rounds per job. A running job produces new differences in every round.
ROUNDS = 5
#: The maximum number of jobs in the before-and-after comparison.
SHOWN_JOBS = 3


@dataclass(frozen=True)
class _Repaired:
    """The outcome for one job.

    The verdict and the rows in ``after`` both come from ``comparison``, so they cannot contradict
    each other. The rows in ``before`` come from ``earlier``.
    """

    rounds: list[Report]
    seconds: float
    comparison: Comparison
    before: dict[str, Side]
    after: dict[str, Side]
    earlier: Readings

    @property
    def left(self) -> int:
        """The number of missing splits that the last round did not copy."""
        return max(0, self.rounds[-1].missing - self.rounds[-1].copied)

    @property
    def uncounted(self) -> int:
        """The number of splits that are not on any replica yet."""
        return min((r.status.unsettled for r in self.comparison.readings.values()), default=0)

    def agree(self, names: Collection[str]) -> bool:
        """Return True if all the named replicas responded with identical, intact counts."""
        found = [r.status for name, r in self.comparison.readings.items() if name in names]
        if len(found) < len(names) or any(status.lost for status in found):
            return False
        # Digests do not cover the published totals, which a non-atomic commit can get wrong.
        counts = {row["count"] for name, row in self.after.items() if name in names} - {None}
        return len({status.digest for status in found}) == 1 and len(counts) <= 1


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
    specs = [spec for spec in distinct_jobs(known) if job in ("", spec.name)]
    if not check:
        replicas.ask_all(lambda replica: replica.registry.register(specs))
    shown = _shown(replicas, specs)
    all_names = list(replicas.by_name)
    involved = {
        *(all_names if sources is None else sources),
        *(all_names if targets is None else targets),
    }
    done = {}
    for spec in specs:
        folder = None if jobs is None else jobs / spec.name
        archive = None if folder is None else Archive(folder)
        repair = Repair(
            replicas, spec.name, spec.origins, sources=sources, targets=targets, archive=archive
        )
        sides = SideBySide(replicas, spec, is_shown=spec in shown)
        done[spec.name] = _check(repair, sides) if check else _repair(repair, sides, folder)
    rounds = [report for one in done.values() for report in one.rounds]
    reached = set().union(*(r.reached for r in rounds)) if specs else known.keys() & involved
    lost = sum(report.lost for report in rounds)
    uncounted = sum(one.uncounted for one in done.values())
    converged = known.keys() == set(all_names) and all(o.agree(all_names) for o in done.values())
    return {
        "jobs": list(done),
        "compared": sum(max(report.compared for report in one.rounds) for one in done.values()),
        "missing": sum(report.missing for report in rounds),
        "copied": sum(report.copied for report in rounds),
        "left": sum(one.left for one in done.values() if not one.agree(involved)),
        "newer": sum(one.comparison.newer for one in done.values()),
        "bytes": sum(report.bytes for report in rounds),
        "lost": lost,
        "rounds": len(rounds),
        "seconds": sum(one.seconds for one in done.values()),
        "before": {spec.name: done[spec.name].before for spec in shown},
        "after": {spec.name: done[spec.name].after for spec in shown},
        "dots_before": {spec.name: _dots(done[spec.name].earlier) for spec in shown},
        "dots_after": {spec.name: _dots(done[spec.name].comparison.readings) for spec in shown},
        "copies": [
            {"source": source, "replica": replica, "splits": splits}
            for (source, replica), splits in sum((r.copies for r in rounds), Counter()).items()
        ],
        "uncounted": uncounted,
        "converged": converged and not (lost and uncounted),
        "agreed": known.keys() >= involved and all(one.agree(involved) for one in done.values()),
        "reached": sorted(reached),
        "unreachable": sorted(involved - reached),
        "refused": {n: why for n, why in replicas.failure_reasons().items() if n in reached},
        "disputed": [f"{job} {dot}" for job, o in done.items() for dot in o.rounds[-1].disputed],
        "disputed_bases": [
            {"job": spec.name, "origin": origin, "input": without_secrets(spec.input)}
            for spec in specs
            for origin in done[spec.name].rounds[-1].disputed_bases
        ],
    }


def _repair(repair: Repair, sides: SideBySide, folder: Path | None) -> _Repaired:
    """Repair one job until a round copies nothing. ``folder`` is its directory on this host."""
    earlier = sides.read()
    before = sides.rows(earlier)
    started, rounds = time.monotonic(), []
    for _ in range(ROUNDS):
        rounds.append(report := repair.run())
        if folder is not None:
            repair_logs.note_repair(folder, "read-repair", report.copies)
        if not report.copied:
            break
    seconds = time.monotonic() - started
    comparison = sides.compare(earlier)
    return _Repaired(rounds, seconds, comparison, before, sides.rows(comparison.readings), earlier)


def _check(repair: Repair, sides: SideBySide) -> _Repaired:
    """Find out what one job's replicas are missing, without changing them."""
    comparison = sides.compare(sides.read())
    rows, started = sides.rows(comparison.readings), time.monotonic()
    report = repair.run(check=True, readings=comparison.readings)
    return _Repaired(
        [report], time.monotonic() - started, comparison, rows, rows, comparison.readings
    )


def _shown(replicas: ReplicaSet, specs: list[JobSpec]) -> list[JobSpec]:
    found = replicas.ask_all(lambda replica: replica.statuses(specs[-BATCH_JOBS:])).values()
    differing = [s for s in specs[-BATCH_JOBS:] if len({f[s.name].digest for f in found}) > 1]
    return differing[-SHOWN_JOBS:] or specs[-1:]


def _dots(readings: Readings) -> dict[str, dict[str, str]]:
    return {name: dot_sets.encode(reading.dots) for name, reading in readings.items()}
