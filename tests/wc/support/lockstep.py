"""Three real replicas, kept in lockstep with their models.

Each operation is applied to a replica and to its model, and the results are compared. If an
operation is interrupted or races with another, the model cannot tell how far it got. `absorb` then
updates the model from the replica, after checking that no splits were lost or invented.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from tests.wc.support.cluster import Cluster
from tests.wc.support.steps import SteppedReplicas
from tests.wc.support.twin import (
    NAMES,
    ORIGINS,
    Death,
    Memory,
    Twin,
    counts,
    dots,
    join,
    packed,
    sealed_as,
    unsettled,
)
from wc.backends.backend_types import Claim
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.crdt import bitmap
from wc.crdt.compaction import BaseChanged, compact
from wc.crdt.delta_archive import Archive
from wc.crdt.dot_sets import DotSets
from wc.crdt.pn_counter import Dot, PNCounter, apply, retract
from wc.crdt.read_repair import Repairer, Report
from wc.crdt.shared_compaction import SharedCompaction
from wc.jobs.manifests.splits import FileSplit

#: A placeholder split for queue entries. Its file is never read.
SPLIT = FileSplit("/x", 0, 1, 1, 0, "none")

_jobs = itertools.count(1)


class Lockstep:
    """One job on three replicas."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.job = f"lockstep-{next(_jobs)}"
        self.cluster = cluster
        self.twins = {name: Twin(cluster, name, self.job) for name in NAMES}
        self.drivers: dict[str, ReplicaSet] = {}
        self.archives: dict[str, Archive] = {}
        for name in NAMES:
            (folder / self.job / name).mkdir(parents=True)
            self.archives[name] = Archive(folder / self.job / name)

    def driver(self, host: str) -> SteppedReplicas:
        if host not in self.drivers:
            self.drivers[host] = SteppedReplicas(self.cluster, host)
        return self.drivers[host]

    def counter(self, host: str):
        return self.driver(host).counter(self.job, self.archives[host])

    def close(self) -> None:
        for twin in self.twins.values():
            if keys := twin.keys():
                twin.redis.unlink(*keys)
            twin.redis.close()
        for replicas in self.drivers.values():
            replicas.close()

    def of(self, names: Iterable[str]) -> Iterator[Twin]:
        return (self.twins[name] for name in sorted(names))

    def models(self) -> list[Memory]:
        return [twin.model for twin in self.twins.values()]

    # Individual write operations. A worker or driver sends each one to some of the replicas.

    def apply(self, names: Iterable[str], found: list[Dot]) -> None:
        for twin in self.of(names):
            origin = found[0].origin
            fresh = [dot not in twin.model.counts.positive for dot in found]
            pairs = [(dot.seq, packed(dot)) for dot in found]
            assert twin.store.apply(origin, pairs) == fresh
            twin.model = twin.model.join(join(apply(d, counts(d)) for d in found))

    def retract(self, names: Iterable[str], found: list[Dot], with_counts: Iterable[Dot]) -> None:
        """Retract splits, sending the counts only for the splits in ``with_counts``."""
        with_counts, origin = set(with_counts), found[0].origin
        pairs = [(dot.seq, packed(dot) if dot in with_counts else b"") for dot in found]
        for twin in self.of(names):
            model, answers = twin.model, []
            for dot in found:
                if dot in twin.model.counts.negative:
                    answers.append(0)
                elif model.covers(dot) and dot not in with_counts:
                    answers.append(-1)
                else:
                    answers.append(1)
                    twin.model = twin.model.join(retract(dot))
            assert twin.store.retract(origin, pairs) == answers

    def found(self, host: str, wanted: list[Dot]) -> list[Dot]:
        """Make a host search for these splits, check their counts, and return the splits found."""
        origin = wanted[0].origin
        seqs = [dot.seq for dot in wanted]
        known = self.counter(host).find_deltas(origin, seqs)
        for seq, content in known.items():
            assert content == packed(Dot(origin, seq))
        return dots(origin, known)

    def give_up(
        self, names: Iterable[str], dot: Dot, act: Callable[[WorkQueue, Claim], object]
    ) -> None:
        """Claim a split, apply it on these replicas, and then call ``act`` to mark it as failed.

        A split that is already settled cannot be queued, so it is claimed as a speculative copy.
        """
        twin = self.twins[dot.origin]
        queue = WorkQueue(twin.redis, self.job, dot.origin)
        queue.enqueue(dot.origin, [])  # creates the consumer group
        queue.requeue(dot.origin, [(dot.seq, SPLIT)])
        claims = queue.claim("a", 1, [dot.origin])
        self.apply(names, [dot])
        act(queue, (claims or [Claim(dot.origin, dot.origin, "1-1", dot.seq, SPLIT, 0)])[0])
        assert queue.backlog(dot.origin) == 0
        state = twin.model.counts
        if claims and dot not in state.positive and dot not in state.negative:
            self._die(twin, [Death(dot, twin.model.attempts[dot.origin])])
        self.check({*names, dot.origin})

    def _die(self, twin: Twin, deaths: Iterable[Death]) -> None:
        """Record failures in the model, replacing earlier failures of the same splits."""
        new = unsettled(deaths, twin.model.counts)
        dots_of = {death.dot for death in new}
        old = frozenset(death for death in twin.model.dead if death.dot not in dots_of)
        twin.model = replace(twin.model, dead=old | new)

    def _attempt(self, origin: str) -> int:
        return max(model.attempts[origin] for model in self.models())

    def mark_dead(self, names: Iterable[str], found: list[Dot], *, late: bool) -> None:
        """Mark splits as failed in the latest attempt, or in the first one if ``late`` is set."""
        origin = found[0].origin
        attempt = 0 if late else self._attempt(origin)
        error = {"attempt": attempt} if attempt else {}
        for twin in self.of(names):
            twin.store.mark_dead(origin, {dot.seq: error | {"error": "no"} for dot in found})
            known = {death.dot: death.attempt for death in twin.model.dead}
            least = twin.model.attempts[origin]
            news = [Death(d, attempt) for d in found if attempt >= max(least, known.get(d, 0))]
            self._die(twin, news)

    def retry_dead(self, names: Iterable[str], origin: str) -> None:
        attempt = self._attempt(origin) + 1
        for twin in self.of(names):
            gone = {d for d in twin.model.dead if d.dot.origin == origin and d.attempt < attempt}
            assert twin.store.retry_dead(origin, attempt) == len(gone)
            attempts = {**twin.model.attempts, origin: attempt}
            twin.model = replace(twin.model, dead=twin.model.dead - gone, attempts=attempts)

    def seal(self, names: Iterable[str], origin: str, revision: int) -> None:
        for twin in self.of(names):
            twin.store.seal(origin, revision, *sealed_as(origin, revision))
            latest = max(revision, twin.model.sealed[origin])
            twin.model = replace(twin.model, sealed={**twin.model.sealed, origin: latest})

    def rebase(self, names: Iterable[str], origin: str, held: DotSets, base: bytes) -> None:
        """Install a base that was fetched earlier, with the counts of its retracted splits."""
        taken = set(dots(origin, bitmap.members(held.excluded)))
        covered = dots(origin, range(1, held.through + 1))
        for twin in self.of(names):
            model = twin.model
            mine = {dot for dot in model.taken if dot.origin == origin}
            newer = (held.through, taken) != (model.through[origin], mine)
            newer = newer and held.through >= model.through[origin]
            marked = [d for d in covered if d in model.counts.negative and d not in taken]
            known = [(dot.seq, packed(dot)) for dot in marked]
            coordinates = held.through, held.excluded, held.base_digest
            assert twin.store.rebase(origin, base, *coordinates, known) == newer
            if newer:
                inside = PNCounter({dot: counts(dot) for dot in covered}, frozenset(taken))
                twin.model = replace(
                    model.join(inside),
                    through={**model.through, origin: held.through},
                    taken=model.taken - mine | taken,
                )

    def lose_counts(self, name: str, origin: str, kind: str, seqs: Iterable[int]) -> None:
        """Delete a key or some deltas from a replica, and check that the loss is detected."""
        twin = self.twins[name]
        store, model, keys = twin.store, twin.model, twin.store.keys
        separate = dots(origin, store.delta_seqs(origin))
        inside = {d for d in model.counts.positive if d.origin == origin and model.covers(d)}
        gone, marks, through = set[Dot](), set[Dot](), model.through[origin]
        if kind == "deltas":
            twin.redis.hdel(keys.deltas(origin), *seqs)
            gone = {dot for dot in dots(origin, seqs) if dot in model.counts.positive} - inside
        elif kind == "negatives":
            twin.redis.unlink(keys.negatives(origin))
            marks = {dot for dot in model.counts.negative & inside if dot not in model.taken}
        elif kind in ("base", "taken"):
            twin.redis.unlink(getattr(keys, kind)(origin))
            gone, through = inside - set(separate), 0
        elif kind in ("digest", "voids"):
            twin.redis.hdel(getattr(keys, kind), origin)
        else:
            twin.redis.unlink(keys.applied(origin))
        if kind != "deltas" or not inside:  # deltas inside the base could hide the loss
            has_lost_base = through < model.through[origin]
            assert bool(store.status([origin]).lost) == bool(gone or marks or has_lost_base)
        assert store.recheck(origin) == len(gone | marks)
        left = {dot: c for dot, c in model.counts.positive.items() if dot not in gone}
        taken = {dot for dot in model.taken if through or dot.origin != origin}
        twin.model = replace(
            model,
            counts=PNCounter(left, model.counts.negative - marks),
            through={**model.through, origin: through},
            taken=frozenset(taken),
        )

    # Repair and compaction, which involve all replicas.

    def repair(
        self,
        host: str,
        sources: Iterable[str] = NAMES,
        targets: Iterable[str] = NAMES,
    ) -> Report:
        """Run a complete repair, and check that it copied everything it should have."""
        sources, targets = sorted(sources), sorted(targets)
        before = {name: twin.model for name, twin in self.twins.items()}
        report = self.try_repair(host, sources, targets)
        offered = join(before[name].counts for name in sources)
        self.absorb(offered, targets)
        gained = 0
        for twin in self.of(targets):
            now, was = twin.model, before[twin.name]
            gained += _size(now.counts) - _size(was.counts)
            if not any(m.through[o] for m in before.values() for o in ORIGINS):
                assert now.counts == was.counts.merge(offered)
            self._check_spread(now, [before[n] for n in {*sources, *targets}])
        if not any(m.through[o] for m in before.values() for o in ORIGINS):
            assert report.copied == report.missing == gained
        return report

    @staticmethod
    def _check_spread(now: Memory, before: list[Memory]) -> None:
        attempts = {o: max(m.attempts[o] for m in before) for o in ORIGINS}
        assert now.attempts == attempts
        latest: dict[Dot, int] = {}
        for death in itertools.chain.from_iterable(m.dead for m in before):
            latest[death.dot] = max(death.attempt, latest.get(death.dot, 0))
        dead = [Death(dot, n) for dot, n in latest.items() if n >= attempts[dot.origin]]
        assert now.dead == unsettled(dead, now.counts)
        assert now.sealed == {o: max(m.sealed[o] for m in before) for o in ORIGINS}

    def try_repair(
        self, host: str, sources: Iterable[str] = NAMES, targets: Iterable[str] = NAMES
    ) -> Report:
        """Run a repair that may be interrupted, without updating the models."""
        return Repairer(
            self.counter(host), ORIGINS, sources=sorted(sources), targets=sorted(targets)
        ).run()

    def absorb(self, offered: PNCounter, among: Iterable[str] = NAMES) -> None:
        """Update the models from the replicas, and check that every new split is in ``offered``.

        Replicas that are not listed in ``among`` must not have gained any splits.
        """
        among = set(among)
        dead = frozenset().union(*(m.dead for m in self.models()))
        for twin in self.twins.values():
            reading, was = twin.read(), twin.model
            now = reading.memory
            most = was.counts.merge(offered) if twin.name in among else was.counts
            assert was.counts <= now.counts <= most, (
                f"{twin.name}: {describe_change(was, now, most)}"
            )
            assert all(now.through[o] >= was.through[o] for o in ORIGINS), twin.name
            assert now.dead <= dead, twin.name
            assert all(now.sealed[o] >= was.sealed[o] for o in ORIGINS), twin.name
            assert all(now.attempts[o] >= was.attempts[o] for o in ORIGINS), twin.name
            twin.model = now
            twin.check(reading)

    def compact(self, host: str) -> int:
        """Compact a host's replica, and return the number of splits compacted."""
        twin = self.twins[host]
        before, folded = twin.model, 0
        for origin in ORIGINS:
            folded += self._fold_model(twin, origin)
        answer = self.try_compact(host)
        assert answer == folded, f"{host}: folded {answer}, {folded} expected, had {before}"
        return folded

    def _fold_model(self, twin: Twin, origin: str) -> int:
        model = twin.model
        states = [m.counts for m in self.models()]
        common = set.intersection(*(set(s.positive) for s in states))
        through = next(n for n in itertools.count() if Dot(origin, n + 1) not in common)
        both = frozenset.intersection(*(s.negative for s in states))
        longest = max(m.through[origin] for m in self.models())
        for dot in frozenset.union(*(s.negative for s in states)) - both:
            if dot.origin == origin and dot.seq > longest:
                through = min(through, dot.seq - 1)
        gone = {d for d in both if d.origin == origin and d.seq <= through}
        mine = {d for d in model.taken if d.origin == origin}
        if through < longest or mine - gone:
            return 0
        twin.model = replace(
            model,
            through={**model.through, origin: through},
            taken=model.taken - mine | gone,
        )
        return through - model.through[origin]

    def try_compact(self, host: str) -> int | None:
        return compact(self.counter(host), host, ORIGINS)

    # Invariants.

    def check(self, names: Iterable[str] = NAMES) -> None:
        for twin in self.of(names):
            twin.check()

    def converge(self) -> None:
        """Repair the replicas, and check that they end up with all splits and equal digests."""
        self._compare_digests()
        everything = join(m.counts for m in self.models())
        # A split may survive in only one host's archive, so every host takes a turn at repairing.
        for host in NAMES * 2:
            if any(m.counts != everything for m in self.models()):
                self.repair(host)
        assert [m.counts for m in self.models()] == [everything] * len(NAMES)
        again = self.repair("h1")
        assert (again.missing, again.copied, again.bytes) == (0, 0, 0)
        self._compare_digests()

    def _compare_digests(self) -> None:
        said = {name: twin.store.status(ORIGINS).digest for name, twin in self.twins.items()}
        for a, b in itertools.combinations(NAMES, 2):
            same = self.twins[a].model.known == self.twins[b].model.known
            assert (said[a] == said[b]) == same, f"{a}, {b}: {said}"

    def finish(self) -> None:
        self.converge()
        self.compact_all()

    def compact_all(self) -> None:
        """Compact the converged replicas, and check that the compacted deltas were deleted."""
        for host in NAMES:
            self.compact(host)
        for host in NAMES:
            store, through = self.twins[host].store, self.twins[host].model.through
            for origin in ORIGINS:
                kept = [int(seq) for seq in store._redis.hkeys(store.keys.deltas(origin))]
                assert all(seq > through[origin] for seq in kept), f"{host}: {kept}"
                assert not store._redis.hlen(store.keys.negatives(origin)), host
        self.check()


