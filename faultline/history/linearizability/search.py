"""Search for an order that explains the steps of one register, whose values may repeat. Pure.

The problem is NP-complete. To find an order is nearly always quick. To refute all orders of a long
history is not, but most errors show within a few steps. So whenever a walk is stuck, its last steps
are tried alone.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence

from faultline.history.linearizability.moves import Moves
from faultline.history.linearizability.steps import EMPTY, Step, by_end, timed
from faultline.history.linearizability.walk import Walk

#: States without progress after which a walk is stuck for the first time.
PATIENCE = 1000
#: Walks with these detours take turns, because each is stuck in some histories.
DETOURS = 15, 50, 2, None


class Search:
    """The checker of any steps."""

    def __init__(self, steps: Sequence[Step], deadline: float) -> None:
        self._changes = [step for step in timed(steps, deadline) if step.makes]
        self._deadline, self._most_patience = deadline, math.inf

    def conflict(self, part: Sequence[Step]) -> Sequence[Step]:
        """Return steps of the part that no order explains, whatever the others did; or [].

        After one conflict, further calls serve to shrink it: they also return [] if they are stuck
        for longer than that call was. Raises TimeoutError and MemoryError, as `Walk.run` does.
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
        """Return the last steps of the part if they are soon refuted alone, or []."""
        size = 8
        while size <= min(patience // 4, 4 * len(part)):
            if Walk(self._moves(part[-size:]), None, self._deadline).run(patience) is False:
                return part[-size:]
            size *= 4
        return []

    def _moves(self, part: Sequence[Step]) -> Moves:
        """Return the rules for the time of the part, which begins with any earlier value."""
        began = min(step.began for step in timed(part, self._deadline))
        certain = {step.operation for step in timed(part, self._deadline)}
        values, optional = set(EMPTY), []
        for step in timed(self._changes, self._deadline):
            if step.ended < began:
                values.add(step.makes)
            elif step.began <= part[-1].ended and step.operation not in certain:
                optional.append(step)
        return Moves(part, optional, values, self._deadline)
