"""Walk through the orders of a register's steps until one explains them all. Pure.

The walk goes depth first, and enters no state twice: Wing and Gong, Testing and Verifying
Concurrent Objects, 1993, with Lowe's cache.
"""

from __future__ import annotations

import heapq
import math
import time
from collections.abc import Iterable, Iterator

from faultline.history.linearizability.moves import Move, Moves, State

#: Bytes for the states of one walk.
MEMORY = 80_000_000
#: Most states that a new one is compared with.
COMPARED = 100


class Walk:
    """The search for one order.

    A step without an answer can explain a value at any later time, but only once. So the walk first
    goes back by ``detour`` events, to do without it. With None, such a step may happen many times:
    that leaves far fewer states, but only the lack of an order then proves something.
    """

    def __init__(self, moves: Moves, detour: int | None, deadline: float) -> None:
        self._moves, self._detour, self._deadline = moves, detour, deadline
        #: No step that ended after this time has been in the walk's way.
        self.reached = -math.inf
        self._capacity = MEMORY // (600 + moves.running.width // 2)
        self._todo: list[tuple[int, int, int, State]] = []
        self._known: dict[tuple[int, str, int], tuple[int, ...]] = {}
        self._added, self._furthest, self._has_forgotten = 0, -1, False
        for state, _ in self._possible(moves.starts()):
            self._add(0, 0, state)

    def run(self, patience: int) -> bool | None:
        """Return whether there is an order, or None after so many states without progress.

        A further call continues. Raises TimeoutError, and MemoryError if it found no order but had
        to drop states.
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
        """Queue a state, unless one is known that differs only in having more changes left."""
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
