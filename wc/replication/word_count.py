"""Count one word in exactly the splits that a reading of a replica lists.

A replica's row in the dashboard and its count therefore describe the same moment.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from itertools import islice

from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.counts.delta import DeltaError
from wc.crdt import bitmap
from wc.crdt.dot_sets import DotSets
from wc.crdt.merged_view import WordsView
from wc.errors import Unavailable
from wc.jobs.spec import JobSpec
from wc.text.tokenizers import compose

#: How many bytes of counts and how many splits a paced count adds up per reading, at most.
STEP_BYTES, STEP_SPLITS = 4 << 20, 600


class WordCount:
    """The count of one word on one replica. Each reading only adds the splits that are new.

    If ``is_paced`` is true, a large backlog is spread over several readings, so that watching a job
    does not slow it down.
    """

    def __init__(self, word: str, *, is_paced: bool = False) -> None:
        self.word, self._is_paced = word, is_paced
        self._sum_of: tuple[str, float, int] | None = None

    def stored_word(self, spec: JobSpec) -> str:
        """Return the word as the job stores it. Pass this to `ResultStore.read`."""
        return compose(self.word, spec.rules)

    def of(self, store: ResultStore, spec: JobSpec, reading: ReplicaReading) -> int | None:
        """Return the word's count in the splits of ``reading``.

        Returns None if the replica no longer has those counts, or if a paced count is still behind.
        """
        status, word = reading.status, self.stored_word(spec)
        if not status.applied:
            return 0
        if status.lost:
            return None
        is_published = status.published == status.digest
        is_listed = word in reading.published or (reading.extent and reading.extent.complete)
        if not spec.has_deltas or (is_published and is_listed):
            return reading.published.get(word, 0)
        # A recount can change a split's counts, so it needs a new sum.
        if self._sum_of != (job := (spec.name, spec.created, status.stats.get("recounted", 0))):
            self._sum_of, self._view = job, WordsView(spec.origins, [word])
            self._summed = dict.fromkeys(spec.origins, b"")
        with suppress(Unavailable, DeltaError):
            dots = self._next_step(store, reading.dots) if self._is_paced else reading.dots
            if self._view.refresh_to(store, dots) and dots == reading.dots:
                return self._view.tally.get(word)
        return None

    def _next_step(self, store: ResultStore, dots: dict[str, DotSets]) -> dict[str, DotSets]:
        """Return ``dots`` without the splits that must wait for a later reading."""
        step, sizes = {}, store.delta_bytes(list(dots))
        for origin, held in dots.items():
            separate = bitmap.difference(held.live, bitmap.bits_up_to(held.through))
            new = bitmap.difference(separate, self._summed[origin])
            affordable = STEP_BYTES * bitmap.count(separate) // max(1, sizes[origin])
            limit = max(1, min(STEP_SPLITS, affordable) // len(dots))
            first_left = next(islice(bitmap.members(new), limit, None), 8 * len(new))
            left = bitmap.difference(new, bitmap.truncated(new, first_left - 1))
            step[origin] = replace(held, applied=bitmap.difference(held.applied, left))
            self._summed[origin] = step[origin].applied
        return step
