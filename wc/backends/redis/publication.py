"""Publish counts as a sorted set that users can read with ZREVRANGE.

The set is built under a temporary name and then renamed, so readers never see a partial result. It
is written in small batches to avoid blocking other clients.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice, repeat
from typing import Any

import redis

from wc.backends.api import Extent
from wc.backends.redis.client import GuardedRedis
from wc.backends.redis.keys import JobKeys
from wc.core.word_groups import Group
from wc.counts.kernel import Tally

#: Members per ZADD. This takes Redis under 1 ms, or under 5 ms just after a large hash table has
#: doubled and new members touch fresh memory.
SLICE = 250
#: Members per round trip.
TRIP = 40 * SLICE
#: Members per read.
READ_ROWS = 10_000


def publish(
    client: GuardedRedis,
    keys: JobKeys,
    publisher: str,
    tally: Tally,
    state: str,
    limit: int = 0,
    distinct: int | None = None,
) -> Extent:
    """Implement ResultStore.publish.

    The circuit breaker is checked only at the start, so it cannot stop the operation halfway
    through.
    """
    words = min(limit, len(tally)) if limit else len(tally)
    extent = Extent(words, len(tally) if distinct is None else distinct, limit)
    client.guarded(lambda bare: _publish(bare, keys, publisher, tally, state, extent))
    return extent


def _publish(
    client: redis.Redis, keys: JobKeys, publisher: str, tally: Tally, state: str, extent: Extent
) -> None:
    temporary = keys.publishing(publisher)
    client.unlink(temporary)
    _fill(client, temporary, tally.groups(extent.words))
    pipe: Any = client.pipeline(transaction=True)
    if extent.words:
        pipe.rename(temporary, keys.counts)
    else:
        pipe.unlink(keys.counts)
    _note(pipe, keys, state, extent)
    pipe.execute()


def note(client: redis.Redis, keys: JobKeys, state: str) -> Extent:
    """See ResultStore.note_published."""
    caller: Any = client
    words = int(caller.zcard(keys.counts))
    extent = Extent(words, words, 0)
    pipe: Any = client.pipeline(transaction=True)
    _note(pipe, keys, state, extent)
    pipe.execute()
    return extent


def _note(pipe: Any, keys: JobKeys, state: str, extent: Extent) -> None:
    pipe.set(keys.published, state)
    pipe.unlink(keys.extent)  # in case it has the wrong type
    pipe.hset(keys.extent, mapping={"state": state, **extent._asdict()})


def read(client: redis.Redis, keys: JobKeys) -> Iterator[tuple[str, int | float]]:
    """Yield every published word and its count.

    Redis stores the counts as doubles, so they are exact only up to 2^53.
    """
    reader: Any = client
    start = 0
    while rows := reader.zrange(keys.counts, start, start + READ_ROWS - 1, withscores=True):
        for word, count in rows:
            yield word.decode(), int(count) if count == int(count) else count
        start += len(rows)


def _fill(client: redis.Redis, key: str, groups: Iterable[Group]) -> None:
    """Add words in descending order, which Redis inserts three times as fast as unsorted words."""
    pairs = chain.from_iterable(zip(repeat(b"%d" % count), words) for count, words in groups)
    arguments = chain.from_iterable(pairs)
    while trip := list(islice(arguments, 2 * TRIP)):
        pipe: Any = client.pipeline(transaction=False)
        for start in range(0, len(trip), 2 * SLICE):
            pipe.execute_command("ZADD", key, *trip[start : start + 2 * SLICE])
        pipe.execute()
