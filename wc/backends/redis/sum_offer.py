"""The sum of a job that the sum leader offers to other drivers: a hash of pieces that expires."""

from __future__ import annotations

from typing import Any

#: Seconds until a sum expires after the last write, and after it is withdrawn.
KEPT_SECONDS, LAST_SECONDS = 60, 1
#: Size of a piece. Redis serves other clients between two pieces.
PIECE_BYTES = 4 << 20


def write(client: Any, key: str, state: str, packed: bytes, distinct: int) -> None:
    """See ResultStore.offer_sum. ``state`` is written last, so that no partial sum is offered."""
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
    # Another sum may have been written over it meanwhile.
    whole = None not in values and _offered(client, key, state) == offered
    return (b"".join(values), distinct) if whole else None


def beat(client: Any, key: str) -> None:
    """See ResultStore.note_summing."""
    pipe = client.pipeline(transaction=True)
    pipe.hincrby(key, "beats", 1)
    pipe.expire(key, KEPT_SECONDS)
    pipe.execute()


def withdraw(client: Any, key: str) -> None:
    """See ResultStore.withdraw_sum."""
    client.expire(key, LAST_SECONDS)


def _offered(client: Any, key: str, state: str) -> tuple[int, int] | None:
    """Return the number of pieces and of distinct words; None without an offer for ``state``."""
    offered, *numbers = client.hmget(key, "state", "pieces", "distinct")
    # An earlier version does not write the number of words: ignore its offer.
    if offered != state.encode() or None in numbers:
        return None
    pieces, distinct = map(int, numbers)
    return pieces, distinct
