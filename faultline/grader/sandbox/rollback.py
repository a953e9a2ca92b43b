"""Kill Redis so that it restarts from a checkpoint taken at the worst possible moment."""

from __future__ import annotations

import time
from contextlib import suppress
from signal import SIGKILL

import psutil
from redis.exceptions import ResponseError

from faultline.grader.sandbox.redis_service import RedisService
from faultline.grader.sandbox.task import NO_CHECKPOINT
from faultline.grader.sandbox.turns import Turns
from faultline.grader.sandbox.writes import HOLD_SECONDS, POLL_SECONDS, Stopped, Writes, resume

#: How long to pause the job while waiting for the submission to save a checkpoint.
CHECKPOINT_SECONDS = 8.0


class Rollback:
    """Tracks the submission's checkpoints, and rolls Redis back. See `Outcome` for ``unmet``."""

    def __init__(self, redis: RedisService, writes: Writes, turns: Turns) -> None:
        self._redis, self._writes, self._turns = redis, writes, turns
        #: For each Redis run ID, the number of saves to ignore because they preceded the job.
        self._saves: dict[str, int] = {}
        self._has_saved, self._waited = False, 0.0

    @property
    def unmet(self) -> list[str]:
        if self._waited < CHECKPOINT_SECONDS or self._has_saved:
            return []
        return [
            f"{NO_CHECKPOINT} with BGSAVE. The grader paused the job for "
            f"{CHECKPOINT_SECONDS:g} s to wait for one."
        ]

    def kill_redis(self, client: int, *, later: bool) -> str:
        """Kill Redis during a commit. Describe the fault, or return "" if nobody is committing.

        If the submission saves checkpoints, Redis restarts from a checkpoint taken during that
        commit. This is a fair test, because the submission could have saved one at the same moment.
        If ``later`` is true, the worker is first allowed to send one more command.
        """
        with self._redis.lock:  # the client restarts Redis, too
            self._await_checkpoint()
            if not (found := self._writes.stop_in_commit(client)):
                return ""
            paused = [found.worker]
            try:
                if later:
                    found = self._writes.step(found) or found
                if self._has_saved:
                    # The rollback makes this worker's entry pending again after it has moved on.
                    if reader := self._turns.stop_with_entry(client, skip=found.worker):
                        paused.append(reader.worker)
                    parent = psutil.Process(client)
                    paused.append(parent)
                    parent.suspend()  # its next checkpoint would overwrite ours
                    self._lose_work(found, reader)
                self._redis.restart(SIGKILL)
            finally:
                resume(paused)
        if self._has_saved:
            return f"Redis killed and rolled back to just after a worker sent {found.command}"
        return "Redis killed"

    def note_saves(self, start: str, saves: int) -> None:
        self._has_saved |= saves > self._saves.setdefault(start, 0 if self._saves else saves)

    def _await_checkpoint(self) -> None:
        """Pause the job while waiting for the submission to save a checkpoint.

        Otherwise, the job could finish before its first checkpoint.
        """
        with self._writes.hold():
            while not self._has_saved and self._waited < CHECKPOINT_SECONDS:
                began = time.monotonic()
                time.sleep(10 * POLL_SECONDS)
                self.note_saves(*self._redis.saves())
                self._waited += time.monotonic() - began

    def _lose_work(self, writer: Stopped, reader: Stopped | None) -> None:
        """Make sure that some work will be lost when Redis is killed.

        This saves a checkpoint, then waits briefly for another file to be counted. Each paused
        worker is also allowed to send its next write now. Otherwise, that write would arrive after
        Redis restarts and complete the commit that we want to interrupt.

        The writer goes last, so that any checkpoint that the submission saves in the meantime also
        contains the unfinished commit.
        """
        saved, left = -1.0, 0
        until = time.monotonic() + 2 * HOLD_SECONDS
        while time.monotonic() < until:
            if self._redis.checkpoint() != saved:  # any process can save a checkpoint
                with suppress(ResponseError):  # a save is already in progress
                    self._redis.client.save()
                    saved, left = self._redis.checkpoint(), self._redis.entries().left
                    if reader:
                        self._writes.step(reader)
            elif self._redis.entries().left < left:
                break
            time.sleep(POLL_SECONDS)
        self._writes.step(writer)
