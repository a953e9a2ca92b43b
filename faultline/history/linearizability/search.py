"""Search for a linearization of a register whose values may be written more than once.

The problem is NP-complete. Finding a valid order is almost always fast, but ruling out every order
of a long history is not. However, most violations involve only a few steps, so whenever the search
gets stuck, it checks the most recent steps in isolation.

No single strategy suits every history, so several walks take turns, with more patience each time.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence

from faultline.history.linearizability.linearization_walk import Outcome, Walk
from faultline.history.linearizability.moves import Moves
from faultline.history.linearizability.register_steps import EMPTY, RegisterStep, timed
from faultline.history.operation import by_end

#: The initial number of states that a walk may visit without progress before it counts as stuck.
PATIENCE = 1000
#: The ``detour`` of each exact walk. See `Walk`.
DETOURS = (15, 50, 2)
#: The smallest number of recent steps to check in isolation.
SHORTEST_TAIL = 8
#: Each further tail is this many times as long as the previous one.
TAIL_GROWTH = 4
#: A tail is only checked if the patience allows this many states for each of its steps.
STATES_PER_STEP = 4


class Search:
    """The general linearizability checker, which also handles repeated values."""

    def __init__(self, steps: Sequence[RegisterStep], deadline: float) -> None:
        self._updates = [step for step in timed(steps, deadline) if step.stores]
        self._deadline = deadline
        self._patience_limit = math.inf

    def conflict(self, steps: Sequence[RegisterStep]) -> Sequence[RegisterStep]:
        """Return some of these acknowledged steps that conflict, or [] if none are found.

        After the first conflict, further calls only serve to shrink it. To save time, such a call
        gives up if it is stuck for longer than the first search was. Raises TimeoutError or
        MemoryError (see `Walk.run`).
        """
        if not steps:
            return []
        steps = sorted(steps, key=by_end)
        for walk, patience in self._turns(self._moves(steps)):
            outcome = walk.run(patience)
            if outcome is Outcome.FOUND_ORDER and walk.is_exact:
                return []
            if outcome is Outcome.FOUND_ORDER:
                continue  # the order may repeat an unanswered update, so it proves nothing

            # The walk failed or is stuck. Look for a small conflict just before that point.
            reached = steps[: bisect_right(steps, walk.horizon, key=by_end)]
            if tail := self._conflicting_tail(reached, patience):
                self._patience_limit = patience
                return tail
            if outcome is Outcome.NO_ORDER:
                self._patience_limit = patience
                return reached
        return []  # every walk was still stuck at the limit of its patience

    def _turns(self, moves: Moves) -> Iterator[tuple[Walk, int]]:
        """Yield each walk in turn with its patience, which doubles after every round."""
        walks = [Walk(moves, self._deadline, detour=detour) for detour in DETOURS]
        walks.append(Walk(moves, self._deadline, is_exact=False))
        patience = PATIENCE
        while patience <= self._patience_limit:
            for walk in walks:
                yield walk, patience
            patience *= 2

    def _conflicting_tail(
        self, steps: Sequence[RegisterStep], patience: int
    ) -> Sequence[RegisterStep]:
        """Return the last few steps if it is quick to prove that they conflict, or else []."""
        longest_affordable = patience // STATES_PER_STEP
        longest_useful = TAIL_GROWTH * len(steps)  # by then, a tail has included all the steps
        length = SHORTEST_TAIL
        while length <= min(longest_affordable, longest_useful):
            tail = steps[-length:]
            walk = Walk(self._moves(tail), self._deadline, is_exact=False)
            if walk.run(patience) is Outcome.NO_ORDER:
                return tail
            length *= TAIL_GROWTH
        return []

    def _moves(self, required: Sequence[RegisterStep]) -> Moves:
        """Return the moves for linearizing some steps in isolation. Pass them sorted by end time.

        The register may start out empty, or with any value that was stored before these steps
        began. Any other update that overlaps with them may take effect too.
        """
        began = min(step.began for step in timed(required, self._deadline))
        ended = required[-1].ended
        required_indexes = {step.index for step in timed(required, self._deadline)}
        initial_values: set[str | None] = set(EMPTY)
        optional = []
        for update in timed(self._updates, self._deadline):
            if update.ended < began:
                initial_values.add(update.stores)
            elif update.began <= ended and update.index not in required_indexes:
                optional.append(update)
        return Moves(required, optional, initial_values, self._deadline)
