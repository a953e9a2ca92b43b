"""Track which of a register's steps are running at each point in its history.

Sets of running steps are integers that are used as bitsets. Each step occupies a *slot*, which is
the index of its bit, from its start to its end. Slots are reused, so the integers stay small.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Iterable
from operator import attrgetter

import msgspec

from faultline.history.linearizability.register_steps import BATCH_SIZE, NEVER, RegisterStep, timed

#: A set of running steps, in which bit n stands for the step in slot n.
Bitset = int
#: Sets of running steps, keyed by a value. There is no entry for an empty set.
StepsByValue = dict[str | None, Bitset]


class Event(msgspec.Struct, gc=False):
    """The start or end of a step. A linearization must include the step if ``is_required``."""

    time: float
    is_end: bool
    step: RegisterStep
    is_required: bool
    slot: int = 0


class RunningSteps:
    """A cursor over a history's events, which knows the steps that are running at its position."""

    def __init__(self, events: Iterable[Event], deadline: float) -> None:
        # At equal times, starts come before ends. Two sorts are faster than one with a tuple key.
        self.events = sorted(timed(events, deadline), key=attrgetter("is_end"))
        self.events.sort(key=attrgetter("time"))
        #: The maximum number of steps that run at the same time.
        self.concurrency = _assign_slots(timed(self.events, deadline))
        self.step_in_slot: dict[int, RegisterStep] = {}
        #: The running steps by the value that they expect. Writes are listed under None.
        self.expecting: StepsByValue = {}
        #: The running steps by the value that they store. Reads are listed under None.
        self.storing: StepsByValue = {}
        #: The running steps by the value that they expect, and then by the value that they store.
        self.by_effect: dict[str | None, StepsByValue] = defaultdict(dict)
        self._unanswered: Bitset = 0
        self._position = 0
        self._deadline = deadline

    def seek(self, position: int) -> None:
        """Move the cursor forward or backward to just before the event at this index."""
        if position >= self._position:
            passed = self.events[self._position : position]
        else:
            passed = self.events[position : self._position][::-1]
        self._position = position

        # Most seeks are short, and checking the deadline would slow them down.
        events = timed(passed, self._deadline) if len(passed) > BATCH_SIZE else passed
        # Passing an event in either direction switches its step between running and not running.
        for event in events:
            step = event.step
            bit = 1 << event.slot
            self.step_in_slot[event.slot] = step
            _toggle(self.by_effect[step.expects], step.stores, bit)
            _toggle(self.expecting, step.expects, bit)
            _toggle(self.storing, step.stores, bit)
            if step.ended == NEVER:
                self._unanswered ^= bit

    def reads_of(self, value: str | None) -> Bitset:
        return self.by_effect[value].get(None, 0)

    def first_to_end(self, steps: Bitset) -> int:
        """Return the slot of the step that ends first. In a tie, the lowest slot wins."""
        answered = steps & ~self._unanswered
        if not answered:  # none of the steps ever ends, so they all tie
            return _lowest_slot(steps)

        first_slot = 0
        first_end = NEVER
        unvisited = answered
        while unvisited:
            highest_slot = unvisited.bit_length() - 1
            unvisited -= 1 << highest_slot
            ended = self.step_in_slot[highest_slot].ended
            if ended <= first_end:  # the slots get lower, so this one wins a tie
                first_slot = highest_slot
                first_end = ended
        return first_slot


def _assign_slots(events: Iterable[Event]) -> int:
    """Give each step the lowest slot that is free when it starts. Return the number of slots."""
    free_slots: list[int] = []
    slot_of_step: dict[int, int] = {}
    for event in events:
        if event.is_end:
            event.slot = slot_of_step.pop(event.step.index)
            heapq.heappush(free_slots, event.slot)
        else:
            # If no slot is free, the running steps fill them all, so add one at the end.
            event.slot = heapq.heappop(free_slots) if free_slots else len(slot_of_step)
            slot_of_step[event.step.index] = event.slot
    return len(free_slots) + len(slot_of_step)


def _lowest_slot(steps: Bitset) -> int:
    lowest_bit = steps & -steps  # negating a number flips every bit above its lowest 1
    return lowest_bit.bit_length() - 1


def _toggle(steps_by_value: StepsByValue, value: str | None, bit: Bitset) -> None:
    """Add a step to the set for a value, or remove the step if it is already there."""
    steps = steps_by_value.pop(value, 0) ^ bit
    if steps:
        steps_by_value[value] = steps
