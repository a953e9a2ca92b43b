"""Alternative ways to commit a split's counts (docs/labs.md).

The default variant commits a delta, which makes commits idempotent and replicas mergeable. The
other variants exist for comparison on a single replica. They update the published sorted set
directly and settle the split with an empty delta. Two of them are not atomic, so if a worker dies
partway through, the worker that takes over the split adds the same counts again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from wc.backends.api import Commit, Unavailable
from wc.backends.redis.result_store import ResultStore
from wc.counts import kernel
from wc.jobs.spec import JobSpec
from wc.text import tokenizers
from wc.worker.count_split import SplitAbandoned
from wc.worker.crash_points import CrashPoints

#: A placeholder delta for splits whose counts went directly into the sorted set.
EMPTY = kernel.new_tally().pack()


class Deltas:
    """Commits each split as a delta. The driver later builds the sorted set from the deltas."""

    def __init__(self, crash: CrashPoints) -> None:
        self.crash = crash

    def count(
        self,
        store: ResultStore,  # noqa: ARG002 - PerWord needs it
        spec: JobSpec,
        pieces: Iterable[bytes],
    ) -> bytes:
        """Count a split and return its delta. May raise kernel errors or SplitAbandoned."""
        return kernel.count(pieces, spec.rule, spec.errors)

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        """Commit splits from one origin. See ResultStore.commit for the arguments and result."""
        return store.commit(origin, commits, settle=settle)


class OneCall(Deltas):
    """Settles the split and adds its counts in one call, unless the split is already settled."""

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        return store.commit_increments(origin, commits, settle=settle)


class Pipeline(Deltas):
    """Adds the split's counts in one pipeline, then settles the split in another call."""

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        for _, _, delta in commits:
            tally = kernel.new_tally()
            tally.add(delta)
            counts = list(tally.items())
            if self.crash.armed("between-increments"):
                half = len(counts) // 2
                store.increment(counts[:half])
                self.crash.at("between-increments")
                counts = counts[half:]
            store.increment(counts)
        self.crash.at("after-increments")
        settled = [commit._replace(delta=EMPTY) for commit in commits]
        return store.commit(origin, settled, settle=settle)


class PerWord(Deltas):
    """Sends one increment per word while reading the split, then settles the split."""

    def count(self, store: ResultStore, spec: JobSpec, pieces: Iterable[bytes]) -> bytes:
        try:
            for words in tokenizers.words(pieces, spec.rule, spec.errors):
                for word in words:
                    store.increment([(word, 1)])
                    self.crash.at("between-increments")
        except Unavailable as error:
            raise SplitAbandoned(str(error)) from error  # retried when the lease has expired
        self.crash.at("after-increments")
        return EMPTY


def variants(crash: CrashPoints) -> dict[str, Deltas]:
    """Return the commit variants, keyed by the names used in job specifications."""
    return {
        "delta": Deltas(crash),
        "fcall": OneCall(crash),
        "pipeline": Pipeline(crash),
        "per-word": PerWord(crash),
    }
