"""Track which steps are running at each point in a history."""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Iterator
from operator import attrgetter

import msgspec

from faultline.history.linearizability.steps import Step, timed


class Event(msgspec.Struct, gc=False):
    """The start or end of a step.

    ``slot`` is the index of the bit that represents this step in bitsets of running steps.
    """

    time: float
    is_end: bool
    step: Step
    is_certain: bool
    slot: int = 0


class Running:
    """A cursor over the sorted events that maintains bitsets of the currently running steps."""

    def __init__(self, events: Iterable[Event], deadline: float) -> None:
        self._deadline = deadline
        self.events = sorted(timed(events, deadline), key=attrgetter("is_end"))
        self.events.sort(key=attrgetter("time"))
        free: list[int] = []
        slots: dict[int, int] = {}
        for event in timed(self.events, deadline):
            if event.is_end:
                event.slot = slots.pop(event.step.operation)
                heapq.heappush(free, event.slot)
            else:
                event.slot = heapq.heappop(free) if free else len(slots)
                slots[event.step.operation] = event.slot
        #: The maximum number of concurrent steps.
        self.width = len(free) + len(slots)
        #: The running steps, indexed by expected and written value together, and by each
        #: separately.
        self.effects: dict[str, dict[str, int]] = {}
        self.expecting: dict[str, int] = {}
        self.making: dict[str, int] = {}
        self.unanswered = 0
        self._steps: dict[int, Step] = {}
        self._place = 0

    def seek(self, place: int) -> None:
        """Move the cursor forward or backward to just before the event at index ``place``."""
        passed = self.events[self._place : place] or self.events[place : self._place][::-1]
        self._place = place
        for event in timed(passed, self._deadline) if len(passed) > 1000 else passed:
            step, bit = event.step, 1 << event.slot
            self._steps[event.slot] = step
            _flip(self.effects.setdefault(step.expects, {}), step.makes, bit)
            _flip(self.expecting, step.expects, bit)
            _flip(self.making, step.makes, bit)
            if step.ended == math.inf:
                self.unanswered ^= bit

    def steps(self, bits: int) -> Iterator[tuple[float, int, Step]]:
        """Yield (end time, bit, step) for each step in a bitset."""
        while bits:
            slot = bits.bit_length() - 1
            bits ^= 1 << slot
            yield self._steps[slot].ended, 1 << slot, self._steps[slot]


def _flip(sets: dict[str, int], key: str, bit: int) -> None:
    if bits := sets.pop(key, 0) ^ bit:
        sets[key] = bits