class SharingLockstep(Lockstep):
    """A `Lockstep` whose drivers use shared compaction, and keep partial sums between steps."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self._parts = {n: SharedCompaction(self.counter(n), n, NAMES) for n in NAMES}
        self._least = itertools.cycle((None, 0, 5))

    def try_compact(self, host: str) -> int | None:
        with suppress(BaseChanged):
            self._parts[host].keep()
            return self._parts[host].fold(next(self._least))
        return None

    def compact(self, host: str) -> int:
        # The next host is the keeper, which must archive the splits before they are compacted.
        for name in (NAMES[(NAMES.index(host) + 1) % len(NAMES)], host):
            self.try_compact(name)
        self.absorb(join([]))
        return 0

    def compact_all(self) -> None:
        self._least = itertools.cycle([None])
        # Compact one extra time, because the first attempt might just discard an outdated sum.
        for host in NAMES:
            self.compact(host)
        super().compact_all()


def _size(state: PNCounter) -> int:
    return len(state.positive) + len(state.negative)


def describe_change(was: Memory, now: Memory, most: PNCounter) -> str:
    lost = sorted(was.counts.positive.keys() - now.counts.positive.keys())
    unmarked = sorted(was.counts.negative - now.counts.negative)
    odd = sorted(now.counts.positive.keys() - most.positive.keys())
    marked = sorted(now.counts.negative - most.negative)
    return f"lost splits {lost} and retractions {unmarked}; invented {odd} and retractions {marked}"
