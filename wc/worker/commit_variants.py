"""Count a split with the kernel, and commit its counts in one of several ways.

The default variant commits deltas. The others exist for comparison on a single replica. They update
the published totals directly, and commit an empty delta to mark the split as done. Two of them are
not atomic: if a worker dies partway through, the one that takes over adds the same counts again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from wc.backends.backend_types import Commit
from wc.backends.redis.result_store import ResultStore
from wc.counts import kernel
from wc.counts.tally import new_tally, tally_of
from wc.errors import Unavailable
from wc.jobs.spec import JobSpec
from wc.text import tokenizers
from wc.text.tweets_csv import Part
from wc.worker.count_split import SplitAbandoned
from wc.worker.crash_points import CrashPoints

#: A placeholder delta for splits whose counts went directly into the sorted set.
EMPTY = new_tally().pack()


class Deltas:
    """Commits each split's counts separately. The driver adds them up later."""

    def __init__(self, crash: CrashPoints) -> None:
        self.crash = crash

    def count(
        self,
        store: ResultStore,  # noqa: ARG002 - PerWord needs it
        spec: JobSpec,
        pieces: Iterable[bytes],
        part: Part | None,
    ) -> bytes:
        """Count the words in a split and return the encoded counts.

        SplitAbandoned and any errors from the counting code are propagated.
        """
        return kernel.count(pieces, spec.tokenizer, spec.errors, spec.column, part)

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        """Commit splits from one host. See ResultStore.commit for the arguments and result."""
        return store.commit(origin, commits, settle=settle)


class OneCall(Deltas):
    """Adds a split's counts and marks it as done in a single Redis call.

    If the split is already done, its counts are not added again.
    """

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        return store.commit_increments(origin, commits, settle=settle)


class Pipeline(Deltas):
    """Adds a split's counts in one pipeline, then marks it as done in a separate call."""

    def commit(
        self, store: ResultStore, origin: str, commits: Sequence[Commit], *, settle: bool
    ) -> list[bool]:
        for commit in commits:
            self._increment(store, commit.delta)
        self.crash.at("after-increments")

        empty_commits = [commit._replace(delta=EMPTY) for commit in commits]
        return store.commit(origin, empty_commits, settle=settle)

    def _increment(self, store: ResultStore, delta: bytes) -> None:
        counts = list(tally_of(delta).items())
        if self.crash.armed("between-increments"):  # crash with half of the words added
            half = len(counts) // 2
            store.increment(counts[:half])
            self.crash.at("between-increments")
            counts = counts[half:]
        store.increment(counts)


class PerWord(Deltas):
    """Sends one increment per word while reading a split, then marks the split as done."""

    def count(
        self, store: ResultStore, spec: JobSpec, pieces: Iterable[bytes], part: Part | None
    ) -> bytes:
        try:
            for words in tokenizers.words(pieces, spec.tokenizer, spec.errors, spec.column, part):
                for word in words:
                    store.increment([(word, 1)])
                    self.crash.at("between-increments")
        except Unavailable as error:
            raise SplitAbandoned(str(error)) from error  # retried when the lease has expired
        self.crash.at("after-increments")
        return EMPTY


#: The variants, by the names that job specifications use.
VARIANTS = {"delta": Deltas, "fcall": OneCall, "pipeline": Pipeline, "per-word": PerWord}
