"""Publish counts as a sorted set that users can read with ZREVRANGE.

The set is built under a temporary name and then renamed, so readers never see a partial result. It
is written in small batches to avoid blocking other clients.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

import redis
from redis.client import Pipeline

from wc.backends.backend_types import Extent
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.packer import Encoded
from wc.counts.tally import Tally
from wc.crdt.store import CounterStore

#: Members per ZADD. This takes Redis under 1 ms, or under 5 ms just after a large hash table has
#: doubled and new members touch fresh memory.
SLICE = 250
#: Members per round trip.
TRIP = 40 * SLICE
#: Members per read.
READ_ROWS = 10_000


class Publication(CounterStore):
    """The methods of ResultStore that write and read the published counts."""

    keys: JobKeys

    def publish(
        self, publisher: str, tally: Tally, state: str, limit: int = 0, distinct: int | None = None
    ) -> Extent:
        """Atomically replace the published counts with the most frequent words in ``tally``.

        ``limit`` is the number of words to publish, or 0 for all of them. ``state`` is the digest
        of the splits in the tally, and ``publisher`` identifies the caller. If the tally has
        already been truncated, pass the original number of words as ``distinct``.
        """
        word_count = min(limit, len(tally)) if limit else len(tally)
        if distinct is None:
            distinct = len(tally)
        extent = Extent(word_count, distinct, limit)
        temporary_key = self.keys.publishing(publisher)

        def replace(client: redis.Redis) -> None:
            client.unlink(temporary_key)
            _fill(client, temporary_key, tally, word_count)

            pipe = client.pipeline(transaction=True)
            if word_count:
                pipe.rename(temporary_key, self.keys.counts)
            else:  # Redis has no empty sets, so there is nothing to rename
                pipe.unlink(self.keys.counts)
            self._finish_publishing(pipe, state, extent)

        # Check the circuit breaker only at the start, so that it cannot stop this halfway through.
        self._redis.guarded(replace)
        return extent

    def increment(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add ``counts`` to the published totals in one round trip.

        Unlike the other methods, this is neither atomic nor idempotent. Retrying it adds the counts
        again.
        """
        pipe = self._redis.pipeline(transaction=False)
        for word, count in counts:
            pipe.zincrby(self.keys.counts, count, word)
        pipe.execute()

    def note_published(self, state: str) -> Extent:
        """Mark the published counts as up to date with the digest ``state``.

        This is for jobs whose commits update the published counts directly.
        """
        words = int(self._redis.zcard(self.keys.counts))
        extent = Extent(words, distinct=words, limit=0)
        self._finish_publishing(self._redis.pipeline(transaction=True), state, extent)
        return extent

    def _finish_publishing(self, pipe: Pipeline, state: str, extent: Extent) -> None:
        """Record the digest and extent of the published counts, and execute the transaction."""
        pipe.set(self.keys.published, state)
        pipe.unlink(self.keys.extent)  # in case it has the wrong type
        pipe.hset(self.keys.extent, mapping={"state": state, **extent._asdict()})  # type: ignore[dict-item]
        pipe.execute()

    def extent(self) -> Extent | None:
        """Return how much of the job's result has been published, or None if that is unknown."""
        pipe = self._redis.pipeline(transaction=True)
        self._queue_extent(pipe)
        return self._take_extent(iter(pipe.execute()))

    def _queue_extent(self, pipe: Pipeline) -> None:
        """Add the commands whose replies ``_take_extent`` consumes to a pipeline."""
        pipe.get(self.keys.published)
        pipe.hmget(self.keys.extent, "state", *Extent._fields)

    def _take_extent(self, replies: Iterator[Any]) -> Extent | None:
        published_state = next(replies)
        extent_state, *numbers = next(replies)
        if extent_state is None or extent_state != published_state:
            return None
        return Extent(*map(int, numbers))

    def is_publishing(self, publisher: str) -> bool:
        """Return True if ``publisher`` is currently building a new sorted set."""
        return bool(self._redis.exists(self.keys.publishing(publisher)))

    def published_top(self, limit: int, skip: int = 0) -> list[tuple[str, int]]:
        """Return the ``limit`` most frequent published words, highest count first.

        If ``limit`` is 0, return all published words. The first ``skip`` of them are left out.
        """
        rows = self._redis.zrevrange(self.keys.counts, skip, limit - 1, withscores=True)
        return [(word.decode(), int(count)) for word, count in rows]

    def published(self) -> Iterator[tuple[str, int | float]]:
        """Yield every published word and its count. A non-integer count is yielded as a float.

        Redis stores the counts as doubles, so they are exact only up to 2^53.
        """
        key = self.keys.counts
        start = 0
        while rows := self._redis.zrange(key, start, start + READ_ROWS - 1, withscores=True):
            for word, score in rows:
                count = int(score)
                yield word.decode(), count if count == score else score
            start += len(rows)


def _fill(client: redis.Redis, key: str, tally: Tally, limit: int) -> None:
    """Add the ``limit`` most frequent words to a sorted set, with several ZADDs per round trip.

    The words are in descending order, which Redis inserts three times as fast as unsorted words.
    """
    slices = iter(tally.resp(limit, SLICE))
    slices_per_trip = TRIP // SLICE
    while trip := list(islice(slices, slices_per_trip)):
        pipe = client.pipeline(transaction=False)
        for word_count, encoded_pairs in trip:
            scores_and_words = Encoded(arguments=2 * word_count, data=encoded_pairs)
            pipe.execute_command("ZADD", key, scores_and_words)
        pipe.execute()
