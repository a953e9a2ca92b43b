"""The host's side of `fab read-repair`: repair one job or all jobs, and report what happened.

The controller asks one host to run ``repair_jobs``. For each job, it runs ``Repairer.run``
(wc/crdt/read_repair.py) until there is nothing left to copy, and compares the replicas before and
after.

The comparison shows each replica's digest, how many splits it holds and its count for a sample
word. All three describe the same set of splits, even while workers are committing: the replica is
read once, and the word is then counted in exactly the splits that this reading lists.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from faultline_common import host_speed
from faultline_common.files.redaction import without_secrets
from faultline_common.waiting import attempts
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import DeltaError
from wc.counts.tally import new_tally
from wc.crdt import bitmap, dot_sets
from wc.crdt.read_repair import Repairer, Report
from wc.crdt.status import NO_DIGEST
from wc.errors import Unavailable
from wc.jobs import repair_logs
from wc.jobs.spec import JobSpec
from wc.protocol.replies import RepairResult, Side
from wc.replication.job_deletion import distinct_jobs, known_jobs
from wc.replication.word_count import WordCount

#: The maximum number of rounds per job. A running job produces new differences in every round.
ROUNDS = 5
#: The maximum number of jobs in the before-and-after comparison.
SHOWN_JOBS = 3
#: Skip the word lookup above this size, so that the cost of a repair does not grow with the job.
MAX_LOOKUP_BYTES = 32 << 20
#: How long to wait for a gap between commits, and how often to poll, in seconds.
QUIET_SECONDS, POLL_SECONDS = 0.5, 0.01

#: One reading for each reachable replica, by name.
Readings = Mapping[str, ReplicaReading]


class _Comparison(NamedTuple):
    """The readings to compare, and the number of newly counted splits that they leave out."""

    readings: Readings
    newer: int = 0


@dataclass(frozen=True)
class _Repaired:
    """The outcome for one job.

    The verdict and the rows in ``after`` both come from ``comparison``, so they cannot contradict
    each other. The rows in ``before`` come from ``earlier``.
    """

    rounds: list[Report]
    seconds: float
    comparison: _Comparison
    before: dict[str, Side]
    after: dict[str, Side]
    earlier: Readings
    #: True if a check found lost counts, which the readings do not always show.
    has_lost_counts: bool = False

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
        if len(found) < len(names) or self.has_lost_counts or any(status.lost for status in found):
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
) -> RepairResult:
    """Repair one job, or all jobs if ``job`` is empty.

    If ``check`` is true, the replicas are compared but not changed.
    """
    known = known_jobs(replicas)
    specs = [spec for spec in distinct_jobs(known) if job in ("", spec.name)]
    if not check:
        replicas.ask_all(lambda replica: replica.registry.register(specs))
    shown = _shown(replicas, specs)
    all_names = set(replicas.by_name)
    involved = set(all_names if sources is None else sources)
    involved.update(all_names if targets is None else targets)
    done = {}
    for spec in specs:
        counter, folder = replicas.counter(spec.name), replicas.jobs / spec.name
        repair = Repairer(counter, spec.origins, sources=sources, targets=targets, audits=True)
        sides = _SideBySide(replicas, spec, is_shown=spec in shown)
        done[spec.name] = _check(repair, sides) if check else _repair(repair, sides, folder)
    rounds = [report for one in done.values() for report in one.rounds]
    reached = set().union(*(r.reached for r in rounds)) if specs else known.keys() & involved
    lost = sum(report.lost for report in rounds)
    uncounted = sum(one.uncounted for one in done.values())
    converged = known.keys() == all_names and all(o.agree(all_names) for o in done.values())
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


def _repair(repair: Repairer, sides: _SideBySide, folder: Path) -> _Repaired:
    """Repair one job until a round copies nothing. ``folder`` is its directory on this host."""
    earlier = sides.read()
    before = sides.rows(earlier)
    started, rounds = time.monotonic(), []
    for _ in range(ROUNDS):
        rounds.append(report := repair.run())
        repair_logs.note_repair(folder, "read-repair", report.copies)
        if not report.copied:
            break
    seconds = time.monotonic() - started
    comparison = sides.compare(earlier)
    return _Repaired(rounds, seconds, comparison, before, sides.rows(comparison.readings), earlier)


def _check(repair: Repairer, sides: _SideBySide) -> _Repaired:
    """Find out what one job's replicas are missing, without changing them."""
    comparison = sides.compare(sides.read())
    rows, started = sides.rows(comparison.readings), time.monotonic()
    report = repair.run(check=True, dots={name: r.dots for name, r in comparison.readings.items()})
    seconds = time.monotonic() - started
    return _Repaired(
        [report],
        seconds,
        comparison,
        rows,
        rows,
        comparison.readings,
        has_lost_counts=bool(report.lost),
    )


def _shown(replicas: ReplicaSet, specs: list[JobSpec]) -> list[JobSpec]:
    found = replicas.ask_all(lambda replica: replica.statuses(specs[-BATCH_JOBS:])).values()
    differing = [s for s in specs[-BATCH_JOBS:] if len({f[s.name].digest for f in found}) > 1]
    return differing[-SHOWN_JOBS:] or specs[-1:]


def _dots(readings: Readings) -> dict[str, dict[str, str]]:
    return {name: dot_sets.encode(reading.dots) for name, reading in readings.items()}


