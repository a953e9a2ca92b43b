"""Generate simulated register histories for benchmarking and testing the checker."""

from __future__ import annotations

import heapq
import random
from collections.abc import Iterator

from faultline.history.operation import FAIL, OK, UNKNOWN, Operation

#: The mean one-way latency between a client and the register, in seconds.
LATENCY = 0.002


def history(
    length: int, clients: int, unanswered: int = 0, values: int = 0, seed: int = 1
) -> list[Operation]:
    """Generate a linearizable history of 50% reads, 25% writes and 25% compare-and-swaps.

    ``values`` is the number of distinct values, or 0 to give every update a unique value.
    ``unanswered`` is the number of updates that get no response. About half of them still take
    effect.
    """
    chance = random.Random(seed)
    operations = [one for _, one in sorted(_calls(length, clients, chance), key=lambda c: c[0])]
    changes = [one for one in operations if one.kind != "read"]
    for one in chance.sample(changes, unanswered):
        one.result = UNKNOWN
    current = None
    last_read: dict[str, int | None] = {}
    for number, one in enumerate(operations, 1):
        if one.kind == "read":
            one.value = last_read[one.process] = current
            continue
        old = (
            current if one.kind == "write" or chance.random() < 0.3 else last_read.get(one.process)
        )
        new = chance.randrange(values) if values else number
        one.value = new if one.kind == "write" else [old, new]
        if old != current and one.result == OK:
            one.result = FAIL
        elif old == current and (one.result == OK or chance.random() < 0.5):
            current = new
    return sorted(operations, key=lambda one: one.ended)


def make_stale(operations: list[Operation]) -> Operation:
    """Pick a read near the end of the history, give it a stale value, and return it."""
    reads = [one for one in operations if one.kind == "read"]
    early, late = reads[len(reads) // 10], reads[len(reads) * 9 // 10]
    late.value = early.value
    return late


def _calls(length: int, clients: int, chance: random.Random) -> Iterator[tuple[float, Operation]]:
    """Simulate clients that send requests back to back, yielding (time, operation) pairs.

    The time is when the operation takes effect. The caller fills in each operation's value.
    """
    free = [(1.8e9, f"client-{number}") for number in range(clients)]
    for _ in range(length):
        began, client = heapq.heappop(free)
        effect = began + chance.expovariate(1 / LATENCY)
        ended = effect + chance.expovariate(1 / LATENCY)
        heapq.heappush(free, (ended + LATENCY / 20, client))
        kind = chance.choice(("read", "read", "write", "swap"))
        yield effect, Operation(client, kind, "x", round(began, 6), round(ended, 6), OK)
