"""The states of a partly linearized history, and the legal moves between them.

The search goes through the starts and ends of the steps in order of time, and puts off every choice
until a step ends. This is just-in-time linearization (Lowe, Testing for Linearizability, 2017). A
move lets one update take effect, or gives up on an optional one. A move is skipped if another move
leaves all the same options open.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

import msgspec

from faultline.history.linearizability.register_steps import NEVER, RegisterStep, timed
from faultline.history.linearizability.running_steps import Bitset, Event, RunningSteps
from faultline.history.operation import by_begin


class State(msgspec.Struct, frozen=True, gc=False):
    """A point in the search for a linearization.

    - ``position``: the index of the next event.
    - ``value``: the register's value, or None if no remaining step expects it.
    - ``owed``: a bitset of the running steps that must still take effect.
    - ``usable``: a bitset of the running updates that can still take effect.
    """

    position: int
    value: str | None
    owed: Bitset
    usable: Bitset


class Move(msgspec.Struct, frozen=True, gc=False):
    """A transition to another state.

    - ``fails_at``: if the move makes a required step impossible, the time at which that step ends.
    - ``spends_unanswered``: whether the move uses up an unanswered update.
    """

    state: State
    fails_at: float | None
    spends_unanswered: bool = False


class _ValueTimes:
    """When each value is stored and expected, so that the search can look ahead."""

    def __init__(
        self, required: Sequence[RegisterStep], optional: Sequence[RegisterStep], deadline: float
    ) -> None:
        # An observer of a value is a step that expects that value: a read or a swap.
        self.last_observer_began: dict[str | None, float] = {}
        self._last_observer_ended: dict[str | None, float] = {}
        self._update_starts: dict[str, list[float]] = defaultdict(list)
        all_steps = sorted([*required, *optional], key=by_begin)
        for step in timed(all_steps, deadline):
            if step.stores:
                self._update_starts[step.stores].append(step.began)
            if step.expects:
                self.last_observer_began[step.expects] = step.began
                latest_end_so_far = self._last_observer_ended.get(step.expects, -math.inf)
                self._last_observer_ended[step.expects] = max(step.ended, latest_end_so_far)

        self._required_observers: dict[str, list[RegisterStep]] = defaultdict(list)
        for step in timed(sorted(required, key=by_begin), deadline):
            if step.expects:
                self._required_observers[step.expects].append(step)

    def observable_until(self, value: str | None) -> float:
        """Return the time after which no step can observe a value."""
        return self._last_observer_ended.get(value, -math.inf)

    def next_needed_by(self, value: str, now: float) -> float:
        """Return the end of the next required step to start that expects a value, or NEVER."""
        observers = self._required_observers.get(value, ())
        index = bisect_right(observers, now, key=by_begin)
        return observers[index].ended if index < len(observers) else NEVER

    def next_stored_from(self, value: str, now: float) -> float:
        """Return the start of the next update that stores a value, or NEVER."""
        starts = self._update_starts.get(value, ())
        index = bisect_right(starts, now)
        return starts[index] if index < len(starts) else NEVER


class Moves:
    """Generates the legal moves in the search for a linearization.

    The register starts with one of the ``initial_values``. The linearization must include every
    step in ``required``, and may include any update in ``optional``.
    """

    def __init__(
        self,
        required: Sequence[RegisterStep],
        optional: Sequence[RegisterStep],
        initial_values: Collection[str | None],
        deadline: float,
    ) -> None:
        self._times = _ValueTimes(required, optional, deadline)
        self._running = RunningSteps(self._events(required, optional), deadline)
        observed = self._times.last_observer_began.keys() & initial_values
        self._initial_values = sorted(value for value in observed if value)
        self.events = self._running.events
        self.concurrency = self._running.concurrency

    def _events(
        self, required: Sequence[RegisterStep], optional: Sequence[RegisterStep]
    ) -> Iterator[Event]:
        for step in required:
            yield Event(step.began, is_end=False, step=step, is_required=True)
            yield Event(step.ended, is_end=True, step=step, is_required=True)
        for update in optional:  # it only matters for as long as its value can be observed
            ended = min(update.ended, self._times.observable_until(update.stores))
            if update.began <= ended:
                yield Event(update.began, is_end=False, step=update, is_required=False)
                if ended < NEVER:
                    yield Event(ended, is_end=True, step=update, is_required=False)

    def first_moves(self) -> Iterator[Move]:
        """Yield a move to each initial value that some step expects.

        A move fails if a step needs a different initial value. If no step expects any of the
        initial values, a single move stands for all of them.
        """
        without_value = State(position=0, value=None, owed=0, usable=0)
        if not self._initial_values:
            yield Move(without_value, fails_at=None)
            return

        # For each value that no update can store in time, the end of the step that needs it.
        needed_by = {}
        for value in self._initial_values:
            step_end = self._fails_without(value, without_value, now=-math.inf)
            if step_end is not None:
                needed_by[value] = step_end

        for value in self._initial_values:
            missed_ends = [end for other_value, end in needed_by.items() if other_value != value]
            state = State(position=0, value=value, owed=0, usable=0)
            yield Move(state, fails_at=min(missed_ends, default=None))

    def advance(self, state: State) -> State:
        """Skip ahead to the next event that needs a choice: the end of a step that is undecided."""
        events = self.events
        position = state.position
        owed = state.owed
        usable = state.usable
        while position < len(events):
            event = events[position]
            bit = 1 << event.slot
            if event.is_end:
                is_undecided = (owed | usable) & bit
                if is_undecided:
                    break
            elif event.step.stores:  # an update starts
                usable |= bit
                if event.is_required:
                    owed |= bit
            else:  # a read starts, and takes effect at once unless it must wait for its value
                must_wait = event.step.expects != state.value
                if must_wait:
                    owed |= bit
            position += 1
        return State(position, state.value, owed, usable)

    def moves_from(self, state: State, *, reuse_unanswered: bool) -> Iterator[Move]:
        """Yield the moves that are possible when a step ends, most promising first."""
        self._running.seek(state.position)
        ending = self.events[state.position]
        ending_bit = 1 << ending.slot
        must_take_effect = state.owed & ending_bit
        if not must_take_effect:
            yield self._give_up(state, ending)
            if self._times.observable_until(ending.step.stores) < ending.time:
                return  # every step that expects its value has ended, so applying it cannot help

        hidden = self._hidden_by_write(state, ending.time)
        slots = self._updates_to_try(state, ending)
        for slot in self._most_promising_first(slots, ending):
            yield self._apply(state, ending, slot, hidden, reuse_unanswered)

    def _give_up(self, state: State, ending: Event) -> Move:
        """Return the move that lets an update end without taking effect now."""
        usable = state.usable ^ (1 << ending.slot)
        after = State(state.position + 1, state.value, state.owed, usable)
        return Move(after, self._fails_without(ending.step.stores, after, ending.time))

    def _apply(
        self, state: State, ending: Event, slot: int, hidden: Bitset, reuse_unanswered: bool
    ) -> Move:
        """Return the move that applies the update in ``slot``, followed by the reads of its value.

        If the update is a write, the ``hidden`` steps take effect just before it.
        """
        update = self._running.step_in_slot[slot]
        update_bit = 1 << slot
        took_effect = update_bit | self._running.reads_of(update.stores)
        if not update.expects:  # it is a write
            took_effect |= hidden
        owed = state.owed & ~took_effect

        # Applying an update uses it up, unless this walk may repeat unanswered updates.
        is_unanswered = update.ended == NEVER
        stays_usable = is_unanswered and reuse_unanswered and slot != ending.slot
        usable = state.usable if stays_usable else state.usable & ~update_bit

        # Forget a value that no remaining step expects, so that equivalent states are equal.
        is_observable = self._times.observable_until(update.stores) >= ending.time
        value = update.stores if is_observable else None

        # The search stays at this event until the step that ends here has been decided.
        is_ending_undecided = (owed | usable) & (1 << ending.slot)
        position = state.position if is_ending_undecided else state.position + 1

        after = State(position, value, owed, usable)
        fails_at = self._fails_without(state.value, after, ending.time)  # the old value is gone
        return Move(after, fails_at, spends_unanswered=is_unanswered and not stays_usable)

    def _updates_to_try(self, state: State, ending: Event) -> set[int]:
        """Return the slots of the updates that are worth applying now.

        An update is worth applying if it ends now, or if it stores a value that a running step
        expects. Of several updates with the same effect, only the first to end is tried, because
        the rest can still be applied later.
        """
        running = self._running
        ending_bit = 1 << ending.slot
        undecided_steps = state.owed | state.usable
        slots = set()
        for expects in {None, state.value}:  # the writes, and the swaps that would succeed
            for stores, same_effect in running.by_effect[expects].items():
                candidates: Bitset = same_effect & state.usable
                if not candidates:
                    continue

                waiting_steps = running.expecting.get(stores, 0) & undecided_steps
                if candidates & ending_bit:  # one of the candidates ends now
                    slots.add(ending.slot)
                elif waiting_steps:
                    slots.add(running.first_to_end(candidates))

                # Always try a swap that is owed. Unlike a write, it cannot be hidden later.
                owed_candidates = candidates & state.owed
                if expects and owed_candidates:
                    slots.add(running.first_to_end(owed_candidates))
        return slots

    def _most_promising_first(self, slots: set[int], ending: Event) -> list[int]:
        """Sort updates by their end, but start with those that let the ending step take effect."""

        def rank(slot: int) -> tuple[int, float, int]:
            update = self._running.step_in_slot[slot]
            helps_ending_step = slot == ending.slot or update.stores == ending.step.expects
            return (0 if helps_ending_step else 1), update.ended, slot

        return sorted(slots, key=rank)

    def _hidden_by_write(self, state: State, now: float) -> Bitset:
        """Return the steps that can take effect just before a write, without leaving a trace.

        These are all other running writes, because their values would be overwritten immediately.
        They also include the reads of those values, unless a later step expects the same value.
        """
        running = self._running
        hidden = running.expecting.get(None, 0)  # the writes, which expect no value
        for value, writes in running.by_effect[None].items():
            observers = running.expecting.get(value, 0)
            can_be_written = writes & state.usable
            if not observers or not can_be_written:
                continue

            observing_swaps = observers & state.usable  # a swap would leave a trace
            is_expected_later = self._times.last_observer_began[value] > now
            if not observing_swaps and not is_expected_later:
                hidden |= observers
        return hidden

    def _fails_without(self, value: str | None, state: State, now: float) -> float | None:
        """Return the time at which losing ``value`` makes a required step fail, or else None.

        A step fails if it expects the value, but ends before any update can store it again.
        """
        running = self._running
        if value is None or value == state.value:
            return None  # no value was lost
        if running.storing.get(value, 0) & state.usable:
            return None  # a running update can store it again

        # The step that needs the value first either starts later, or is already waiting for it.
        needed_by = self._times.next_needed_by(value, now)
        waiting_steps = running.expecting.get(value, 0) & state.owed
        if waiting_steps:
            first_waiting = running.step_in_slot[running.first_to_end(waiting_steps)]
            needed_by = min(needed_by, first_waiting.ended)

        if self._times.next_stored_from(value, now) <= needed_by:
            return None  # a later update can store it in time
        return needed_by
