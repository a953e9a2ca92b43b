"""Add the extra arguments that Redis functions need under Raft.

These are the current time (lua/clock_argument.lua) and the keys that hold queue entries
(lua/queue_sorted_sets.lua).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from wc.backends.redis.keys import entries_of

CALLS = ("FCALL", "FCALL_RO")


def timed(command: Sequence[Any], now: Callable[[], float]) -> Sequence[Any]:
    """Rewrite a Redis function call for Raft, leaving other commands unchanged.

    The current time is inserted as the first argument. Under Raft, each queue stores its entries in
    a separate Redis hash, so those hashes are added to the call's keys.
    """
    if command[0] not in CALLS:
        return command
    call, function, count, *rest = command
    names, args = rest[: int(count)], rest[int(count) :]
    entries = [entries_of(name) for name in names if ":tasks:" in name]
    return [call, function, len(names) + len(entries), *names, *entries, f"{now():.6f}", *args]
