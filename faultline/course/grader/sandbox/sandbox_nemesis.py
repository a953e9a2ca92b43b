"""Inject real faults into a running submission, on top of the faults it simulates itself.

Faults are triggered by the submission's progress rather than by the clock, so they hit fast and
slow submissions alike.

Some tests have extra requirements besides correct counts: a straggler's file must be taken over by
another worker, or the submission must save its own Redis checkpoints.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from signal import SIGKILL

import psutil
from redis.exceptions import ResponseError

from faultline.course.grader.sandbox import load
from faultline.course.grader.sandbox.paused_writes import (
    HOLD_SECONDS,
    POLL_SECONDS,
    StoppedWorker,
    WritePauser,
)
from faultline.course.grader.sandbox.redis_service import Entries, RedisService, Saves
from faultline.course.grader.sandbox.sandbox_messages import MISSED, MISSED_COMMIT, Task
from faultline.course.grader.sandbox.user_processes import descendants, is_alive, resume
from faultline.course.lab_contract import PATIENCE_SECONDS
from faultline_common.waiting import attempts

#: A fault at a random point is injected while at least this fraction of the files is unread.
MIN_UNREAD_FRACTION = 0.4
#: The final kill happens when this many files are unread, just before the workers run out of work.
LAST_FILES = 24
#: We wait for a fault to become due if it is less than this fraction of the files away.
NEARLY_DUE_FRACTION = 0.25
#: How long to pause the job while waiting for the submission to save a checkpoint.
CHECKPOINT_SECONDS = 8.0
NO_TAKEOVER = "The straggler's file was not taken over"


@dataclass(frozen=True)
class PlannedFault:
    """A fault that is due once only ``unread_fraction`` of the files are unread.

    ``inject`` returns a description of what it did, or "" if it had no opportunity.
    """

    unread_fraction: float
    inject: Callable[[], str]


class Nemesis:
    """Injects a test's faults at random points in the job, determined by the seed.

    ``client_pid`` is the workers' parent process.
    """

    def __init__(self, task: Task, redis: RedisService, client_pid: int) -> None:
        self._task = task
        self._redis = redis
        self._client_pid = client_pid
        self._pauser = WritePauser(redis, client_pid)
        self._rollback = _Rollback(redis, self._pauser, client_pid)
        self._straggler: _Straggler | None = None
        self._plan = deque(self._make_plan())

        self._began = time.monotonic()
        self._injected: list[str] = []
        self._total_files = 0
        self._had_pending = False
        self._takeover_failure = ""
        #: The number of workers that were killed while they held an entry.
        self.abandoned = 0

    def _make_plan(self) -> list[PlannedFault]:
        rng = random.Random(self._task.seed)  # noqa: S311
        point = rng.uniform(MIN_UNREAD_FRACTION, 1)
        second_point = rng.uniform(MIN_UNREAD_FRACTION, 1)

        plans = {
            "crash": [
                PlannedFault(point, self._kill_reader),
                PlannedFault(point, self._kill_after_first_write),
                PlannedFault(0.0, self._kill_after_second_write),
            ],
            "slow": [PlannedFault(point, self._create_straggler)],
            "scale": [PlannedFault(1.0, self._create_straggler)],
            "redis-scale": [PlannedFault(MIN_UNREAD_FRACTION, self._kill_redis)],
            "stream": [PlannedFault(1.0, self._kill_reader)],
            "redis": [
                PlannedFault(max(point, second_point), self._kill_redis),
                PlannedFault(min(point, second_point), self._kill_redis),
            ],
        }
        return plans.get(self._task.fault, [])

    @property
    def awaits_first_fault(self) -> bool:
        return bool(self._plan) and not self._injected

    @property
    def missed(self) -> str:
        """A note if an essential fault has not been injected yet, and otherwise ""."""
        if self.awaits_first_fault:
            return MISSED
        if any(fault.inject == self._kill_after_first_write for fault in self._plan):
            return MISSED_COMMIT
        return ""

    @property
    def notes(self) -> list[str]:
        """The injected faults with their times, and a note if an essential one is missing."""
        return [*self._injected, self.missed] if self.missed else self._injected

    @property
    def lacks_checkpoint(self) -> bool:
        return bool(self._rollback.checkpoint_failure)

    @property
    def unmet(self) -> list[str]:
        """The test's additional requirements that the submission has not met."""
        failures = (self._takeover_failure, self._rollback.checkpoint_failure)
        return [failure for failure in failures if failure]

    @property
    def single_write(self) -> str:
        """A command that changed counts outside a function or transaction, if we saw one."""
        return self._pauser.single_write

    def poll(self) -> None:
        """Inject the faults that are due. Call this frequently.

        Raises RedisError if a Redis command fails.
        """
        if not self._task.test.injects_faults:
            return

        # Read the saves first, so that a checkpoint taken after the last file does not count.
        saves = self._redis.saves() if self._task.test.restarts_redis else None
        entries = self._redis.entries()
        self._total_files = max(self._total_files, entries.left)
        self._had_pending |= bool(entries.pending)

        if self._straggler:
            self._follow_straggler(self._straggler, entries)
        if saves and self._is_under_way(entries):
            self._rollback.note_saves(saves)

        while self._plan and self._is_due(self._plan[0]):
            description = self._plan[0].inject()
            if not description:
                return

            self._injected.append(f"{time.monotonic() - self._began:.1f} s: {description}")
            self._plan.popleft()

    def _is_due(self, fault: PlannedFault) -> bool:
        """Return whether it is time for a fault. If it nearly is, wait briefly for that moment."""
        # Workers can drain a stream as fast as its files arrive, so be ready before they do.
        if self._task.fault == "stream":
            return True

        due_at_unread = max(fault.unread_fraction * self._total_files, LAST_FILES)
        for _ in attempts(HOLD_SECONDS, 4 * POLL_SECONDS):
            entries = self._redis.entries()
            if entries.unread <= due_at_unread:
                return entries.unread > 0 and self._is_under_way(entries)
            if entries.unread > due_at_unread + NEARLY_DUE_FRACTION * self._total_files:
                return False
        return False

    def _is_under_way(self, entries: Entries) -> bool:
        """Return whether the job is in progress.

        Entries read with NOACK never become pending, so a partly read stream also counts as a job
        in progress.
        """
        return entries.pending > 0 or 0 < entries.unread < self._total_files

    def _kill_reader(self) -> str:
        """Kill a worker that holds an entry, so that another worker has to take it over."""
        reader = self._pauser.stop_with_entry()
        if not reader:
            return ""

        reader.process.kill()
        self.abandoned += 1
        return f"worker {reader.process.pid} killed after reading an entry"

    def _kill_after_first_write(self) -> str:
        """Kill a worker after the first command of its commit."""
        writer = self._pauser.stop_in_commit()
        return _kill_writer(writer) if writer else ""

    def _kill_after_second_write(self) -> str:
        """Kill a worker after the second command of its commit, or a reader if there is none."""
        writer = self._pauser.stop_in_commit()
        if not writer:
            return ""

        writer = self._pauser.step(writer)
        if not writer or writer.was_fetching:
            return self._kill_reader()  # this also resumes the stopped worker
        return _kill_writer(writer)

    def _kill_redis(self) -> str:
        """Kill Redis after the first command of a commit and, the next time, after the second."""
        return self._rollback.kill_redis(after_second_write=bool(self._injected))

    def _create_straggler(self) -> str:
        """Pause a worker just as it receives a file to count."""
        reader = self._pauser.stop_with_entry()
        if not reader:
            return ""

        self._straggler = _Straggler(reader.process)
        return f"worker {reader.process.pid} paused until the other workers finish"

    def _follow_straggler(self, straggler: _Straggler, entries: Entries) -> None:
        """Resume the paused worker once the other workers have had a chance to take over.

        If none of them took over its file, record this as an unmet requirement.
        """
        if entries.unread:
            straggler.restart_clocks()

        other_workers = descendants(self._client_pid) - {straggler.process}
        has_other_workers = any(is_alive(worker) for worker in other_workers)
        if entries.left and has_other_workers and not straggler.is_overdue:
            return

        if not self._had_pending:
            self._takeover_failure = (
                f"{NO_TAKEOVER}. No entry was ever pending, probably because of NOACK."
            )
        elif straggler.still_holds_its_entry(self._redis):
            self._takeover_failure = _explain_no_takeover(entries, has_other_workers)

        self._straggler = None
        resume([straggler.process])


