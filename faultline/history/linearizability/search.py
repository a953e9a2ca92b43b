"""Search for a linearization of a register whose values may be written more than once.

The problem is NP-complete. Finding a valid order is almost always fast, but ruling out every order
of a long history is not. However, most violations involve only a few steps, so whenever the search
gets stuck, it checks the most recent steps in isolation.

The search puts off linearizing each step (a read, write or swap) until the step ends. This is
just-in-time linearization (Lowe, Testing for Linearizability, 2017). A transition between states is
called a move. The search skips a move if another move leaves all the same options open.
"""

from __future__ import annotations

import heapq
import math
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import attrgetter

import msgspec

from faultline.history.linearizability.register_steps import EMPTY, RegisterStep, timed
from faultline.history.operation import by_begin, by_end

#: The initial number of states that a walk may visit without progress before it counts as stuck.
PATIENCE = 1000
#: The search alternates between these detour settings, because no single one suits every history.
DETOURS = 15, 50, 2, None
#: The memory budget for one walk's states, in bytes.
MEMORY = 80_000_000
#: The maximum number of cached states to compare a new state with.
COMPARED = 100
#: A state consists of the register's value ("" if it is never observed), a bitset of running steps
#: that must still take effect, and a bitset of running updates that still can.
State = tuple[str, int, int]
#: A move consists of the next state, whether it consumes an unanswered step, and the end time of
#: any step that it makes impossible.
Move = tuple[State, bool, float | None]


class Search:
    """The general linearizability checker, which also handles repeated values."""

    def __init__(self, steps: Sequence[RegisterStep], deadline: float) -> None:
        self._changes = [step for step in timed(steps, deadline) if step.makes]
        self._deadline, self._most_patience = deadline, math.inf

    def conflict(self, part: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return a non-linearizable subset of the steps in ``part``, or [] if none is found.

        The subset is a violation no matter how the history's other steps are ordered.

        Once a violation has been found, further calls only serve to shrink it. To save time, they
        give up and return [] if they are stuck for longer than the original search was. Raises
        TimeoutError or MemoryError (see `_Walk.run`).
        """
        if not part:
            return []
        part, patience = sorted(part, key=by_end), PATIENCE
        moves = self._moves(part)
        walks = {detour: _Walk(moves, detour, self._deadline) for detour in DETOURS}
        while patience <= self._most_patience:
            for detour, walk in walks.items():
                if is_explained := walk.run(patience):
                    if detour is None:
                        continue
                    return []
                reached = part[: bisect_right(part, walk.reached, key=by_end)]
                last = self._refuted_end(reached, patience)
                if last or is_explained is False:
                    self._most_patience = min(self._most_patience, patience)
                    return last or reached
            patience *= 2
        return []

    def _refuted_end(self, part: Sequence[RegisterStep], patience: int) -> Sequence[RegisterStep]:
        """Try to prove quickly that the last few steps in ``part`` are not linearizable.

        Return those steps, or [] if no proof is found.
        """
        size = 8
        while size <= min(patience // 4, 4 * len(part)):
            if _Walk(self._moves(part[-size:]), None, self._deadline).run(patience) is False:
                return part[-size:]
            size *= 4
        return []

    def _moves(self, part: Sequence[RegisterStep]) -> _Moves:
        """Build a move generator for checking only the steps in ``part``.

        The register may start out empty, or with any value that was written before these steps
        began.
        """
        began = min(step.began for step in timed(part, self._deadline))
        certain = {step.operation for step in timed(part, self._deadline)}
        values, optional = set(EMPTY), []
        for step in timed(self._changes, self._deadline):
            if step.ended < began:
                values.add(step.makes)
            elif step.began <= part[-1].ended and step.operation not in certain:
                optional.append(step)
        return _Moves(part, optional, values, self._deadline)


class _Walk:
    """A resumable depth-first search for a linearization.

    This is the algorithm from Wing and Gong, Testing and Verifying Concurrent Objects, 1993, with
    Lowe's cache to avoid visiting a state twice.

    A step that received no response can take effect at any time after it starts, but only once. The
    search therefore uses such steps sparingly. It first backtracks by up to ``detour`` events to
    look for an order that does not need them.

    If ``detour`` is None, these steps may take effect repeatedly, which greatly reduces the number
    of states. In that mode, the search can prove that a history is invalid, but not that it is
    valid.
    """

    def __init__(self, moves: _Moves, detour: int | None, deadline: float) -> None:
        self._moves, self._detour, self._deadline = moves, detour, deadline
        #: The latest end time of any step that has constrained the search.
        self.reached = -math.inf
        self._capacity = MEMORY // (600 + moves.running.width // 2)
        self._todo: list[tuple[int, int, int, State]] = []
        self._known: dict[tuple[int, str, int], tuple[int, ...]] = {}
        self._added, self._furthest, self._has_forgotten = 0, -1, False
        for state, _ in self._possible(moves.starts()):
            self._add(0, 0, state)

    def run(self, patience: int) -> bool | None:
        """Search for a valid order of the steps, and return whether one exists.

        Return None if the search visits ``patience`` states without making progress. Call this
        method again to resume. Raises TimeoutError at the deadline. Raises MemoryError if the
        search found no order but had to discard some states unexplored.
        """
        events, left = self._moves.running.events, patience
        while self._furthest < len(events):
            if not self._todo:
                if self._has_forgotten:
                    raise MemoryError
                return False
            if time.monotonic() > self._deadline:
                raise TimeoutError
            if (left := left - 1) < 0:
                return None
            rank, _, place, state = heapq.heappop(self._todo)
            end, state = self._moves.advance(place, state)
            if end > self._furthest:
                self._furthest, left = end, patience
            if end > place:
                self._add(end, rank + place, state)
            elif end < len(events):
                self._expand(place, rank + place, state)
        return True

    def _expand(self, place: int, cost: int, state: State) -> None:
        event = self._moves.running.events[place]
        self.reached = max(self.reached, event.time)
        moves = self._moves.at(place, state, repeats=self._detour is None)
        for after, is_costly in reversed([*self._possible(moves)]):
            is_decided = not (after[1] | after[2]) >> event.slot & 1
            self._add(place + is_decided, cost + is_costly * (self._detour or 0), after)

    def _possible(self, moves: Iterable[Move]) -> Iterator[tuple[State, bool]]:
        for state, is_costly, missed in moves:
            if missed is None:
                yield state, is_costly
            else:
                self.reached = max(self.reached, missed)

    def _add(self, place: int, cost: int, state: State) -> None:
        """Add a state to the search queue, unless an earlier state makes it redundant."""
        value, must, can = state
        known = self._known.get((place, value, must), ())
        for other in known:
            if can | other == other:
                return
        self._known[place, value, must] = (can, *known[:COMPARED])
        self._added += 1
        heapq.heappush(self._todo, (cost - place, -self._added, place, state))
        if self._added % self._capacity == 0:
            self._known.clear()
            if len(self._todo) > self._capacity // 2:
                self._todo = heapq.nsmallest(self._capacity // 2, self._todo)
                self._has_forgotten = True


class _Moves:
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
