"""Read several parts of a job's state on one replica in a single transaction.

Workers keep committing between round trips, so the replies to separate calls describe different
sets of splits. Figures that are shown together must therefore come from one Reading.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from wc.backends.api import Extent
from wc.backends.redis.keys import JobKeys
from wc.crdt import status
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import NO_DIGEST, JobStatus


@dataclass(frozen=True)
class Reading:
    """A job's state on one replica at a single moment.

    - ``dots``: the splits that the replica holds, by origin.
    - ``extent``: how much of the result is published (see ResultStore.extent).
    - ``published``: the published counts that were asked for. Unpublished words are left out.
    """

    status: JobStatus
    dots: dict[str, DotSets]
    extent: Extent | None
    published: dict[str, int]


def read(
    pipe: Any, keys: JobKeys, origins: Sequence[str], words: Sequence[str], top: int | None
) -> Reading:
    """Implement ResultStore.read. ``pipe`` is a transaction that starts with a wc_status call."""
    for origin in origins:
        queue_dots(pipe, keys, origin)
    queue_extent(pipe, keys)
    if words:
        pipe.zmscore(keys.counts, words)
    elif top is not None:
        pipe.zrevrange(keys.counts, 0, top - 1, withscores=True)
    replies = iter(pipe.execute())
    job_status = status.parse(next(replies))
    dots = {origin: take_dots(replies) for origin in origins}
    extent = take_extent(replies)
    rows: list[Any] = next(replies, [])
    scores = zip(words, rows, strict=True) if words else ((w.decode(), n) for w, n in rows)
    return Reading(job_status, dots, extent, {w: int(n) for w, n in scores if n is not None})


# Each queue_ function adds commands to a pipeline, and its take_ function consumes their replies.


def queue_dots(pipe: Any, keys: JobKeys, origin: str) -> None:
    pipe.hget(keys.bases, origin)
    for key in (keys.applied(origin), keys.retracted(origin), keys.taken(origin)):
        pipe.get(key)


def take_dots(replies: Iterator[Any]) -> DotSets:
    base, applied, retracted, excluded = islice(replies, 4)
    return DotSets(applied or b"", retracted or b"", excluded or b"", *parse_through(base))


def queue_extent(pipe: Any, keys: JobKeys) -> None:
    pipe.get(keys.published)
    pipe.hmget(keys.extent, "state", *Extent._fields)


def take_extent(replies: Iterator[Any]) -> Extent | None:
    published, (state, *numbers) = islice(replies, 2)
    # Older versions replace the set without updating the extent.
    return Extent(*map(int, numbers)) if state is not None and state == published else None


def parse_through(note: bytes | None) -> tuple[int, str]:
    """Parse a sequence number and a digest that are separated by a space."""
    through, digest = note.decode().split() if note else ("0", NO_DIGEST)
    return int(through), digest
