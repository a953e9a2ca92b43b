"""What valid means for a set or a counter, implemented by brute force.

There must be one choice of the unanswered updates that took effect, such that every read shows a
part of the choice, and every reader's final read shows all of it. This module shares no code with
the checkers, which are compared with it.
"""

from collections import Counter
from itertools import chain, combinations

UPDATES = ("add", "increment")


def is_satisfied(history):
    """Return True if some choice of updates explains every read of a single key."""
    updates = [operation for operation in history if operation.kind in UPDATES]
    acknowledged = [update for update in updates if update.result == "ok"]
    unanswered = [update for update in updates if update.result == "unknown"]
    return any(explains(history, [*acknowledged, *chosen]) for chosen in subsets(unanswered))


def explains(history, choice):
    reads = [read for read in history if read.kind not in UPDATES and read.result == "ok"]
    if not all(shows(read, choice) for read in final_reads(history)):
        return False
    return all(shows_a_part(read, choice) for read in reads)


def shows_a_part(read, choice):
    """A read may be stale, but it cannot see an update that started after the read had ended."""
    started = [update for update in choice if update.began <= read.ended]
    return any(shows(read, part) for part in subsets(started))


def shows(read, updates):
    """Return True if a read shows exactly these updates. A set may merge equal elements."""
    values = [update.value for update in updates]
    if read.kind == "read_counter":
        return read.value == sum(values)
    return set(read.value) == set(values) and Counter(read.value) <= Counter(values)


def final_reads(history):
    """Return each client's last read, if it succeeded and started after every update had ended."""
    updates = [u for u in history if u.kind in UPDATES and u.result != "fail"]
    return [
        read
        for read in last_reads(history)
        if read.result == "ok" and all(update.ended < read.began for update in updates)
    ]


def last_reads(history):
    reads = sorted((read for read in history if read.kind not in UPDATES), key=lambda r: r.ended)
    return list({read.process: read for read in reads}.values())


def has_all_final_reads(history):
    """Return True if there is a reader, and every reader made a final read."""
    return 0 < len(final_reads(history)) == len(last_reads(history))


def subsets(items):
    return chain.from_iterable(combinations(items, size) for size in range(len(items) + 1))
