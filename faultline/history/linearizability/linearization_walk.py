"""A resumable depth-first search for a linearization.

This is the algorithm from Wing and Gong, Testing and Verifying Concurrent Objects, 1993, with the
cache from Lowe, Testing for Linearizability, 2017, to avoid visiting a state twice.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable
from enum import Enum, auto

from faultline.history.linearizability.moves import Move, Moves, State
from faultline.history.linearizability.register_steps import check_deadline

#: The memory budget for one walk's states, in bytes.
MEMORY = 80_000_000
#: The approximate size of a state in bytes, not counting its bitsets.
STATE_BYTES = 600
#: The maximum number of cached states to compare a new state with.
COMPARED_STATES = 100


class Outcome(Enum):
    FOUND_ORDER = auto()
    NO_ORDER = auto()
    STUCK = auto()


class Walk:
    """One attempt to get through all the events of a history by making legal moves.

    An unanswered update can take effect at any time after it starts, but only once. The walk
    therefore uses such updates sparingly. It first backtracks by up to ``detour`` events to look
    for an order that does not need them.

    Unless ``is_exact`` is set, unanswered updates may take effect repeatedly, which greatly reduces
    the number of states. Such a walk can prove that there is no order, but not that there is one.
    """

    def __init__(
        self, moves: Moves, deadline: float, *, detour: int = 0, is_exact: bool = True
    ) -> None:
        self.is_exact = is_exact
        #: The latest end time of any step that has constrained the walk.
        self.horizon = -math.inf
        self._moves = moves
        self._deadline = deadline
        self._detour = detour
        self._furthest_position = -1

        bitset_bytes = moves.concurrency // 2  # an estimate of what a state's bitsets need
        self._frontier = _Frontier(capacity=MEMORY // (STATE_BYTES + bitset_bytes))
        for move in self._viable(moves.first_moves()):
            self._frontier.add(move.state, penalty=0)

    def run(self, patience: int) -> Outcome:
        """Walk on until the outcome is known, or until ``patience`` states in a row get no further.

        Raises TimeoutError at the deadline. Raises MemoryError if the walk found no order, but had
        to discard some states unexplored.
        """
        end = len(self._moves.events)
        visits_without_progress = 0
        while self._furthest_position < end:
            if self._frontier.is_exhausted():
                return Outcome.NO_ORDER
            check_deadline(self._deadline)
            if visits_without_progress == patience:
                return Outcome.STUCK
            visits_without_progress += 1

            state, penalty = self._frontier.pop()
            advanced = self._moves.advance(state)
            if advanced.position > self._furthest_position:
                self._furthest_position = advanced.position
                visits_without_progress = 0

            if advanced.position > state.position:  # it got further without having to choose
                self._frontier.add(advanced, penalty)
            elif state.position < end:
                self._branch(state, penalty)
        return Outcome.FOUND_ORDER

    def _branch(self, state: State, penalty: int) -> None:
        """Queue every state that can follow this one, so that the most promising comes up next."""
        self.horizon = max(self.horizon, self._moves.events[state.position].time)
        moves = self._moves.moves_from(state, reuse_unanswered=not self.is_exact)
        for move in reversed(self._viable(moves)):
            detour = self._detour if move.spends_unanswered else 0
            self._frontier.add(move.state, penalty + detour)

    def _viable(self, moves: Iterable[Move]) -> list[Move]:
        """Leave out the moves that make a later step impossible. That step extends the horizon."""
        viable = []
        for move in moves:
            if move.fails_at is None:
                viable.append(move)
            else:
                self.horizon = max(self.horizon, move.fails_at)
        return viable


class _Frontier:
    """The states that a walk has yet to visit.

    The state with the highest position, less its penalty, comes first. Among equals, the newest
    does. To stay within its ``capacity``, the frontier discards the least promising states.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._heap: list[tuple[int, int, State]] = []
        #: The recent values of `State.usable`, keyed by the state's other fields.
        self._cache: dict[tuple[int, str | None, int], tuple[int, ...]] = {}
        self._added = 0
        self._has_discarded = False

    def is_exhausted(self) -> bool:
        """Return True if every state was visited. Raises MemoryError if some were discarded."""
        if self._heap:
            return False
        if self._has_discarded:
            raise MemoryError
        return True

    def pop(self) -> tuple[State, int]:
        """Remove the most promising state, and return it with its penalty."""
        rank, _, state = heapq.heappop(self._heap)
        return state, rank + state.position

    def add(self, state: State, penalty: int) -> None:
        """Add a state, unless an earlier one was the same, or just had more usable updates."""
        key = (state.position, state.value, state.owed)
        earlier_bitsets = self._cache.get(key, ())
        usable = state.usable
        for usable_earlier in earlier_bitsets:
            if (usable & usable_earlier) == usable:  # all these updates were usable then too
                return
        self._cache[key] = (usable, *earlier_bitsets[:COMPARED_STATES])

        # The furthest and newest state must come first, but the heap pops its smallest entry.
        self._added += 1
        rank = penalty - state.position
        heapq.heappush(self._heap, (rank, -self._added, state))
        if self._added % self._capacity == 0:
            self._free_memory()

    def _free_memory(self) -> None:
        self._cache.clear()
        if len(self._heap) > self._capacity // 2:
            self._heap = heapq.nsmallest(self._capacity // 2, self._heap)
            self._has_discarded = True
