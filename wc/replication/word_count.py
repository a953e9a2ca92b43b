"""Count one word in exactly the splits that a reading of a replica lists.

A replica's row in the dashboard and its count therefore describe the same moment.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.counts.delta import DeltaError
from wc.crdt import bitmap
from wc.crdt.dot_sets import DotSets
from wc.crdt.merged_view import WordsView
from wc.errors import Unavailable
from wc.jobs.spec import JobSpec

#: The maximum number of bytes of counts that a paced count adds up per reading.
STEP_BYTES = 4 << 20
#: The maximum number of splits that it adds up per reading.
STEP_SPLITS = 600


@dataclass(frozen=True)
class _JobVersion:
    """What a sum belongs to. A recount can change a split's counts, so it needs a new sum."""

    name: str
    created: float
    recounted: int


class WordCount:
    """The count of one word on one replica. Each reading only adds the splits that are new.

    If ``is_paced`` is true, a large backlog is spread over several readings, so that watching a job
    does not slow it down.
    """

    def __init__(self, word: str, *, is_paced: bool = False) -> None:
        self.word = word
        self._is_paced = is_paced
        self._sum_of: _JobVersion | None = None

    def stored_word(self, spec: JobSpec) -> str:
        """Return the word as the job stores it. Pass this to `ResultStore.read`."""
        return spec.stored_form(self.word)

    def of(self, store: ResultStore, spec: JobSpec, reading: ReplicaReading) -> int | None:
        """Return the word's count in the splits of ``reading``.

        Returns None if the replica no longer has those counts, or if the work is being spread over
        several calls (see ``is_paced``) and has not caught up yet.
        """
        if not reading.status.applied:
            return 0
        if reading.status.lost:
            return None

        word = self.stored_word(spec)
        if not spec.has_deltas or _has_published_count(reading, word):
            return reading.published.get(word, 0)

        version = _JobVersion(spec.name, spec.created, reading.status.recounted)
        if version != self._sum_of:
            self._start_sum(version, spec)
        return self._add_up(store, reading.dots, word)

    def _start_sum(self, version: _JobVersion, spec: JobSpec) -> None:
        self._sum_of = version
        self._view = WordsView(spec.origins, [self.stored_word(spec)])
        self._summed = dict.fromkeys(spec.origins, b"")

    def _add_up(self, store: ResultStore, dots: dict[str, DotSets], word: str) -> int | None:
        """Bring the sum closer to ``dots``, and return the word's count if it has reached them."""
        with suppress(Unavailable, DeltaError):
            step = self._next_step(store, dots) if self._is_paced else dots
            if self._view.refresh_to(store, step) and step == dots:
                return self._view.tally.get(word)
        return None

    def _next_step(self, store: ResultStore, dots: dict[str, DotSets]) -> dict[str, DotSets]:
        """Return ``dots`` without the splits that must wait for a later reading."""
        delta_bytes = store.delta_bytes(list(dots))
        step = {}
        for origin, origin_dots in dots.items():
            postponed = self._postponed(origin, origin_dots, delta_bytes[origin], len(dots))
            included = bitmap.difference(origin_dots.applied, postponed)
            step[origin] = replace(origin_dots, applied=included)
            self._summed[origin] = included
        return step

    def _postponed(self, origin: str, dots: DotSets, delta_bytes: int, origins: int) -> bytes:
        """Return a bitmap of an origin's new splits that do not fit in its share of this step."""
        uncompacted = bitmap.difference(dots.live, dots.in_base)
        share = _splits_per_step(bitmap.count(uncompacted), delta_bytes, origins)

        new_splits = bitmap.difference(uncompacted, self._summed[origin])
        in_this_step = bitmap.from_members(islice(bitmap.members(new_splits), share))
        return bitmap.difference(new_splits, in_this_step)


def _has_published_count(reading: ReplicaReading, word: str) -> bool:
    """Return True if the published counts are current, and either have the word or all words."""
    has_all_words = reading.extent is not None and reading.extent.complete
    return reading.status.is_published and (word in reading.published or has_all_words)


def _splits_per_step(splits: int, size: int, origins: int) -> int:
    """Return one origin's share of a step, given the number and total size of its splits."""
    splits_that_fit = STEP_BYTES * splits // max(1, size)
    return max(1, min(STEP_SPLITS, splits_that_fit) // origins)