def _kill_writer(writer: StoppedWorker) -> str:
    writer.process.kill()
    return f"worker {writer.process.pid} killed after sending {writer.command}"


def _explain_no_takeover(entries: Entries, has_other_workers: bool) -> str:
    if has_other_workers:
        explanation = f"{NO_TAKEOVER} within {PATIENCE_SECONDS:g} s."
    else:
        explanation = f"{NO_TAKEOVER} before the other workers exited."

    if not entries.claims:
        explanation += " No worker called XAUTOCLAIM."
    return explanation


class _Straggler:
    """A paused worker, whose file must be taken over soon after all other files have been read."""

    def __init__(self, process: psutil.Process) -> None:
        self.process = process
        self.restart_clocks()

    def restart_clocks(self) -> None:
        """Note that some files are still unread."""
        self._had_unread_at = time.monotonic()
        self._takeover_due_at = load.now() + PATIENCE_SECONDS

    @property
    def is_overdue(self) -> bool:
        return load.now() >= self._takeover_due_at

    def still_holds_its_entry(self, redis: RedisService) -> bool:
        # Only the straggler's entry can have been idle for this long. Redis rounds the time down.
        min_idle_ms = 1000 * (time.monotonic() - self._had_unread_at) - 1
        return any(entry.idle_ms >= min_idle_ms for entry in redis.pending())


