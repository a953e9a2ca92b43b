"""Share a job's total word counts between drivers, so that only one has to compute them.

The totals are stored in chunks, in a Redis hash that expires automatically.
"""

from __future__ import annotations

from typing import Any

#: The sum's time to live in seconds, after the last write and after being withdrawn.
KEPT_SECONDS, LAST_SECONDS = 60, 1
#: The chunk size. Redis can serve other clients between chunks.
PIECE_BYTES = 4 << 20


def write(client: Any, key: str, state: str, packed: bytes, distinct: int) -> None:
    """Implement ResultStore.offer_sum.

    ``state`` is written last, so that readers never use partially written totals.
    """
    client.unlink(key)
    whole = memoryview(packed)
    starts = range(0, len(packed), PIECE_BYTES)
    for number, start in enumerate(starts):
        pipe = client.pipeline(transaction=True)
        pipe.hset(key, number, whole[start : start + PIECE_BYTES])
        pipe.expire(key, KEPT_SECONDS)
        pipe.execute()
    client.hset(key, mapping={"state": state, "pieces": len(starts), "distinct": distinct})


def read(client: Any, key: str, state: str) -> tuple[bytes, int] | None:
    """See ResultStore.offered_sum."""
    if (offered := _offered(client, key, state)) is None:
        return None
    pieces, distinct = offered
    values = [client.hget(key, number) for number in range(pieces)]
    # The sum may have been overwritten while we were reading it.
    whole = None not in values and _offered(client, key, state) == offered
    return (b"".join(values), distinct) if whole else None


def beat(client: Any, key: str) -> None:
    """See ResultStore.note_summing."""
    pipe = client.pipeline(transaction=True)
    pipe.hincrby(key, "beats", 1)
    pipe.expire(key, KEPT_SECONDS)
    pipe.execute()


def note_growing(client: Any, key: str, is_growing: bool) -> None:
    """See ResultStore.note_growing."""
    pipe = client.pipeline(transaction=True)
    pipe.hset(key, "growing", int(is_growing))
    pipe.expire(key, KEPT_SECONDS)
    pipe.execute()


def withdraw(client: Any, key: str) -> None:
    """See ResultStore.withdraw_sum."""
    client.expire(key, LAST_SECONDS)


def _offered(client: Any, key: str, state: str) -> tuple[int, int] | None:
    """Return the number of chunks and the number of distinct words in the shared totals.

    Return None if no totals have been shared for the digest ``state``.
    """
    offered, *numbers = client.hmget(key, "state", "pieces", "distinct")
    # Ignore offers from older versions, which do not include the number of words.
    if offered != state.encode() or None in numbers:
        return None
    pieces, distinct = map(int, numbers)
    return pieces, distinct
