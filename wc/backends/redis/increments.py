"""Commit splits by adding their counts directly to the published totals.

The counts of individual splits are not stored. See docs/labs.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import redis

from wc.backends.api import Commit
from wc.backends.redis.keys import JobKeys
from wc.counts import kernel


def commit(
    client: redis.Redis, keys: JobKeys, origin: str, commits: Iterable[Commit], *, settle: bool
) -> list[bool]:
    """See ResultStore.commit_increments."""
    caller: Any = client
    empty = kernel.new_tally().pack()
    names = [*keys.results(origin), keys.tasks(origin), keys.started(origin)]
    names += [keys.copies(origin), keys.pace, keys.latency, keys.stats, keys.counts]
    new = []
    for seq, entry, delta in commits:
        tally = kernel.new_tally()
        tally.add(delta)
        args: list[Any] = [origin, seq, entry if settle else "", empty]
        for word, count in tally.items():
            args += (count, word)
        new.append(bool(caller.fcall("wc_commit_increments", len(names), *names, *args)))
    return new


def add(client: redis.Redis, keys: JobKeys, counts: Iterable[tuple[str, int]]) -> None:
    """See ResultStore.increment."""
    pipe: Any = client.pipeline(transaction=False)
    for word, count in counts:
        pipe.zincrby(keys.counts, count, word)
    pipe.execute()
