"""Read repair, which compares replicas and copies any splits that they are missing.

Repair asks each reachable replica for a bitmap of its splits. It then fetches each missing split
once and applies it to every replica that lacks it. The cost therefore depends on how much the
replicas differ, not on the size of the job. If the missing splits have already been compacted, the
compacted counts are copied as a whole. If a replica lists a split but has lost its counts, the
split is first marked as missing.

Repair uses the same idempotent merges as commits, so it is safe to interrupt it or to run it
concurrently with workers or another repair.

``Repairer.run`` is called for `fab read-repair` (repair_jobs.py), by the background daemon
(anti_entropy.py) and by drivers (wc/driver/convergence.py). It writes each missing split with
``ResultStore.apply`` (wc/backends/redis/result_store.py), which calls wc/crdt/lua/merge.lua.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from faultline_common.wording import plural
from wc import hold_points
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ReplicaReading
from wc.backends.replica_set import ReplicaSet
from wc.crdt import bitmap
from wc.crdt.batching import BATCH_BYTES, batches
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import OriginStatus
from wc.errors import Unavailable
from wc.replication.damaged_counts import verified_base, verified_deltas
from wc.replication.delta_archive import Archive, search_deltas
from wc.replication.token_bucket import TokenBucket

log = logging.getLogger(__name__)


@dataclass
class Report:
    """The result of a repair.

    - ``reached``: the names of the replicas that took part.
    - ``compared``: the number of splits compared.
    - ``missing``, ``copied``: the numbers of missing and copied splits, summed over all replicas. A
      split and its retraction are counted separately.
    - ``dropped``: the number of missing splits postponed because of the rate limit.
    - ``bytes``: the number of bytes fetched.
    - ``lost``: the number of splits that a replica listed even though their counts were gone.
    - ``disputed``: the splits with conflicting counts, as ORIGIN/seq.
    - ``disputed_bases``: the hosts whose compacted counts differ between replicas.
    - ``copies``: the copied splits by (source, replica). The source "" is this host's archive.
    """

    reached: set[str] = field(default_factory=set)
    compared: int = 0
    missing: int = 0
    copied: int = 0
    dropped: int = 0
    bytes: int = 0
    lost: int = 0
    disputed: list[str] = field(default_factory=list)
    disputed_bases: list[str] = field(default_factory=list)
    copies: Counter[tuple[str, str]] = field(default_factory=Counter)

    def add_copied(self, by_replica: dict[str, int], source: str = "") -> None:
        self.copies.update({(source, name): n for name, n in by_replica.items() if n})
        self.copied += sum(by_replica.values())


@dataclass
class Repairer:
    """A read repair of one job.

    ``sources`` and ``targets`` are replica names and default to all replicas. Optionally, pass this
    host's archive of compacted splits as ``archive``, and a rate limiter as ``bucket``. If
    ``copies`` is False, missing splits are left for a manual repair and are not reported.
    """

    replicas: ReplicaSet
    job: str
    origins: Sequence[str]
    _: KW_ONLY
    sources: Sequence[str] | None = None
    targets: Sequence[str] | None = None
    archive: Archive | None = None
    bucket: TokenBucket | None = None
    copies: bool = True

    def __post_init__(self) -> None:
        self._sources = set(self.replicas.by_name if self.sources is None else self.sources)
        self._targets = set(self.replicas.by_name if self.targets is None else self.targets)
        self._everyone = self._sources | self._targets
        self._report = Report()  # of the current run

    def run(
        self, *, check: bool = False, readings: Mapping[str, ReplicaReading] | None = None
    ) -> Report:
        """Compare the reachable replicas and copy the missing splits.

        If ``check`` is true, nothing is copied. If the caller has already read the replicas, it can
        pass those ``readings`` to be compared.
        """
        self._report = Report()
        self._find_lost(check)
        for origin in self.origins:
            if readings is None:
                have = self._dot_sets(origin)
            else:
                names = readings.keys() & self._everyone
                have = {name: readings[name].dots[origin] for name in names}
            self._repair_origin(origin, have, check)
        if not check:
            self._copy_metadata()
        return self._report

    def _find_lost(self, check: bool) -> None:
        """Find splits whose counts have disappeared from a target replica.

        These splits are added to the report. Unless ``check`` is true, they are also marked as
        missing so that they will be repaired.
        """
        targets = self._involved(self._targets)
        statuses = self.replicas.ask_all(lambda r: r.job(self.job).status(self.origins), targets)
        for name, status in statuses.items():
            for origin in self.origins:
                if lost := status.origins[origin].lost:
                    self._report.lost += lost if check else self._recheck(origin, [name])
        self._report.missing += self._report.lost if check else 0

    def _recheck(self, origin: str, names: Iterable[str]) -> int:
        """Rebuild the split bitmap and digest on each named replica to match its stored counts.

        Returns the number of splits whose counts were lost.
        """
        replicas = self._involved(self._targets.intersection(names))
        lost = self.replicas.ask_all(lambda r: r.job(self.job).recheck(origin), replicas)
        for name, count in lost.items():
            if count:
                splits = plural(count, "split")
                log.warning("%s: %s lost the counts for %s from %s", self.job, name, splits, origin)
        return sum(lost.values())

    def _repair_origin(self, origin: str, have: dict[str, DotSets], check: bool) -> None:
        self._report.reached.update(have)
        applied = bitmap.union([h.applied for h in have.values()])
        self._report.compared += bitmap.count(applied)
        missing = [*self._lacks(have, "applied").values(), *self._lacks(have, "retracted").values()]
        if any(missing) and not self.copies:
            return
        self._report.missing += sum(map(len, missing))
        if not any(missing):
            self._report_disputes(origin, have, check)
            return
        if check:
            return
        hold_points.at("before-copy")
        if self._take_bases(origin, have):
            have = self._dot_sets(origin)
        self._copy_deltas(origin, have)
        if any(self._lacks(have, "retracted").values()):
            self._copy_marks(origin, have)

    def _dot_sets(self, origin: str) -> dict[str, DotSets]:
        involved = self._involved(self._everyone)
        return self.replicas.ask_all(lambda r: r.job(self.job).dot_sets(origin), involved)

    def _lacks(self, have: dict[str, DotSets], side: str) -> dict[str, set[int]]:
        """Return the splits that need to be copied from the source replicas to each target.

        ``side`` selects which splits to compare, either "applied" or "retracted".
        """
        offered = bitmap.union([getattr(have[n], side) for n in have if n in self._sources])
        return {
            name: set(bitmap.members(bitmap.difference(offered, getattr(dots, side))))
            for name, dots in have.items()
            if name in self._targets
        }

    # Dots that every source has compacted, which require copying the whole base.

    def _take_bases(self, origin: str, have: dict[str, DotSets]) -> bool:
        changed = False
        sources = [name for name in sorted(have) if name in self._sources]
        for name, lacks in self._lacks(have, "applied").items():
            separate: set[int] = set().union(*(have[s].available_deltas(lacks) for s in sources))
            if not lacks - separate:
                continue
            if not self._allowed():
                self._report.dropped += len(lacks - separate)
                continue
            source = max(sources, key=lambda s: have[s].through)
            try:
                gained = self._take_base(origin, name, source, have)
            except Unavailable:
                continue  # a replica rolled back or has a newer base, so retry next time
            self._report.add_copied({name: sum(seq <= gained for seq in lacks)}, source)
            changed = changed or gained > 0
        return changed

    def _take_base(self, origin: str, name: str, source: str, have: dict[str, DotSets]) -> int:
        """Copy a host's compacted counts from replica ``source`` to replica ``name``.

        Returns the highest split number included in those counts, or 0 if nothing was copied.
        """
        giver, taker = self.replicas.by_name[source], self.replicas.by_name[name]
        dots, base = verified_base(giver.job(self.job), self.job, origin)
        if base is None:
            return 0
        # The base may include dots that only the target has retracted, so send their counts too.
        marks = bitmap.difference(
            bitmap.truncated(have[name].retracted, dots.through), dots.excluded
        )
        deltas = self._contents(origin, list(bitmap.members(marks)))
        self._moved(len(base) + sum(map(len, deltas.values())))
        done = taker.job(self.job).rebase(origin, base, *dots.base, deltas.items())
        return dots.through if done else 0

    # Dots whose deltas are still available on a source.

    def _copy_deltas(self, origin: str, have: dict[str, DotSets]) -> None:
        lacks = self._lacks(have, "applied")
        missing: set[int] = set().union(*lacks.values())
        for name in sorted(have.keys() & self._sources):
            seqs = sorted(have[name].available_deltas(missing))
            missing.difference_update(seqs)
            self._copy(origin, self.replicas.by_name[name], seqs, lacks)
        if missing and self.archive is not None and self._allowed():
            self._apply(origin, "", self.archive.get(origin, sorted(missing)), lacks)

    def _copy(
        self, origin: str, source: Replica, seqs: list[int], lacks: dict[str, set[int]]
    ) -> None:
        done = 0

        def fetch(batch: list[int]) -> list[bytes | None]:
            nonlocal done
            done += len(batch)
            return verified_deltas(source.job(self.job), self.job, origin, batch)

        try:
            for deltas in batches(seqs, fetch, self._allowed):
                self._apply(origin, source.name, dict(deltas), lacks)
        except Unavailable:
            return  # the next repair copies the rest
        for lacked in lacks.values():
            self._report.dropped += len(lacked.intersection(seqs[done:]))

    def _apply(
        self, origin: str, source: str, deltas: dict[int, bytes], lacks: dict[str, set[int]]
    ) -> None:
        def write(replica: Replica) -> int:
            missing = [(seq, delta) for seq, delta in deltas.items() if seq in lacks[replica.name]]
            return sum(replica.job(self.job).apply(origin, missing)) if missing else 0

        targets = [self.replicas.by_name[name] for name in lacks]
        self._moved(sum(map(len, deltas.values())))
        hold_points.at("before-apply")
        self._report.add_copied(self.replicas.ask_all(write, targets), source)

    # Retracted dots.

    def _copy_marks(self, origin: str, have: dict[str, DotSets]) -> None:
        lacks = self._lacks(have, "retracted")
        if not self._allowed():
            self._report.dropped += sum(map(len, lacks.values()))
            return
        # If a target's base contains the dot, the retraction needs the dot's delta.
        inside = {s for n, seqs in lacks.items() for s in seqs if s <= have[n].through}
        deltas = self._contents(origin, sorted(inside))
        self._moved(sum(map(len, deltas.values())))

        def write(replica: Replica) -> list[int]:
            marks = [(seq, deltas.get(seq, b"")) for seq in sorted(lacks[replica.name])]
            done = replica.job(self.job).retract(origin, marks) if marks else []
            return [seq for (seq, _), result in zip(marks, done, strict=True) if result == 1]

        targets = [self.replicas.by_name[name] for name in lacks]
        sources = sorted(have.keys() & self._sources)
        for name, written in self.replicas.ask_all(write, targets).items():
            for seq in written:
                source = next(s for s in sources if bitmap.contains(have[s].retracted, seq))
                self._report.add_copied({name: 1}, source)
        # Each delta is only archived on two hosts. If we cannot find it, copy a base that already
        # excludes the dot.
        for name, seqs in lacks.items():
            if needed := {s for s in seqs if s <= have[name].through and s not in deltas}:
                self._take_base_without(needed, origin, name, have)

    def _take_base_without(
        self, seqs: set[int], origin: str, name: str, have: dict[str, DotSets]
    ) -> None:
        for source in sorted(have.keys() & self._sources):
            dots = have[source]
            excluded = seqs.intersection(bitmap.members(dots.excluded))
            if excluded and dots.through >= have[name].through:
                with suppress(Unavailable):
                    if self._take_base(origin, name, source, have):
                        self._report.add_copied({name: len(excluded)}, source)
                        return

    # Disputed dots, whose counts differ between replicas.

    def _report_disputes(self, origin: str, have: dict[str, DotSets], check: bool) -> None:
        """Report the splits whose counts differ between replicas that hold the same splits.

        A split should always produce the same counts, so a dispute means that workers disagree or
        that the counts were corrupted in transit. There is no way to tell which counts are right,
        so the driver that owns the splits has them recounted (wc/driver/convergence.py). Compacted
        splits cannot be removed individually, so if one is disputed, the whole job must be rerun.
        """
        seqs, is_unexplained = self._find_disputed(origin, have)
        if is_unexplained and not check:  # a replica may just have lost the key with its digest
            self._report.lost += self._recheck(origin, have)
            seqs, is_unexplained = self._find_disputed(origin, have)
        self._report.disputed += (f"{origin}/{seq}" for seq in seqs)
        if is_unexplained and any(dots.through for dots in have.values()):
            self._report.disputed_bases.append(origin)

    def _find_disputed(self, origin: str, have: dict[str, DotSets]) -> tuple[list[int], bool]:
        """Return the disputed splits that are not compacted, and whether a dispute is unexplained.

        Mismatched digests reveal a dispute, and per-split checksums identify the splits involved.
        If they identify none, either a digest is wrong or the split has already been compacted.
        """
        replicas, job = self.replicas, self.job
        among = [replicas.by_name[name] for name in have]
        statuses = replicas.ask_all(lambda r: r.job(job).status([origin]), among).values()
        if len({s.digest for s in statuses}) < 2 or any(s.lost for s in statuses):
            return [], False
        folded = max(sets.through for sets in have.values())
        common = bitmap.intersection([sets.applied for sets in have.values()])
        seqs = [seq for seq in bitmap.members(common) if seq > folded]
        answers = replicas.ask_all(lambda r: r.job(job).checksums(origin, seqs), among).values()
        disputed = [
            seq
            for seq, *sums in zip(seqs, *answers, strict=True)
            if len({checksum for checksum in sums if checksum}) > 1
        ]
        if disputed:
            return disputed, False
        # The digests could also differ because of a concurrent commit or retraction.
        now = replicas.ask_all(lambda r: r.job(job).dot_sets(origin), among)
        held = {
            (dots.applied.rstrip(b"\0"), dots.retracted.rstrip(b"\0"))
            for dots in (*have.values(), *now.values())
        }
        return [], len(held) == 1

    # Metadata: split totals, manifests and failed splits.

    def _copy_metadata(self) -> None:
        """Copy the newest metadata from any of the replicas to the targets."""
        sources, targets = self._involved(self._everyone), self._involved(self._targets)
        statuses = self.replicas.ask_all(lambda r: r.job(self.job).status(self.origins), sources)
        for origin in self.origins:
            by_source = {name: status.origins[origin] for name, status in statuses.items()}
            self._copy_seal(origin, by_source, targets)
            self._copy_manifest(origin, by_source, targets)
            if attempt := max((s.attempts.get(origin, 0) for s in statuses.values()), default=0):
                self._copy_attempt(origin, attempt, targets)
        self._copy_dead(sources, targets)

    def _copy_seal(
        self, origin: str, statuses: dict[str, OriginStatus], targets: list[Replica]
    ) -> None:
        """Copy a host's total split count to any replica where it is missing or out of date."""
        sealed = {name: -1 if o.total is None else o.revision for name, o in statuses.items()}
        latest = max(sealed, key=lambda name: sealed[name], default=None)
        if latest is not None and (total := statuses[latest].total) is not None:
            revision, retracted = statuses[latest].revision, statuses[latest].retracted_total
            stale = [r for r in targets if sealed.get(r.name, revision) < revision]
            self.replicas.ask_all(
                lambda r: r.job(self.job).seal(origin, revision, total, retracted), stale
            )

    def _copy_manifest(
        self, origin: str, statuses: dict[str, OriginStatus], targets: list[Replica]
    ) -> None:
        """Copy the latest revision of a host's manifest to outdated replicas."""
        copied = {name: o.copied_revision for name, o in statuses.items()}
        latest = max(copied, key=lambda name: copied[name], default="")
        if stale := [r for r in targets if r.name in copied and copied[r.name] < copied[latest]]:
            replicas, job = self.replicas, self.job
            with suppress(Unavailable):
                if (copy := replicas.by_name[latest].job(job).manifest_copy(origin)) is not None:
                    replicas.ask_all(lambda r: r.job(job).keep_manifest(origin, *copy), stale)

    def _copy_attempt(self, origin: str, attempt: int, targets: list[Replica]) -> None:
        """Make the targets clear the failures from before the latest retry of a host's splits."""
        # Update every target, because a failure does not always say which attempt it belongs to.
        self.replicas.ask_all(lambda r: r.job(self.job).retry_dead(origin, attempt), targets)

    def _copy_dead(self, sources: list[Replica], targets: list[Replica]) -> None:
        dead: dict[str, dict[int, Any]] = {origin: {} for origin in self.origins}
        for answer in self.replicas.ask_all(lambda r: r.job(self.job).dead(), sources).values():
            for dot, error in answer.items():
                origin, _, seq = dot.rpartition("/")
                latest = dead.get(origin, {}).get(int(seq), {})
                if origin in dead and error.get("attempt", 0) >= latest.get("attempt", 0):
                    dead[origin][int(seq)] = error

        def mark(replica: Replica) -> None:
            for origin, errors in dead.items():
                if errors:
                    replica.job(self.job).mark_dead(origin, errors)

        self.replicas.ask_all(mark, targets)

    # Helpers.

    def _contents(self, origin: str, seqs: list[int]) -> dict[int, bytes]:
        sources = self._involved(self._everyone)
        return search_deltas(sources, self.job, origin, seqs, self.archive)

    def _allowed(self) -> int:
        """Return how many bytes can be copied now, or 0 if the rate limit has been reached."""
        return BATCH_BYTES if self.bucket is None else self.bucket.left()

    def _moved(self, count: int) -> None:
        self._report.bytes += count
        if self.bucket is not None:
            self.bucket.take(count)

    def _involved(self, names: set[str]) -> list[Replica]:
        return [replica for replica in self.replicas.available() if replica.name in names]