class _Rollback:
    """Kills Redis so that it restarts from a checkpoint taken at the worst possible moment."""

    def __init__(self, redis: RedisService, pauser: WritePauser, client_pid: int) -> None:
        self._redis = redis
        self._pauser = pauser
        self._client_pid = client_pid
        #: The first reading of the server's saves. These preceded the job, so they do not count.
        self._early_saves: Saves | None = None
        self._has_saved = False
        self._waited_seconds = 0.0

    @property
    def checkpoint_failure(self) -> str:
        """A complaint if we waited in vain for the submission to save a checkpoint, or else ""."""
        if self._has_saved or self._waited_seconds < CHECKPOINT_SECONDS:
            return ""
        return (
            "The submission never saved a checkpoint with BGSAVE. The grader paused the job for "
            f"{CHECKPOINT_SECONDS:g} s to wait for one."
        )

    def note_saves(self, saves: Saves) -> None:
        """Record whether the submission has saved a checkpoint since the job began."""
        if self._early_saves is None:
            self._early_saves = saves

        has_restarted = saves.run_id != self._early_saves.run_id
        ignored_saves = 0 if has_restarted else self._early_saves.count
        if saves.count > ignored_saves:
            self._has_saved = True

    def kill_redis(self, *, after_second_write: bool) -> str:
        """Kill Redis during a commit. Describe the fault, or return "" if nobody is committing.

        If the submission saves checkpoints, Redis restarts from a checkpoint taken during that
        commit. This is a fair test, because the submission could have saved one at the same moment.
        """
        # The client restarts Redis too, so hold the lock throughout.
        with self._redis.lock, ExitStack() as suspended:
            self._await_checkpoint()
            writer = self._pauser.stop_in_commit()
            if not writer:
                return ""

            suspended.callback(resume, [writer.process])
            if after_second_write:
                writer = self._pauser.step(writer) or writer

            if not self._has_saved:
                self._redis.restart(SIGKILL)
                return "Redis killed"

            # The rollback makes this worker's entry pending again after it has moved on.
            reader = self._pauser.stop_with_entry(skip=writer.process)
            if reader:
                suspended.callback(resume, [reader.process])

            client = psutil.Process(self._client_pid)
            suspended.callback(resume, [client])
            client.suspend()  # its next checkpoint would overwrite ours

            self._lose_work(writer, reader)
            self._redis.restart(SIGKILL)
            return f"Redis killed and rolled back to just after a worker sent {writer.command}"

    def _await_checkpoint(self) -> None:
        """Pause the job while waiting for the submission to save a checkpoint.

        Otherwise, the job could finish before its first checkpoint.
        """
        with self._pauser.pause():
            while not self._has_saved and self._waited_seconds < CHECKPOINT_SECONDS:
                began = load.now()
                time.sleep(10 * POLL_SECONDS)
                self.note_saves(self._redis.saves())
                self._waited_seconds += load.now() - began

    def _lose_work(self, writer: StoppedWorker, reader: StoppedWorker | None) -> None:
        """Make sure that some work will be lost when Redis is killed.

        This saves a checkpoint, then waits briefly for another file to be counted. Each paused
        worker is also allowed to send its next write now. Otherwise, that write would arrive after
        Redis restarts and complete the commit that we want to interrupt.

        The writer goes last, so that any checkpoint that the submission saves in the meantime also
        contains the unfinished commit.
        """
        saved_at: float | None = None
        files_left_when_saved = 0
        for _ in attempts(2 * HOLD_SECONDS, POLL_SECONDS):
            # Any process can save a checkpoint, in which case we have to start again.
            if self._redis.checkpoint_time() != saved_at:
                with suppress(ResponseError):  # a save is already in progress
                    self._redis.client.save()
                    saved_at = self._redis.checkpoint_time()
                    files_left_when_saved = self._redis.entries().left
                    if reader:
                        self._pauser.step(reader)
            elif self._redis.entries().left < files_left_when_saved:
                break

        self._pauser.step(writer)
