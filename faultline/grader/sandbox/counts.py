"""Find the counts of a submission in its Redis, whatever it has stored there."""

from __future__ import annotations

from itertools import islice
from typing import Any

#: Largest integer up to which a score can be every integer.
MOST = 1 << 53
#: Number of words that are read at a time.
BATCH = 10_000


class TooLarge(Exception):
    """The counts are not read, because they take too much memory."""


def read_counts(redis: Any, name: str, most: int) -> tuple[dict[str, int], str]:
    """Return the counts in the sorted set ``name``, or in the only one that there is; {} if none.

    The second value names a count that is no integer, "" if all are. Raises RedisError, and
    TooLarge if the set takes more than ``most`` bytes.
    """
    key = name.encode(errors="surrogateescape")
    if redis.type(key) != b"zset":
        sets = list(islice(redis.scan_iter(_type="zset", count=1000), 2))
        if len(sets) != 1:
            return {}, ""
        (key,) = sets
    if (size := redis.memory_usage(key, samples=0)) > most:
        raise TooLarge(f"The sorted set uses {size >> 20} MB, but the limit is {most >> 20} MB.")
    counts, mistake = {}, ""
    for first in range(0, redis.zcard(key), BATCH):
        for member, score in redis.zrange(key, first, first + BATCH - 1, withscores=True):
            word = member.decode(errors="surrogateescape")
            counts[word] = int(min(max(score, -MOST), MOST))
            if not score.is_integer():
                mistake = f"The count for {word[:50]!a} is {score}, which is not an integer."
    return counts, mistake
