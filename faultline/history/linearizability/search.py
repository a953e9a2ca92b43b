"""Search for a linearization of a register whose values may be written more than once.

The problem is NP-complete. Finding a valid order is almost always fast, but ruling out every order
of a long history is not. However, most violations involve only a few steps, so whenever the search
gets stuck, it checks the most recent steps in isolation.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence

from faultline.history.linearizability.moves import Moves
from faultline.history.linearizability.steps import EMPTY, Step, by_end, timed
from faultline.history.linearizability.walk import Walk

#: The initial number of states that a walk may visit without progress before it counts as stuck.
PATIENCE = 1000
#: The search alternates between these detour settings, because no single one suits every history.
DETOURS = 15, 50, 2, None


class Search:
    """The general linearizability checker, which also handles repeated values."""

    def __init__(self, steps: Sequence[Step], deadline: float) -> None:
        self._changes = [step for step in timed(steps, deadline) if step.makes]
        self._deadline, self._most_patience = deadline, math.inf

    def conflict(self, part: Sequence[Step]) -> Sequence[Step]:
        """Return a non-linearizable subset of the steps in ``part``, or [] if none is found.

        The subset is a violation no matter how the history's other steps are ordered.

        Once a violation has been found, further calls only serve to shrink it. To save time, they
        give up and return [] if they are stuck for longer than the original search was. Raises
        TimeoutError or MemoryError (see `Walk.run`).
        """
        if not part:
            return []
        part, patience = sorted(part, key=by_end), PATIENCE
        moves = self._moves(part)
        walks = {detour: Walk(moves, detour, self._deadline) for detour in DETOURS}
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

    def _refuted_end(self, part: Sequence[Step], patience: int) -> Sequence[Step]:
        """Try to prove quickly that the last few steps in ``part`` are not linearizable.

        Return those steps, or [] if no proof is found.
        """
        size = 8
        while size <= min(patience // 4, 4 * len(part)):
            if Walk(self._moves(part[-size:]), None, self._deadline).run(patience) is False:
                return part[-size:]
            size *= 4
        return []

    def _moves(self, part: Sequence[Step]) -> Moves:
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
