"""Search for a linearization of a register whose values may be written more than once.

The problem is NP-complete. Finding a valid order is almost always fast, but ruling out every order
of a long history is not. However, most violations involve only a few steps, so whenever the search
gets stuck, it checks the most recent steps in isolation.
"""

from __future__ import annotations

import heapq
import math
import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence

from faultline.history.linearizability.moves import Move, Moves, State
from faultline.history.linearizability.register_steps import EMPTY, RegisterStep, by_end, timed

#: The initial number of states that a walk may visit without progress before it counts as stuck.
PATIENCE = 1000
#: The search alternates between these detour settings, because no single one suits every history.
DETOURS = 15, 50, 2, None
#: The memory budget for one walk's states, in bytes.
MEMORY = 80_000_000
#: The maximum number of cached states to compare a new state with.
COMPARED = 100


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

    def _moves(self, part: Sequence[RegisterStep]) -> Moves:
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
        return Moves(part, optional, values, self._deadline)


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

    def __init__(self, moves: Moves, detour: int | None, deadline: float) -> None:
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
