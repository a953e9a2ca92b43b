"""Run a solution's part of a job: the driver adds the files, and the workers count them."""

from __future__ import annotations

import fcntl
import math
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn, TypeVar

from redis import RedisError

from faultline.course.lab_contract import FIRST_READ_SECONDS, STREAM, retry_while_down
from faultline.course.solution.host import mistakes
from faultline.course.solution.host.calls import Calls
from faultline.course.solution.host.program_settings import Program, Queue
from faultline.course.solution.host.records import END, HOLD, File, Journal, Milestone, Plan

#: How often to check for files that are due or acknowledged. It limits the precision of latencies.
POLL_SECONDS = 0.005
#: How often to check the queue in a job whose latencies are not measured.
QUEUE_POLL_SECONDS = 0.025
#: How often a worker that is waiting reads the driver's journal.
JOURNAL_POLL_SECONDS = 0.02
#: How often to call is_pending(), which is where a solution of lab 4 notices that files were lost.
PENDING_SECONDS = 0.1
#: How long the driver waits for the workers to get ready.
READY_SECONDS = 10.0
#: After how long one of the driver's calls is reported as stuck.
HANG_SECONDS = 10.0
#: How long to wait before replacing a worker that has failed.
FAILURE_PAUSE_SECONDS = 1.0
#: How often a worker notes the line that it is running.
WHEREABOUTS_SECONDS = 1.0
#: For each second of CPU time that watching the queue takes, the watcher sleeps for this many.
REST_FACTOR = 4
T = TypeVar("T")


class JobPart:
    """One program's part of a job. It may start in the middle of the job, after a crash or edit."""

    def __init__(self, program: Program, plan: Plan, calls: Calls) -> None:
        self._program = program
        self._plan = plan
        self._calls = calls
        self._files = plan.files[program.origin]
        self._workers = plan.workers[program.origin]
        self._journal = program.journal(plan.name)

    @property
    def _added_files(self) -> list[File]:
        return self._files[: len(self._journal.entries)]


class Driver(JobPart):
    """Adds the files when they are due, and records the job's progress in the journal."""

    def run(self) -> NoReturn:
        if self._program.version not in self._journal.versions:
            self._journal.add("version", self._program.version)

        self._call(self._program.load_library)
        self._call(self._calls.solution.load)
        self._call(partial(self._calls.connect, is_first=not self._journal.has("connected")))
        self._calls.catch_up(self._added_files)
        self._reach("connected")

        # The files of a batch are queued before the workers start. Others arrive afterwards.
        self._add_due_files(0 if self._plan.kind == "job" else -math.inf)
        self._reach("queued")

        if not self._journal.has("began"):
            self._wait_for_workers()
        self._reach("began")

        threading.Thread(target=_watch_queue, args=(self._program, self._plan), daemon=True).start()
        self._follow_job()

    def _call(self, function: Callable[[], T]) -> T:
        """Call the solution, retrying while Redis is down. Leave a note for as long as it hangs."""
        with mistakes.deadline(HANG_SECONDS, partial(self._program.note, "hang")):
            result = retry_while_down(function, math.inf)
        self._program.note_path(self._program.label, "hang").unlink(missing_ok=True)
        return result

    def _reach(self, milestone: Milestone) -> None:
        """Record a milestone, unless an earlier run of the driver has reached it."""
        if not self._journal.read().has(milestone):
            self._journal.add(milestone)

    def _wait_for_workers(self) -> None:
        deadline = time.monotonic() + READY_SECONDS
        notes = [self._program.note_path(worker, "ready") for worker in self._workers]
        while not all(note.exists() for note in notes) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)

    def _add_due_files(self, elapsed_seconds: float) -> None:
        """Add the files that are due at this point of the job."""
        while not self._journal.read().has("sent"):
            added = len(self._journal.entries)
            if added == len(self._files) or Path(self._program.jobs, END).exists():
                self._journal.add("sent")
                continue

            file = self._files[added]
            if file.seconds > elapsed_seconds:
                return
            with Path(self._program.jobs, HOLD).open() as hold:
                fcntl.flock(hold, fcntl.LOCK_SH)
                self._call(partial(self._add_file, file.path))

    def _add_file(self, path: str) -> None:
        # An earlier attempt may have added the file, and failed before it could record that.
        entry, fields = self._newest_entry()
        if path not in fields.values():
            self._journal.add("adding")
            self._calls.solution.add_file(path)
            entry, _ = self._newest_entry()

        if not entry:
            raise LookupError(f"The file must go into the stream {STREAM!r} on the local server.")
        self._journal.add("added", entry)

    def _newest_entry(self) -> tuple[str, dict[str, str]]:
        """Return the ID and fields of the stream's last entry. Both are empty if there is none."""
        entries = self._program.redis.xrevrange(STREAM, count=1)
        return entries[0] if entries else ("", {})

    def _follow_job(self) -> NoReturn:
        """Add files as they become due, start the checkpoints, and record when the job finishes."""
        next_check = 0.0
        checkpoints_due = time.monotonic() + FIRST_READ_SECONDS
        has_checkpoints = False
        while True:
            self._add_due_files(time.time() - self._journal.read().times["began"])

            if time.monotonic() > next_check:
                is_pending = self._call(self._calls.is_pending)
                if not has_checkpoints and (is_pending or time.monotonic() > checkpoints_due):
                    self._call(self._calls.start_checkpoints)
                    has_checkpoints = True
                self._record_state(is_busy=is_pending or self._has_work())
                next_check = time.monotonic() + PENDING_SECONDS

            time.sleep(PENDING_SECONDS if self._journal.has("finished") else POLL_SECONDS)

    def _has_work(self) -> bool:
        """Return whether any file has yet to be added, read, acknowledged or counted."""
        if self._call(self._program.read_queue).has_work or not self._journal.has("sent"):
            return True
        return self._call(partial(self._calls.is_counting, self._added_files))

    def _record_state(self, *, is_busy: bool) -> None:
        """Record that the job has finished, or that a rollback has undone some of its work."""
        was_finished = self._journal.has("finished")
        if is_busy and was_finished:
            self._journal.add("reopened")
        elif not is_busy and not was_finished:
            self._journal.add("finished")