class _SideBySide:
    """Reads a job's replicas for comparison, using the same sample word for all of them.

    Unless ``is_shown`` is true, no word is chosen and ``rows`` returns nothing.
    """

    def __init__(self, replicas: ReplicaSet, spec: JobSpec, *, is_shown: bool) -> None:
        self._replicas, self._spec, self._is_shown = replicas, spec, is_shown
        self._word: str | None = None  # the empty word is a valid sample
        self._counts = defaultdict[str, WordCount](lambda: WordCount(self._word or ""))

    def read(self) -> Readings:
        """Read each reachable replica as it is now."""
        for replica in self._replicas.available():
            if self._is_shown and self._word is None:
                with suppress(Unavailable, DeltaError):
                    self._word = self._frequent_word(replica.job(self._spec.name))
        words = [] if self._word is None else [self._word]
        return self._replicas.ask_all(
            lambda replica: replica.job(self._spec.name).read(self._spec.origins, words)
        )

    def compare(self, earlier: Readings) -> _Comparison:
        """Read the replicas again, to find out whether they have caught up with ``earlier``.

        A commit reaches the replicas at slightly different times, so this waits briefly for them to
        agree. A busy job may never leave such a gap. In that case, the splits that were counted
        after ``earlier`` and have not reached every replica yet are left out of the comparison.
        """
        for _ in attempts(host_speed.timeout(QUIET_SECONDS), POLL_SECONDS):
            found = self.read()
            if _are_equal(found) or any(reading.status.settled for reading in found.values()):
                return _Comparison(found)
        return self._without_newer(found, earlier) or _Comparison(found)

    def rows(self, readings: Readings) -> dict[str, Side]:
        """Summarize each reading. The count is None if it is too costly or too late to find."""
        return {
            name: {
                "splits": sum(bitmap.count(dots.live) for dots in reading.dots.values()),
                "word": self._word,
                "count": self._count(name, reading),
                "digest": reading.status.digest,
            }
            for name, reading in readings.items()
            if self._is_shown
        }

    def _without_newer(self, found: Readings, earlier: Readings) -> _Comparison | None:
        """Limit the readings to the splits that all replicas have, if that makes them equal.

        Returns None if a replica still lacks a split that any of them had in ``earlier``.
        """
        common, newer = {}, 0
        for origin in self._spec.origins:
            applied = [reading.dots[origin].applied for reading in found.values()]
            common[origin] = bitmap.intersection(applied)
            due = bitmap.union([reading.dots[origin].applied for reading in earlier.values()])
            if any(bitmap.difference(due, common[origin])):
                return None
            newer += bitmap.count(bitmap.union(applied)) - bitmap.count(common[origin])
        among = [self._replicas.by_name[name] for name in found]
        limited = self._replicas.ask_all(lambda r: self._limit(r, found[r.name], common), among)
        is_equal = limited.keys() == found.keys() and _are_equal(limited)
        return _Comparison(limited, newer) if is_equal else None

    def _limit(
        self, replica: Replica, reading: ReplicaReading, applied: Mapping[str, bytes]
    ) -> ReplicaReading:
        """Return a reading with only the splits in ``applied``, and the digest of those splits."""
        dots, origins = dict(reading.dots), dict(reading.status.origins)
        for origin, kept in applied.items():
            seqs = list(bitmap.members(bitmap.difference(dots[origin].applied, kept)))
            checksums = replica.job(self._spec.name).checksums(origin, seqs)
            digest = origins[origin].digest or NO_DIGEST
            for seq, checksum in zip(seqs, checksums, strict=True):
                digest = dot_sets.xor(digest, dot_sets.checksum_digest(origin, seq, checksum))
            dots[origin] = replace(dots[origin], applied=kept)
            # A replica reports an empty digest for an origin that it has no splits from.
            origins[origin] = replace(origins[origin], digest="" if digest == NO_DIGEST else digest)
        status = replace(reading.status, origins=origins)
        return reading if status == reading.status else ReplicaReading(status, dots, None, {})

    def _count(self, replica: str, reading: ReplicaReading) -> int | None:
        store, status = self._replicas.by_name[replica].job(self._spec.name), reading.status
        if self._word is None:
            return None if status.applied else 0
        is_published = status.published == status.digest and self._word in reading.published
        with suppress(Unavailable):
            if (
                is_published
                or sum(store.delta_bytes(self._spec.origins).values()) <= MAX_LOOKUP_BYTES
            ):
                return self._counts[replica].of(store, self._spec, reading)
        return None

    def _frequent_word(self, store: ResultStore) -> str | None:
        """Pick a frequent word to use when comparing replicas.

        This is normally the top word in the job's published results. If there are no results yet,
        the word is taken from a host's compacted counts or from its first split.
        """
        top, tally = store.published_top(1), new_tally()
        for origin in self._spec.origins:
            if not top and store.base_bytes(origin) <= MAX_LOOKUP_BYTES:
                first = store.base(origin)[1] or store.deltas(origin, [1])[0]
                tally.add(*filter(None, [first]))
                top = tally.top(1)
        return top[0][0] if top else None


def _are_equal(readings: Readings) -> bool:
    return len({reading.status.digest for reading in readings.values()}) <= 1
