"""The states and transitions of the linearizability search.

The search puts off linearizing each step (a read, write or swap) until the step ends. This is
just-in-time linearization (Lowe, Testing for Linearizability, 2017). A transition between states is
called a move. The search skips a move if another move leaves all the same options open.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import attrgetter

import msgspec

from faultline.history.linearizability.register_steps import RegisterStep, by_begin, timed

#: A state consists of the register's value ("" if it is never observed), a bitset of running steps
#: that must still take effect, and a bitset of running updates that still can.
State = tuple[str, int, int]
#: A move consists of the next state, whether it consumes an unanswered step, and the end time of
#: any step that it makes impossible.
Move = tuple[State, bool, float | None]


class Moves:
    """Generates the legal moves in the search for a linearization.

    The register initially holds one of ``values``. The linearization must include every step in
    ``certain``, and may include any step in ``optional``.
    """

    def __init__(
        self,
        certain: Sequence[RegisterStep],
        optional: Sequence[RegisterStep],
        values: Collection[str],
        deadline: float,
    ) -> None:
        # Indexes by value: the certain steps that expect it, the start times of the steps that
        # write it, and the latest start and end times of the steps that expect it.
        self._needs: dict[str, list[RegisterStep]] = defaultdict(list)
        self._offers: dict[str, list[float]] = defaultdict(list)
        self._asked_until: dict[str, float] = {}
        self._seen_until: dict[str, float] = {}
        for step in timed(sorted([*certain, *optional], key=by_begin), deadline):
            if step.makes:
                self._offers[step.makes].append(step.began)
            if step.expects:
                self._asked_until[step.expects] = step.began
                self._seen_until[step.expects] = max(step.ended, self._last_seen(step.expects))
        for step in timed(sorted(certain, key=by_begin), deadline):
            if step.expects:
                self._needs[step.expects].append(step)
        self.running = _Running(self._events(certain, optional), deadline)
        self._starts = sorted(self._seen_until.keys() & values) or [""]

    def starts(self) -> Iterator[Move]:
        """Yield a starting move for each possible initial value of the register.

        If a step could never succeed from that initial value, the move also records when the step
        ends.
        """
        ends = {value: self._missed(value, ("", 0, 0), -math.inf) for value in self._starts}
        needs = sorted((end, value) for value, end in ends.items() if end is not None)[:2]
        for start in self._starts:
            yield (start, 0, 0), False, next((end for end, value in needs if value != start), None)

    def advance(self, place: int, state: State) -> tuple[int, State]:
        """Skip ahead to the next event at which the search has to make a choice."""
        value, must, can = state
        events = self.running.events
        while place < len(events):
            event = events[place]
            bit = 1 << event.slot
            if not event.is_end:
                if event.step.makes:
                    can |= bit
                # If a read matches the current value, it is always safe to linearize it now.
                if event.is_certain and (event.step.makes or event.step.expects != value):
                    must |= bit
            elif (must | can) & bit:
                break
            place += 1
        return place, (value, must, can)

    def at(self, place: int, state: State, *, repeats: bool) -> Iterator[Move]:
        """Yield the moves that are possible when a step ends, most promising first.

        If ``repeats`` is true, a step that received no response may take effect more than once.
        """
        value, must, can = state
        running, event = self.running, self.running.events[place]
        now, ending = event.time, 1 << event.slot
        running.seek(place)
        if not must & ending:
            after = value, must, can ^ ending
            yield after, False, self._missed(event.step.makes, after, now)
            if self._last_seen(event.step.makes) < now:
                return
        hidden = self._hidden(can, now)
        for ended, bit, step in self._changes(state, event):
            done = bit | running.effects.get(step.makes, {}).get("", 0)
            if not step.expects:
                done |= hidden
            is_kept = repeats and ended == math.inf and bit != ending
            new = step.makes if self._last_seen(step.makes) >= now else ""
            after = new, must & ~done, can if is_kept else can ^ bit
            yield after, ended == math.inf and not is_kept, self._missed(value, after, now)

    def _last_seen(self, value: str) -> float:
        return self._seen_until.get(value, -math.inf)

    def _events(
        self, certain: Sequence[RegisterStep], optional: Sequence[RegisterStep]
    ) -> Iterator[_Event]:
        for step in certain:
            yield _Event(step.began, False, step, True)
            yield _Event(step.ended, True, step, True)
        for step in optional:  # only relevant while its value can still be observed
            if step.began <= (until := self._last_seen(step.makes)):
                yield _Event(step.began, False, step, False)
                if (ended := min(step.ended, until)) < math.inf:
                    yield _Event(ended, True, step, False)

    def _changes(self, state: State, event: _Event) -> list[tuple[float, int, RegisterStep]]:
        """Return the updates (writes and swaps) that are worth linearizing at this event.

        An update is worth trying if it ends now, or if it writes a value that a running step
        expects. If several updates have the same effect, only the one that ends first is returned,
        because the rest can still be linearized later.
        """
        value, must, can = state
        running, ending = self.running, 1 << event.slot
        found = set()
        for expects in {"", value}:
            for makes, alike in running.effects.get(expects, {}).items():
                if not (bits := alike & can):
                    continue
                if expects and bits & must:  # a swap cannot be hidden later
                    found.add(min(running.steps(bits & must)))
                if bits & ending:
                    found.update(running.steps(ending))
                elif running.expecting.get(makes, 0) & (must | can):
                    found.add(min(running.steps(bits & ~running.unanswered or bits & -bits)))
        wanted = event.step.expects
        return sorted(found, key=lambda one: (one[1] != ending and one[2].makes != wanted, one))

    def _hidden(self, can: int, now: float) -> int:
        """Return the steps that can be linearized just before a write at time ``now``.

        This includes all other running writes, because their values would be overwritten
        immediately. It also includes reads of those values, unless a later step needs the same
        value.
        """
        running = self.running
        hidden = running.expecting.get("", 0)
        for makes, bits in running.effects.get("", {}).items():
            readers = running.expecting.get(makes, 0)
            if readers and bits & can and not readers & can and self._asked_until[makes] <= now:
                hidden |= readers
        return hidden

    def _missed(self, value: str, state: State, now: float) -> float | None:
        """Look for a step that needs ``value`` but ends before the value can be written.

        Return that step's end time, or None if there is no such step.
        """
        running = self.running
        if not value or value == state[0] or running.making.get(value, 0) & state[2]:
            return None
        needs, offers = self._needs.get(value, []), self._offers.get(value, [])
        need, offer = bisect_right(needs, now, key=by_begin), bisect_right(offers, now)
        ends = [end for end, _, _ in running.steps(running.expecting.get(value, 0) & state[1])]
        ends += [step.ended for step in needs[need : need + 1]]
        is_in_time = not ends or (offer < len(offers) and offers[offer] <= min(ends))
        return None if is_in_time else min(ends)


class _Event(msgspec.Struct, gc=False):
    """The start or end of a step.

    ``slot`` is the index of the bit that represents this step in bitsets of running steps.
    """

    time: float
    is_end: bool
    step: RegisterStep
    is_certain: bool
    slot: int = 0


class _Running:
    """A cursor over the sorted events that maintains bitsets of the currently running steps."""

    def __init__(self, events: Iterable[_Event], deadline: float) -> None:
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
        self._steps: dict[int, RegisterStep] = {}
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

    def steps(self, bits: int) -> Iterator[tuple[float, int, RegisterStep]]:
        """Yield (end time, bit, step) for each step in a bitset."""
        while bits:
            slot = bits.bit_length() - 1
            bits ^= 1 << slot
            yield self._steps[slot].ended, 1 << slot, self._steps[slot]


def _flip(sets: dict[str, int], key: str, bit: int) -> None:
    if bits := sets.pop(key, 0) ^ bit:
        sets[key] = bits