def _watch_queue(program: Program, plan: Plan) -> NoReturn:
    """Record when each file is acknowledged. Only Redis is asked, and not the solution."""
    journal = program.journal(plan.name)
    interval = POLL_SECONDS if plan.kind == "stream" else QUEUE_POLL_SECONDS
    first_open = 0
    pending: set[str] = set()
    cpu_seconds = 0.0
    while True:
        # With thousands of pending entries, polling would otherwise take a whole core.
        time.sleep(max(interval, REST_FACTOR * (time.thread_time() - cpu_seconds)))
        cpu_seconds = time.thread_time()

        journal.read()
        while first_open in journal.done:
            first_open += 1
        is_finishing = journal.has("sent") and not journal.has("finished")
        if first_open == len(journal.entries) and not is_finishing:
            continue

        with suppress(RedisError):  # `fab status` reports a server that is down
            queue = program.read_queue()
            acknowledged = _newly_acknowledged(journal, queue, first_open)
            # After a rollback, files that are already done are counted again. That is progress too.
            if acknowledged or pending - queue.pending:
                journal.add("done", acknowledged)
            pending = queue.pending


def _newly_acknowledged(journal: Journal, queue: Queue, first: int) -> list[int]:
    """Return the numbers of the files, from ``first`` on, that the journal must mark as done."""
    last_delivered = _position(queue.last_delivered)
    numbers = []
    for number in range(first, len(journal.entries)):
        entry = journal.entries[number]
        if _position(entry) > last_delivered:
            break
        if number not in journal.done and entry not in queue.pending:
            numbers.append(number)
    return numbers


def _position(entry: str) -> list[int]:
    """Return a key that orders stream IDs, such as "1700000000000-3"."""
    return [int(part) for part in entry.split("-")]


class Worker(JobPart):
    """Starts one of the solution's workers, and starts it again if it exits while there is work."""

    def run(self) -> NoReturn:
        self._wait_for(lambda: self._journal.has("queued"))
        _report_whereabouts(self._program)
        os.register_at_fork(after_in_child=partial(_report_whereabouts, self._program))

        self._calls.track_reads()
        self._calls.solution.load()
        _report_exceptions(self._program, self._calls.solution.worker_class)
        self._calls.connect()
        self._calls.catch_up(self._added_files)
        self._program.note("ready")
        self._wait_for(lambda: self._journal.has("began"))

        # The plan does not list a worker that was down when the job started.
        number = sorted({*self._workers, self._program.label}).index(self._program.label)
        while True:
            has_failed = self._run_until_exit(number)
            time.sleep(FAILURE_PAUSE_SECONDS if has_failed else PENDING_SECONDS)
            self._wait_for(self._has_work)
            self._calls.catch_up(self._added_files)

    def _wait_for(self, condition: Callable[[], bool]) -> None:
        """Follow the driver's journal until a condition holds."""
        self._journal.read()
        while not condition():
            time.sleep(JOURNAL_POLL_SECONDS)
            self._journal.read()

    def _has_work(self) -> bool:
        journal = self._journal
        if journal.has("finished"):
            return False
        return journal.has("sent") or not journal.is_drained

    def _run_until_exit(self, number: int) -> bool:
        """Start the worker, and wait for its threads and processes. Return whether any failed."""
        earlier_threads = set(threading.enumerate())
        parent_pid = os.getpid()
        self._calls.start_worker(number)
        if os.getpid() != parent_pid:  # a worker from os.fork() has returned instead of exiting
            sys.exit()

        for thread in set(threading.enumerate()) - earlier_threads:
            thread.join()

        has_failed = False
        with suppress(ChildProcessError):  # raised when no children are left
            while True:
                _, status = os.wait()
                has_failed |= status != 0
        return has_failed


def _report_exceptions(program: Program, worker_class: type) -> None:
    """Make the workers leave a note if their run() method raises an exception."""
    run = getattr(worker_class, "run", None)
    if run is None:  # the contract only requires create_and_run()
        return

    def run_and_report(*arguments: object, **options: object) -> None:
        try:
            run(*arguments, **options)
        except Exception as error:
            program.note("problem", mistakes.describe(error, "WcWorker.run()"))
            sys.exit(1)

    setattr(worker_class, "run", run_and_report)  # noqa: B010


def _report_whereabouts(program: Program) -> None:
    """Keep a note of the line that this process is running, in case the job gets stuck."""

    def report() -> NoReturn:
        while True:
            time.sleep(WHEREABOUTS_SECONDS)
            if place := mistakes.whereabouts():
                program.note("place", place)

    threading.Thread(target=report, daemon=True).start()
