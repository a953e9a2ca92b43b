"""Check linearizability in O(n log n) for registers where no value is written twice.

With unique values, each read identifies the write that it observed, so the steps can be grouped
into chains. A chain consists of a write, the series of swaps that starts from the written value,
and the reads of all these values. No other step can take effect in the middle of a chain. A chain's
zone is the interval between the earliest end time and the latest start time of its steps.

A valid order exists unless a chain is internally inconsistent or two chains conflict. Chains A and
B conflict if a step in A precedes a step in B, and a step in B also precedes a step in A.

The algorithm is from Gibbons and Korach, Testing Shared Memories, 1997. The term "zone" is from
Golab, Li and Shah, Analyzing Consistency Properties for Fun and Profit, 2011.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from faultline.history.linearizability.register_steps import (
    EMPTY,
    NEVER,
    RegisterStep,
    check_deadline,
    timed,
)
from faultline.history.operation import by_begin, by_end


class _Conflict(Exception):
    """Raised with a few steps that cannot be linearized."""

    def __init__(self, *steps: RegisterStep) -> None:
        self.steps = steps


class _Beginning(NamedTuple):
    """One way in which a history can have begun.

    - ``initial_value``: the empty value that the register started with.
    - ``held_until``: the latest time at which the register can still have had that value.
    - ``opener``: the swap that replaced the initial value, or None if no swap did.
    """

    initial_value: str
    held_until: float
    opener: RegisterStep | None

    def without_initial_reads(self, steps: Iterable[RegisterStep]) -> list[RegisterStep]:
        """Leave out the reads that can come before every update. They belong to no chain.

        This lets a client write the initial value later without it counting as a repetition.
        """
        initial_value, held_until, _ = self
        return [
            step
            for step in steps
            if step.stores or step.expects != initial_value or step.began > held_until
        ]


class Zones:
    """A fast linearizability checker for registers where each value is written only once.

    With repeated values, it may miss a conflict, but any conflict that it reports is real.
    """

    def __init__(self, steps: Sequence[RegisterStep], deadline: float) -> None:
        self._deadline = deadline
        times_stored = Counter(step.stores for step in timed(steps, deadline) if step.stores)
        self._repeated = {value for value, times in times_stored.items() if times > 1}
        steps = self._mask_repeated(steps)
        self._updates: dict[str | None, RegisterStep] = {
            step.stores: step for step in timed(steps, deadline) if step.stores
        }
        self._openers = self._find_openers(steps)

    @property
    def finds_every_conflict(self) -> bool:
        return not self._repeated

    def conflict(self, steps: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return a few of these acknowledged steps that conflict. See `ConflictFinder`."""
        indexes = {step.index for step in self._conflict(self._mask_repeated(steps))}
        if not indexes:
            return []
        return [step for step in steps if step.index in indexes]

    def _mask_repeated(self, steps: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return steps that say nothing about the values that were written more than once.

        A step that expected such a value now accepts any value. A step that left the register with
        such a value, even a read, now stores a unique placeholder.
        """
        if not self._repeated:
            return steps
        masked = []
        for step in timed(steps, self._deadline):
            expects = None if step.expects in self._repeated else step.expects
            value_afterwards = step.stores or step.expects
            stores = f"#{step.index}" if value_afterwards in self._repeated else step.stores
            masked.append(RegisterStep(step.began, step.ended, expects, stores, step.index))
        return masked

    def _find_openers(self, steps: Sequence[RegisterStep]) -> list[RegisterStep]:
        """Return the swaps that may have replaced the initial value.

        An unanswered swap only matters if another step expects its value.
        """
        swaps = [update for update in self._updates.values() if update.expects in EMPTY]
        if not swaps:
            return []
        expected = {step.expects for step in timed(steps, self._deadline)}
        return [swap for swap in swaps if swap.ended < NEVER or swap.stores in expected]

    def _conflict(self, steps: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return steps that rule out every beginning, or [] if some beginning has no conflict."""
        if not steps:
            return []
        # These two steps limit how long the register could have held its initial value.
        first = min(timed(steps, self._deadline), key=by_end)
        first_change = self._first_change(steps, first.expects)
        proof = [first, first_change] if first_change else [first]
        for beginning in self._beginnings(steps, first, first_change):
            remaining = beginning.without_initial_reads(timed(steps, self._deadline))
            chains = _Chains(remaining, self._updates, beginning.opener, self._deadline)
            conflict = chains.conflict()
            if not conflict:
                return []
            proof += conflict
        return proof

    def _first_change(
        self, steps: Sequence[RegisterStep], value: str | None
    ) -> RegisterStep | None:
        """Return the first step to end that is not a read of ``value``."""
        changes = (
            step for step in timed(steps, self._deadline) if step.stores or step.expects != value
        )
        return min(changes, key=by_end, default=None)

    def _beginnings(
        self, steps: Sequence[RegisterStep], first: RegisterStep, first_change: RegisterStep | None
    ) -> Iterator[_Beginning]:
        """Yield each way in which the history can have begun.

        ``first`` is the first step to end. ``first_change`` is the first step to end that is not a
        read of the value that ``first`` expects.
        """
        for value in self._initial_values(steps, first):
            # The value is gone once a step has ended that found or stored a different one.
            if value != first.expects:
                held_until = first.ended
            elif first_change:
                held_until = first_change.ended
            else:
                held_until = math.inf

            for swap in self._openers:
                if swap.expects == value and swap.began <= held_until:
                    yield _Beginning(value, held_until, opener=swap)
            yield _Beginning(value, held_until, opener=None)

    def _initial_values(self, steps: Sequence[RegisterStep], first: RegisterStep) -> Sequence[str]:
        """Return the empty values that a step may have observed before any step had ended."""
        early = {step.expects for step in timed(steps, self._deadline) if step.began <= first.ended}
        early |= {swap.expects for swap in self._openers if swap.began <= first.ended}
        observed = [value for value in EMPTY if value in early]
        return observed or EMPTY[:1]  # if nothing observed the initial value, any will do


class _Zone(msgspec.Struct, gc=False):
    """The time bounds of a chain: the first of its steps to end, and the last to start."""

    first_to_end: RegisterStep
    last_to_begin: RegisterStep

    def precedes(self, other: _Zone) -> bool:
        """Return True if a step in this chain ended before a step in the other chain began."""
        return self.first_to_end.ended < other.last_to_begin.began

    def start(self) -> float:
        return min(self.first_to_end.ended, self.last_to_begin.began)

    def extend(self, first_to_end: RegisterStep, last_to_begin: RegisterStep) -> None:
        """Add steps that must follow the chain so far. Raises _Conflict if one ended too early."""
        if first_to_end.ended < self.last_to_begin.began:
            raise _Conflict(first_to_end, self.last_to_begin)
        if first_to_end.ended < self.first_to_end.ended:
            self.first_to_end = first_to_end
        if last_to_begin.began > self.last_to_begin.began:
            self.last_to_begin = last_to_begin


class _Chains:
    """The chains of some acknowledged steps, assuming that the history began with ``opener``.

    ``updates`` maps each value to the update that stores it, whether acknowledged or not.
    """

    def __init__(
        self,
        steps: Iterable[RegisterStep],
        updates: Mapping[str | None, RegisterStep],
        opener: RegisterStep | None,
        deadline: float,
    ) -> None:
        self._updates = updates
        self._opener = opener
        self._deadline = deadline
        #: For each value, an acknowledged step that proves that the register held it.
        self._proofs: dict[str | None, RegisterStep] = {}
        #: The reads and the swaps that are not in a chain yet, by the value that they expect.
        self._reads: dict[str | None, list[RegisterStep]] = defaultdict(list)
        self._swaps: dict[str | None, RegisterStep] = {}
        for step in timed(steps, deadline):
            if step.stores:
                self._proofs[step.stores] = step
            else:
                self._reads[step.expects].append(step)
                self._proofs.setdefault(step.expects, step)

    def conflict(self) -> list[RegisterStep]:
        """Return acknowledged steps that conflict, or [] if the chains can be put in order."""
        try:
            _compare(self._build_chains(), self._deadline)
        except _Conflict as conflict:
            # An update may be unanswered, so report the step that proves that it took effect.
            return [self._proofs[step.stores] if step.stores else step for step in conflict.steps]
        return []

    def _build_chains(self) -> list[_Zone]:
        """Put every step in a chain, and return their zones. Raises _Conflict if that fails."""
        heads = self._trace_values()
        zones = [self._build_chain(head) for head in timed(heads, self._deadline)]
        if self._swaps:  # no chain has taken these swaps, so they form a cycle
            _, swap = self._swaps.popitem()
            raise _Conflict(swap)
        return zones

    def _trace_values(self) -> list[RegisterStep]:
        """Trace each value back through the swaps, and return the updates that start a chain.

        The swaps along the way are added to ``_swaps``. Raises _Conflict if a value was never
        stored, or if two swaps replaced the same value.
        """
        heads = []
        untraced = deque(self._proofs)
        while untraced:
            check_deadline(self._deadline)
            value = untraced.popleft()
            update = self._updates.get(value)
            if update is None:
                raise _Conflict(self._proofs[value])
            if not update.expects or update is self._opener:
                heads.append(update)  # it depends on no earlier update
                continue

            old_value = update.expects
            if old_value in self._swaps:
                raise _Conflict(update, self._swaps[old_value])
            self._swaps[old_value] = update
            if old_value not in self._proofs:
                # Whatever proves the swap's new value also proves its old one.
                self._proofs[old_value] = self._proofs[value]
                untraced.append(old_value)
        return heads

    def _build_chain(self, head: RegisterStep) -> _Zone:
        """Follow a chain from its first update, and return its zone.

        The reads of the stored value come first, then the swap that replaced it, then the reads of
        the new value, and so on. Raises _Conflict if their times contradict that order.
        """
        zone = _Zone(head, head)
        value = head.stores
        while True:
            if reads := self._reads.pop(value, None):
                zone.extend(min(reads, key=by_end), max(reads, key=by_begin))
            swap = self._swaps.pop(value, None)
            if swap is None:
                break
            check_deadline(self._deadline)
            zone.extend(swap, swap)
            value = swap.stores
        if head is self._opener:  # its chain must come before all others
            zone.first_to_end = msgspec.structs.replace(head, ended=-math.inf)
        return zone


def _compare(zones: Iterable[_Zone], deadline: float) -> None:
    """Raise _Conflict if two chains would each have to come before the other.

    If one of a chain's steps ends before another starts, the chain holds the register throughout
    its zone. Otherwise, the entire chain can take effect at a single instant within the zone.
    """
    holder = None
    for zone in timed(sorted(zones, key=_Zone.start), deadline):
        if holder and holder.precedes(zone) and zone.precedes(holder):
            raise _Conflict(
                holder.first_to_end, holder.last_to_begin, zone.first_to_end, zone.last_to_begin
            )
        if zone.precedes(zone):  # one of the chain's steps ends before another starts
            holder = zone
