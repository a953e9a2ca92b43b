"""Limit how many finished jobs a driver runs again at the same time.

When a backup is imported or Redis loses its data, every job has to publish its counts again. Each
job needs threads, connections and memory for its sum, so the jobs take turns. Most finish within a
second. One that has to wait, perhaps for a manual repair, gives up its slot and continues later.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Container

#: The number of resumed jobs that may run at the same time.
SLOTS = 8
#: The length of a job's first turn, in seconds. Later turns are longer, so large jobs finish too.
TURN_SECONDS = 10.0


class ResumedJobs:
    """Decides which of the resumed jobs run. New jobs never have to wait."""

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}  # when each running job's turn ends
        self._turns = Counter[str]()  # how many turns each job has had
        #: True if any job is waiting for a slot.
        self.has_backlog = False

    def admit(self, waiting: Collection[str], running: Container[str]) -> list[str]:
        """Return the jobs in ``waiting`` that should start now."""
        self._forget_ended(waiting, running)

        # Jobs that have had fewer turns go first. Breaking ties by name makes all the hosts work on
        # the same jobs.
        queue = sorted(waiting, key=lambda job: (self._turns[job], job))
        free_slots = SLOTS - len(self._deadlines)
        admitted = queue[:free_slots]
        for job in admitted:
            self._turns[job] += 1
            self._deadlines[job] = time.monotonic() + TURN_SECONDS * self._turns[job]
        self.has_backlog = len(admitted) < len(queue)
        return admitted

    def _forget_ended(self, waiting: Collection[str], running: Container[str]) -> None:
        """Forget the turns that have ended, and the jobs that have finished."""
        self._deadlines = {job: end for job, end in self._deadlines.items() if job in running}
        for job in list(self._turns):
            if job not in waiting and job not in self._deadlines:
                del self._turns[job]

    def must_yield(self, job: str) -> bool:
        """Return True if a job's turn is over, and another job needs its slot."""
        deadline = self._deadlines.get(job)
        return self.has_backlog and deadline is not None and time.monotonic() > deadline
