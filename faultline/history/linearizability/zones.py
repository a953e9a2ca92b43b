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
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from faultline.history.linearizability.register_steps import EMPTY, RegisterStep, timed
from faultline.history.operation import by_begin, by_end


class _Zone(msgspec.Struct, gc=False):
    """The time bounds of a chain of steps: the first step to end and the last to start."""

    first: RegisterStep
    last: RegisterStep

    def precedes(self, other: _Zone) -> bool:
        return self.first.ended < other.last.began


class _Conflict(Exception):
    """Raised when the steps in ``args`` cannot be linearized."""


class Zones:
    """A fast linearizability checker for registers where each value is written only once.

    Values that are written more than once are collected in ``repeated``. If there are any, the
    checker may miss a violation, but it never reports a false positive.
    """

    def __init__(self, steps: Sequence[RegisterStep], deadline: float) -> None:
        self._deadline = deadline
        times_made = Counter(step.makes for step in timed(steps, deadline) if step.makes)
        self.repeated = {value for value, times in times_made.items() if times > 1}
        steps = self._mask_repeated(steps)
        self._makers = {step.makes: step for step in timed(steps, deadline) if step.makes}
        #: Swaps that may have replaced the initial value. Unanswered swaps only count if observed.
        self._openers = [step for step in self._makers.values() if step.expects in EMPTY]
        if self._openers:
            seen = {step.expects for step in timed(steps, deadline)}
            self._openers = [s for s in self._openers if s.ended < math.inf or s.makes in seen]

    def conflict(self, part: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return a few steps from ``part`` that prove a violation, or [] if none is found.

        The steps conflict no matter how the history's other steps are ordered.
        """
        found = {step.operation for step in self._conflict(self._mask_repeated(part))}
        return [step for step in part if step.operation in found] if found else []

    def _mask_repeated(self, steps: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return the steps with all repeated values masked out.

        A step that expected a repeated value now accepts any value. A read or write of a repeated
        value becomes a write of a unique dummy value.
        """
        if not (repeated := self.repeated):
            return steps
        return [
            msgspec.structs.replace(
                step,
                expects="" if step.expects in repeated else step.expects,
                makes=f"#{step.operation}"
                if (step.makes or step.expects) in repeated
                else step.makes,
            )
            for step in timed(steps, self._deadline)
        ]

    def _conflict(self, part: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        if not part:
            return []
        # These two steps limit how long the register could have held its initial value.
        first = min(timed(part, self._deadline), key=by_end)
        others = (s for s in timed(part, self._deadline) if s.makes or s.expects != first.expects)
        other = min(others, key=by_end, default=None)
        found = [first, other or first]
        for rest, opener in self._starts(part, first, other.ended if other else math.inf):
            proofs: dict[str, RegisterStep] = {}
            try:
                _compare(self._zones(rest, opener, proofs), self._deadline)
            except _Conflict as conflict:
                found += [proofs[step.makes] if step.makes else step for step in conflict.args]
            else:
                return []
        return found

    def _starts(
        self, part: Sequence[RegisterStep], first: RegisterStep, changed: float
    ) -> Iterator[tuple[Iterable[RegisterStep], RegisterStep | None]]:
        """Yield a (steps, swap) pair for each way that the history could have started.

        ``swap`` is the swap that replaced the register's initial value, or None. ``steps`` omits
        any reads of the initial value that started early enough to be linearized first. Omitting
        them lets a client write that value later without it counting as a duplicate.
        """
        early = {s.expects for s in timed(part, self._deadline) if s.began <= first.ended}
        early |= {swap.expects for swap in self._openers if swap.began <= first.ended}
        for value in [value for value in EMPTY if value in early] or EMPTY[:1]:
            until = changed if value == first.expects else first.ended
            swaps = [s for s in self._openers if s.expects == value and s.began <= until]
            for opener in (*swaps, None):
                steps = timed(part, self._deadline)
                yield [s for s in steps if s.expects != value or s.makes or s.began > until], opener

    def _zones(
        self,
        part: Iterable[RegisterStep],
        opener: RegisterStep | None,
        proofs: dict[str, RegisterStep],
    ) -> Iterator[_Zone]:
        """Group the steps in ``part`` into chains, and yield each chain's zone (time bounds).

        This also fills in ``proofs``, which maps each value to a step proving that the register
        held it. Raises _Conflict if a chain is inconsistent.
        """
        reads: dict[str, list[RegisterStep]] = defaultdict(list)
        for step in timed(part, self._deadline):
            if step.makes:
                proofs[step.makes] = step
            else:
                reads[step.expects].append(step)
                proofs.setdefault(step.expects, step)
        writes, swaps = self._changes(proofs, opener)
        for write in timed(writes, self._deadline):
            zone = _Zone(write, write)
            for group in self._chain(write, swaps, reads):
                first, last = min(group, key=by_end), max(group, key=by_begin)
                if first.ended < zone.last.began:
                    raise _Conflict(first, zone.last)
                if first.ended < zone.first.ended:
                    zone.first = first
                if last.began > zone.last.began:
                    zone.last = last
            if write is opener:
                zone.first = msgspec.structs.replace(write, ended=-math.inf)
            yield zone
        if swaps:  # these swaps are not reachable from any write, so they form a cycle
            raise _Conflict(swaps.popitem()[1])

    def _changes(
        self, proofs: dict[str, RegisterStep], opener: RegisterStep | None
    ) -> tuple[list[RegisterStep], dict[str, RegisterStep]]:
        """Return the writes and swaps that must have produced the values in ``proofs``.

        Each swap is keyed by the old value that it replaced. These old values must also have been
        written, so they are added to ``proofs`` and traced in turn.
        """
        writes: list[RegisterStep] = []
        swaps: dict[str, RegisterStep] = {}
        values = list(proofs)
        while values:
            needed = []
            for value in timed(values, self._deadline):
                maker = self._makers.get(value)
                if maker is None:
                    raise _Conflict(proofs[value])
                if not maker.expects or maker is opener:
                    writes.append(maker)
                elif swaps.setdefault(maker.expects, maker) is not maker:
                    raise _Conflict(maker, swaps[maker.expects])
                elif maker.expects not in proofs:
                    proofs[maker.expects] = proofs[value]
                    needed.append(maker.expects)
            values = needed
        return writes, swaps

    def _chain(
        self,
        write: RegisterStep,
        swaps: dict[str, RegisterStep],
        reads: dict[str, list[RegisterStep]],
    ) -> Iterator[list[RegisterStep]]:
        """Yield the reads and swaps that depend on ``write``, as an ordered series of groups.

        The reads of the written value come first, then the swap that replaced it, then the reads of
        the new value, and so on. The yielded steps are removed from ``reads`` and ``swaps``.
        """
        value = write.makes
        while True:
            if time.monotonic() > self._deadline:
                raise TimeoutError
            if value in reads:
                yield reads.pop(value)
            if value not in swaps:
                return
            swap = swaps.pop(value)
            yield [swap]
            value = swap.makes


def _compare(zones: Iterable[_Zone], deadline: float) -> None:
    """Raise _Conflict if two chains of steps would each have to come before the other.

    Chains are compared by their zones (time bounds). If one of a chain's steps ends before another
    starts, the chain occupies the register throughout its zone. Otherwise, the entire chain can
    take effect at a single instant within the zone.
    """
    holder = None
    ordered = sorted(zones, key=lambda zone: min(zone.first.ended, zone.last.began))
    for zone in timed(ordered, deadline):
        if holder and holder.precedes(zone) and zone.precedes(holder):
            raise _Conflict(holder.first, holder.last, zone.first, zone.last)
        if zone.precedes(zone):
            holder = zone
