"""Run a submission for labs 1 to 4, with real workers that share one Redis server."""

from __future__ import annotations

import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
from redis.exceptions import RedisError

from faultline.course.grader.sandbox import installation
from faultline.course.grader.sandbox.activity import Activity
from faultline.course.grader.sandbox.captured_output import (
    Output,
    explain_missing,
    read_as,
    stacks,
)
from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.name_recorder import NameRecorder
from faultline.course.grader.sandbox.redis_service import (
    LOCALHOST_ONLY,
    Entries,
    RedisService,
    TooLarge,
)
from faultline.course.grader.sandbox.sandbox_messages import TIMED_OUT, Outcome, Task
from faultline.course.grader.sandbox.sandbox_nemesis import Nemesis
from faultline.course.grader.sandbox.user_processes import workers

POLL_SECONDS = 0.2
#: The polling interval until the first fault, because the job finishes quickly on many cores.
FAST_POLL_SECONDS = 0.05
#: How many characters to keep from a report of the grader's client.
REPORT_LENGTH = 400
#: Workers that rely on the client to kill them are killed after this many idle seconds.
IDLE_SECONDS = 5.0
#: If one of these commands failed, a Lua library that Redis rejected may be the reason.
LIBRARY_COMMANDS = {"fcall", "function|load"}
#: One of the `word: count` lines that the client prints when it finishes.
PRINTED_COUNT = re.compile(r"(\S*): ([0-9]{1,15})$", re.MULTILINE)


@dataclass(frozen=True)
class Ending:
    """The state of a run at the moment when it ended. The fields are described in `Outcome`."""

    reason: str
    seconds: float
    timed_out: bool
    at_work: bool
    workers: int
    unmet: list[str]
    lacks_checkpoint: bool
    stacks: str


@dataclass(frozen=True)
class FinalState:
    """What Redis holds after a run. ``error`` says why that is unreadable or malformed."""

    error: str
    grader_failed: bool = False
    counts: dict[str, int] = field(default_factory=dict)
    entries: Entries = field(default_factory=lambda: Entries(group=True))
    deliveries: int = 0


def run(task: Task, python: str, server: str) -> Outcome:
    """Run one of the tests, and return what was observed."""
    return OneServerRun(task, python, server).finish()


