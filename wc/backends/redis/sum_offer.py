"""Share a job's total word counts between drivers, so that only one has to compute them.

The totals are stored in chunks, in a Redis hash that expires automatically.
"""

from __future__ import annotations

from typing import Any

import redis

from wc.backends.redis.keys import JobKeys

#: The sum's time to live after the last write, in seconds.
KEPT_SECONDS = 60
#: Its time to live after it is withdrawn, in seconds.
LAST_SECONDS = 1
#: The chunk size. Redis can serve other clients between chunks.
PIECE_BYTES = 4 << 20


class SumOffer:
    """The totals of one job that a driver shares through its replica (wc/driver/publisher.py)."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        self._redis: Any = client  # redis-py's types do not know that our replies are bytes
        self._key = JobKeys(job).sum

    def write(self, state: str, packed: bytes, distinct: int) -> None:
        """Share the job's total word counts with the other drivers.

        ``state`` is the digest of the splits that were added up. ``packed`` may hold only the most
        frequent words, so ``distinct`` gives the number of distinct words in the full result. The
        shared counts expire after a minute, even if this driver dies.
        """
        self._redis.unlink(self._key)

        whole = memoryview(packed)
        starts = range(0, len(packed), PIECE_BYTES)
        for number, start in enumerate(starts):
            self._write_expiring("HSET", number, whole[start : start + PIECE_BYTES])

        # Write the state last, so that readers never use partially written totals.
        fields = {"state": state, "pieces": len(starts), "distinct": distinct}
        self._redis.hset(self._key, mapping=fields)

    def read(self, state: str) -> tuple[bytes, int] | None:
        """Return the shared word counts, and the number of distinct words.

        Return None if no counts were shared, or if their digest does not match ``state``.
        """
        header_fields = ("state", "pieces", "distinct")
        header = self._redis.hmget(self._key, header_fields)
        if None in header:  # nothing was shared
            return None

        offered_state, piece_count, distinct = header
        if offered_state != state.encode():
            return None

        pieces = [self._redis.hget(self._key, number) for number in range(int(piece_count))]

        # The counts may have been overwritten while we were reading them.
        if None in pieces or self._redis.hmget(self._key, header_fields) != header:
            return None
        return b"".join(pieces), int(distinct)

    def withdraw(self) -> None:
        """Make the shared counts expire in one second, which gives readers time to finish.

        Otherwise they expire long after the job finishes, which triggers an extra Redis checkpoint.
        A driver that does not read them in time computes its own totals.
        """
        self._redis.expire(self._key, LAST_SECONDS)

    def beat(self) -> None:
        """Send a heartbeat to show that this host's driver is still adding up the counts."""
        self._write_expiring("HINCRBY", "beats", 1)

    def beats(self) -> int:
        """Return the number of heartbeats so far."""
        return int(self._redis.hget(self._key, "beats") or 0)

    def note_growing(self, is_growing: bool) -> None:
        """Tell the other drivers whether the vocabulary grows too fast for compaction to help."""
        self._write_expiring("HSET", "growing", int(is_growing))

    def is_growing(self) -> bool:
        """Return the value passed to ``note_growing``, or False if it has expired."""
        return bool(self._redis.hget(self._key, "growing") == b"1")

    def _write_expiring(self, command: str, field: str | int, value: int | memoryview) -> None:
        pipe = self._redis.pipeline(transaction=True)
        pipe.execute_command(command, self._key, field, value)
        pipe.expire(self._key, KEPT_SECONDS)
        pipe.execute()
