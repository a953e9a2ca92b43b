"""Read a submission's counts from Redis, without trusting the data to be well formed."""

from __future__ import annotations

from itertools import islice
from typing import Any

#: Scores are doubles, which can represent every integer up to this value.
MAX_EXACT_SCORE = 1 << 53
#: How many words to read per request.
BATCH = 10_000


class TooLarge(Exception):
    """Raised when the counts would use too much memory to read."""


def read_counts(redis: Any, name: str, most: int) -> tuple[dict[str, int], str]:
    """Read a submission's word counts from Redis, and return (counts, error message).

    The counts come from the sorted set ``name``. If it does not exist and Redis has exactly one
    sorted set, that set is used instead. If neither is found, the counts are empty.

    The error message is empty if all counts are integers. Raises TooLarge if the set uses more than
    ``most`` bytes, and RedisError if it cannot be read.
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
            counts[word] = int(min(max(score, -MAX_EXACT_SCORE), MAX_EXACT_SCORE))
            if not score.is_integer():
                mistake = f"The count for {word[:50]!a} is {score}, which is not an integer."
    return counts, mistake