class OneServerRun:
    """One run of a submission. Creating it starts Redis and the client."""

    def __init__(self, task: Task, python: str, server: str) -> None:
        self._task = task
        self._counts_key = installation.install(task)
        self._client_duties = installation.client_duties(task)
        # The check of unusual words also runs solutions of lab 3, whose workers need not exit.
        may_never_exit = installation.has_older_layout() or task.records_names
        self._must_kill_workers = may_never_exit and not task.keep_client and task.fault != "stream"

        self._redis = RedisService(server, task.user + 1, options=LOCALHOST_ONLY)
        self._redis.start()
        self._redis.serve_stand_ins()
        self._may_stall = self._redis.stalls_pipelines() and installation.uses_pipelines()
        self._library_error = installation.load_library(self._redis.client)
        self._redis.client.config_resetstat()  # from here on, any errors come from the submission

        self._recorder = NameRecorder()
        if task.records_names:
            self._recorder.watch("localhost")

        self._began = time.monotonic()
        self._limits = Limits(task)
        command = (python, "-u", *installation.client_arguments(task))
        self._client = self._limits.start(
            *command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
        )
        self._output = Output(self._client)
        self._activity = Activity(self._client.pid, task.seconds, only_waits=not task.keep_client)
        self._nemesis = Nemesis(task, self._redis, self._client.pid)
        self._is_over = threading.Event()

        # The latest readings from Redis, which the thread that injects the faults takes.
        self._entries = Entries()
        self._changes = 0
        self._deliveries = 0
        self._readers = 0

    def finish(self) -> Outcome:
        """Inject faults until the client exits or gets stuck, and return what was observed."""
        with ThreadPoolExecutor(1) as pool:
            injection = pool.submit(self._inject_faults)
            try:
                reason = self._wait_for_client()
            finally:
                self._is_over.set()

            ending = self._observe_ending(reason)
            self._limits.kill_all()
            injection.result()

        self._output.wait()
        return self._outcome(ending)

    def _wait_for_client(self) -> str:
        """Wait for the client to exit. Return why it failed, or "" if it finished normally."""
        while self._client.poll() is None:
            if reason := self._reason_to_give_up():
                return reason
            time.sleep(POLL_SECONDS)

        if self._client.returncode:
            return f"client.py exited with code {self._client.returncode}."
        return ""

    def _reason_to_give_up(self) -> str:
        if time.monotonic() > self._began + self._task.seconds:
            return f"{TIMED_OUT} after {self._task.seconds:g} s."

        if reason := self._limits.poll():
            return reason

        running = self._limits.processes()
        has_raised = bool(self._output.traceback)
        return self._activity.poll(
            running, self._entries, self._changes, self._deliveries, has_raised=has_raised
        )

    def _inject_faults(self) -> None:
        """Inject faults until the run is over. Runs in its own thread, because Redis may hang."""
        while not self._is_over.wait(self._poll_seconds):
            self._redis.restart_if_dead()
            with suppress(RedisError, psutil.Error):
                self._nemesis.poll()
                self._take_readings()
                if self._must_kill_workers and self._is_job_done():
                    for worker in self._workers():
                        worker.kill()

    @property
    def _poll_seconds(self) -> float:
        return FAST_POLL_SECONDS if self._nemesis.awaits_first_fault else POLL_SECONDS

    def _take_readings(self) -> None:
        self._entries = self._redis.entries()
        self._changes = self._redis.changes()
        self._deliveries = self._redis.deliveries()
        self._readers = self._redis.readers()

    def _is_job_done(self) -> bool:
        # Some workers do not write their counts until just before they exit.
        return self._activity.idle_seconds > IDLE_SECONDS and any(self._redis.sorted_sets())

    def _workers(self) -> list[psutil.Process]:
        return workers(self._limits.processes(), self._client.pid)

    def _observe_ending(self, reason: str) -> Ending:
        """Record whatever killing the submission's processes would change."""
        seconds = time.monotonic() - self._began
        is_past_limit = seconds > self._task.seconds
        is_client_running = self._client.poll() is None
        worker_count = len(self._workers())

        # If an exception has ended all the workers, its traceback explains more than a stack.
        has_crashed = not worker_count and self._output.traceback
        is_stuck = is_client_running and not has_crashed
        return Ending(
            reason=reason,
            seconds=seconds,
            timed_out=is_client_running and (is_past_limit or self._activity.has_timed_out),
            at_work=is_past_limit and self._activity.at_work,
            workers=worker_count,
            unmet=self._nemesis.unmet,
            lacks_checkpoint=self._nemesis.lacks_checkpoint,
            stacks=stacks(self._task.user, self._limits.processes()) if is_stuck else "",
        )

    def _outcome(self, ending: Ending) -> Outcome:
        names = self._recorder.finish()
        log = read_as(self._task.user, installation.LOG)
        traceback = self._output.traceback or log.traceback
        client_report = self._read_report(installation.REPORT)
        final = self._read_final_state()

        unmet = ending.unmet
        if not ending.workers and self._was_ended_by_restart(final.entries, traceback):
            unmet = [*unmet, "No worker survived the Redis restart."]

        ended = _explain_failure(client_report or ending.reason, traceback, final.error)
        needs_library = not LIBRARY_COMMANDS.isdisjoint(self._redis.errors)
        return Outcome(
            ended=ended,
            seconds=round(ending.seconds, 1),
            memory=self._limits.memory,
            counts=final.counts or _printed_counts(self._output.text),
            complete=bool(final.counts),
            pending=final.entries.pending,
            unread=final.entries.unread,
            group=final.entries.group,
            claims=final.entries.claims,
            workers=ending.workers,
            broken=self._nemesis.notes,
            refused=self._limits.refused(self._output, log),
            output=self._output.text + log.text,
            at_work=ending.at_work and not final.error,
            traceback=traceback,
            library_error=self._library_error if needs_library else "",
            grader_failed=final.grader_failed,
            deliveries=final.deliveries,
            unmet=unmet,
            errors=self._redis.errors,
            single_write=self._nemesis.single_write,
            client_failed=bool(client_report),
            readers=self._readers if ending.workers else 0,
            abandoned=self._nemesis.abandoned,
            top_error=self._read_report(installation.TOP_REPORT),
            client_duties=self._client_duties,
            may_stall=self._may_stall,
            stacks=ending.stacks,
            missed=self._nemesis.missed,
            timed_out=ending.timed_out,
            lacks_checkpoint=ending.lacks_checkpoint,
            names=names,
        )

    def _read_report(self, path: Path) -> str:
        return read_as(self._task.user, path).text[:REPORT_LENGTH]

    def _read_final_state(self) -> FinalState:
        self._redis.start()
        if error_message := self._redis.wait_for_response():
            return FinalState(error_message)

        try:
            entries = self._redis.entries()
            deliveries = self._redis.deliveries()
            stored = self._redis.counts(self._counts_key, max_bytes=self._task.memory // 2)
        except (RedisError, TooLarge) as error:
            return FinalState(f"Cannot read the counts: {error}", grader_failed=True)
        return FinalState(
            stored.mistake, counts=stored.counts, entries=entries, deliveries=deliveries
        )

    def _was_ended_by_restart(self, entries: Entries, traceback: str) -> bool:
        """Return whether a restart of Redis explains why the workers are gone."""
        # If only pending files remain, the workers may simply have assumed that the job was done.
        is_unfinished = entries.unread or not entries.group
        if not self._task.test.restarts_redis or not is_unfinished:
            return False

        was_killed = not self._nemesis.awaits_first_fault
        return was_killed or "ConnectionError" in traceback


def _explain_failure(reason: str, traceback: str, redis_error: str) -> str:
    """Return the text for `Outcome.ended`. ``reason`` is why the client failed, if it did."""
    if not reason:
        return redis_error

    reason = explain_missing(traceback) or reason
    if not redis_error:
        return reason
    return f"{redis_error.rstrip('.')}. {reason}"


def _printed_counts(output: str) -> dict[str, int]:
    return {word: int(count) for word, count in PRINTED_COUNT.findall(output)}
