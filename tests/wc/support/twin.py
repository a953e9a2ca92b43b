"""A real replica, paired with a reference model of what it should contain.

The model is rolled back whenever the replica is. `Twin.check` compares the replica's bitmaps,
digests, totals and word counts with the model.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, reduce
from hashlib import sha1
from typing import Any, NamedTuple

from tests.wc.support.cluster import Cluster
from tests.wc.support.steps import SteppedRedis, Steps, client
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt import bitmap
from wc.crdt.dot_sets import NO_DIGEST
from wc.crdt.merged_view import View
from wc.crdt.pn_counter import Dot, PNCounter
from wc.crdt.status import ReplicaJobStatus

NAMES = ("h1", "h2", "h3")
ORIGINS = ("h1", "h2")


@cache
def counts(dot: Dot) -> Mapping[str, int]:
    """Return a split's counts: two shared words and a unique one. Every sixth split is empty."""
    if dot.seq % 6 == 0:
        return {}
    return {"the": dot.seq, f"w{dot.seq % 3}": 1, f"{dot.origin}-{dot.seq}": 300}


@cache
def packed(dot: Dot) -> bytes:
    return delta.pack(counts(dot))


def dots(origin: str, seqs: Iterable[int]) -> list[Dot]:
    return [Dot(origin, seq) for seq in seqs]


def seqs_of(found: Iterable[Dot], origin: str) -> list[int]:
    return sorted(dot.seq for dot in found if dot.origin == origin)


class Death(NamedTuple):
    """A split that failed permanently, and the attempt in which it failed."""

    dot: Dot
    attempt: int


def _zeros() -> dict[str, int]:
    return dict.fromkeys(ORIGINS, 0)


@dataclass(frozen=True)
class Memory:
    """Everything that one replica knows about a job.

    - ``through``: the last split in each origin's base.
    - ``taken``: the retracted splits that were left out of the bases.
    - ``sealed``: each origin's latest sealed revision.
    - ``attempts``: how many times each origin's failed splits have been retried.
    """

    counts: PNCounter = field(default_factory=PNCounter)
    through: Mapping[str, int] = field(default_factory=_zeros)
    taken: frozenset[Dot] = frozenset()
    dead: frozenset[Death] = frozenset()
    sealed: Mapping[str, int] = field(default_factory=_zeros)
    attempts: Mapping[str, int] = field(default_factory=_zeros)

    @property
    def known(self) -> tuple[Any, ...]:
        """The applied and retracted splits, which together determine the replica's digest."""
        return frozenset(self.counts.positive), self.counts.negative

    def join(self, more: PNCounter) -> Memory:
        now = self.counts.merge(more)
        return replace(self, counts=now, dead=unsettled(self.dead, now))

    def voids(self, origin: str) -> int:
        """Count the splits that were retracted without ever being applied."""
        return len(seqs_of(self.counts.negative - self.counts.positive.keys(), origin))

    def covers(self, dot: Dot) -> bool:
        return dot.seq <= self.through[dot.origin]


def unsettled(deaths: Iterable[Death], known: PNCounter) -> frozenset[Death]:
    """Return the failures, leaving out any whose split has been applied or retracted."""
    return frozenset(
        d for d in deaths if d.dot not in known.positive and d.dot not in known.negative
    )


class Reading(NamedTuple):
    """A replica's state at one moment. ``bases`` has the digest of each origin's base."""

    memory: Memory
    status: ReplicaJobStatus
    bases: dict[str, str]


def sealed_as(origin: str, revision: int) -> tuple[int, int]:
    """Return a revision's split count and retraction count, which are arbitrary but repeatable."""
    return 10 * revision + len(origin), revision


def join(states: Iterable[PNCounter]) -> PNCounter:
    return reduce(PNCounter.merge, states, PNCounter())


def digest(origin: str, known: PNCounter) -> str:
    """Compute an origin's digest as the protocol defines it, or "" if it has no splits."""
    texts = [
        f"{origin}/{s}/".encode() + packed(Dot(origin, s))[4:20]
        for s in seqs_of(known.positive, origin)
    ]
    texts += [f"{origin}/{s}/retracted".encode() for s in seqs_of(known.negative, origin)]
    total = reduce(lambda x, text: x ^ int(sha1(text).hexdigest(), 16), texts, 0)
    return f"{total:040x}" if texts else ""


