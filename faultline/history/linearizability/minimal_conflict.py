"""Shrink a conflict between a register's steps until a person can follow it."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress

from faultline.history.linearizability.register_steps import (
    EMPTY,
    NEVER,
    ConflictFinder,
    Register,
    RegisterStep,
)
from faultline.history.operation import by_begin, by_end
from faultline.history.shrinking import shrink

#: Up to this many steps can be shrunk quickly in any order.
FEW_STEPS = 20


def minimize(
    register: Register, conflict: Sequence[RegisterStep], find_conflict: ConflictFinder
) -> Sequence[RegisterStep]:
    """Return a minimal conflict, or the smallest that was found before time or memory ran out."""
    with_lost_update = _with_last_lost_update(register, conflict)
    candidates = register.with_sources(with_lost_update)
    acknowledged = [step for step in candidates if step.ended < NEVER]
    smallest = _SmallestConflict(acknowledged, find_conflict)
    with suppress(TimeoutError, MemoryError):
        smallest.shrink()
        with_earlier_read = _with_first_stale_read(register, smallest.steps)
        if with_earlier_read and smallest.try_instead(with_earlier_read):
            smallest.shrink()
    return smallest.steps


class _SmallestConflict:
    """The best conflict so far. Its ``steps`` remain a conflict if shrinking is interrupted."""

    def __init__(self, steps: Sequence[RegisterStep], find_conflict: ConflictFinder) -> None:
        self.steps = steps
        self._find_conflict = find_conflict

    def try_instead(self, steps: Sequence[RegisterStep]) -> bool:
        """Switch to other steps if they conflict too, and return whether they do."""
        if not self._find_conflict(steps):
            return False
        self.steps = steps
        return True

    def shrink(self) -> None:
        if len(self.steps) <= FEW_STEPS:
            # Drop reads first, because each read is shown together with the update that it saw.
            updates = [step for step in self.steps if step.stores]
            reads = [step for step in self.steps if not step.stores]
            shrink(reads, lambda fewer_reads: self.try_instead([*updates, *fewer_reads]))
        shrink(sorted(self.steps, key=by_begin), self.try_instead)


def _with_last_lost_update(
    register: Register, conflict: Sequence[RegisterStep]
) -> Sequence[RegisterStep]:
    """If a conflict found the register empty, add the last update before that, to show when."""
    empty_times = [step.began for step in conflict if step.expects in EMPTY]
    empty_at = max(empty_times, default=-math.inf)
    lost = [step for step in register.acknowledged if step.ended < empty_at and step.stores]
    if not lost:
        return conflict
    return [*conflict, max(lost, key=by_end)]


def _with_first_stale_read(
    register: Register, conflict: Sequence[RegisterStep]
) -> list[RegisterStep] | None:
    """Return the conflict with its final read replaced by the first read that was just as stale.

    A value can stay stale for a long time, and the cause is easier to see where that began. Return
    None if the conflict does not end with a read, or if there is no earlier read to use.
    """
    *others, last = sorted(conflict, key=by_begin)
    ends_with_read = not last.stores
    if not (others and ends_with_read):
        return None

    stale_since = others[-1].ended
    reads = (step for step in register.acknowledged if not step.stores)
    same_reads = (read for read in reads if read.expects == last.expects)
    stale_reads = [read for read in same_reads if stale_since < read.began < last.began]
    if not stale_reads:
        return None
    return [*others, min(stale_reads, key=by_begin)]