class Twin:
    """One replica and its model."""

    def __init__(
        self, cluster: Cluster, name: str, job: str, origins: Sequence[str] = ORIGINS
    ) -> None:
        self.name, self.job, self.origins = name, job, origins
        self.steps = Steps()
        self.redis: SteppedRedis = client(cluster, name, self.steps)
        self.store = ResultStore(self.redis, job)
        self.model = Memory()
        self.saved: tuple[Memory, dict[bytes, bytes]] = (Memory(), {})
        self.reset_view()

    def reset_view(self) -> None:
        """Start a new running sum for `watch`."""
        self.view, self.seen = View(self.origins), PNCounter()

    def keys(self) -> list[bytes]:
        return sorted(self.redis.keys("{" + self.job + "}:*"))

    def checkpoint(self) -> None:
        pipe = self.redis.pipeline(transaction=True)
        keys = self.keys()
        for key in keys:
            pipe.dump(key)
        self.saved = (self.model, dict(zip(keys, pipe.execute(), strict=True)))

    def crash(self) -> None:
        """Roll back to the last checkpoint, or lose everything if there is none."""
        self.model, dump = self.saved
        pipe = self.redis.pipeline(transaction=True)
        if keys := self.keys():
            pipe.unlink(*keys)
        for key, value in dump.items():
            pipe.restore(key, 0, value)
        pipe.execute()

    def wipe(self) -> None:
        self.saved = (Memory(), {})
        self.crash()

    def value(self) -> dict[str, int]:
        view = View(self.origins)
        view.refresh(self.store)
        return dict(view.tally.items())

    def read(self) -> Reading:
        """Read the replica's bitmaps and status."""
        state, through, taken, bases = PNCounter(), {}, set(), {}
        for origin in self.origins:
            held = self.store.dot_sets(origin)
            p = dots(origin, bitmap.members(held.applied))
            n = dots(origin, bitmap.members(held.retracted))
            state = state.merge(PNCounter({d: counts(d) for d in p}, frozenset(n)))
            through[origin], bases[origin] = held.through, held.base_digest
            taken |= set(dots(origin, bitmap.members(held.excluded)))
        dead = frozenset(
            Death(Dot(*_parsed(text)), error.get("attempt", 0))
            for text, error in self.store.dead().items()
        )
        status = self.store.status(self.origins)
        sealed = {origin: status.origins[origin].revision for origin in self.origins}
        memory = Memory(state, through, frozenset(taken), dead, sealed, status.attempts)
        return Reading(memory, status, bases)

    def sealed_as(self, origin: str, revision: int) -> tuple[int, int]:
        return sealed_as(origin, revision)

    def check(self, reading: Reading | None = None) -> None:
        """Assert that the replica matches the model. The state is read unless it is passed in."""
        model, reading = self.model, reading or self.read()
        assert reading.memory == model, self.name
        for origin in self.origins:
            status = reading.status.origins[origin]
            inside = [d for d in model.counts.positive if d.origin == origin and model.covers(d)]
            assert (
                status.applied,
                status.retracted,
                status.retracted_unapplied,
                status.dead,
                status.through,
            ) == (
                len(seqs_of(model.counts.positive, origin)),
                len(seqs_of(model.counts.negative, origin)),
                model.voids(origin),
                len(seqs_of([death.dot for death in model.dead], origin)),
                model.through[origin],
            ), f"{self.name}: {origin}"
            if revision := model.sealed[origin]:
                assert (status.total, status.retracted_total) == self.sealed_as(origin, revision)
            assert status.digest == digest(origin, model.counts), f"{self.name}: {origin}"
            base = PNCounter({dot: counts(dot) for dot in inside})
            assert reading.bases[origin] == (digest(origin, base) or NO_DIGEST), self.name
        assert self.value() == model.counts.value(), self.name

    def watch(self) -> None:
        """Update the running sum, and compare it with the model unless splits have been lost."""
        self.view.refresh(self.store)
        if self.seen <= self.model.counts:
            assert dict(self.view.tally.items()) == self.model.counts.value(), self.name
        self.seen = self.seen.merge(self.model.counts)


def _parsed(dot: str) -> tuple[str, int]:
    origin, _, seq = dot.rpartition("/")
    return origin, int(seq)
