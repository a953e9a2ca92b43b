"""Run a solution's part of a job: the driver adds the files, and the workers count them."""

from __future__ import annotations

import fcntl
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from redis import ConnectionError, RedisError, TimeoutError

from faultline.course.lab_contract import STREAM
from faultline.course.solution.host import mistakes
from faultline.course.solution.host.calls import Replicated
from faultline.course.solution.host.program_settings import Site
from faultline.course.solution.host.records import END, HOLD, File, Journal, Plan

#: How often to check for files that are due or acknowledged. It limits the precision of latencies.
POLL_SECONDS = 0.005
#: How often to call is_pending(), which is where a solution of lab 4 notices that files were lost.
PENDING_SECONDS = 0.1
#: How long the driver waits for the workers, and after how long its calls are reported as stuck.
PATIENCE_SECONDS = 10.0
#: How long to wait for is_pending() to return True before starting the checkpoints anyway.
FIRST_READ_SECONDS = 2.0
T = TypeVar("T")


def _call(site: Site, function: Callable[[], T]) -> T:
    """Call the solution, retrying while Redis is down, as the grader's client does."""
    with mistakes.deadline(PATIENCE_SECONDS, partial(site.note, "hang")):
        while True:
            with suppress(ConnectionError, TimeoutError):
                result = function()
                break
            time.sleep(PENDING_SECONDS)
    (site.notes / f"{site.label}.hang").unlink(missing_ok=True)
    return result


def run_driver(site: Site, plan: Plan, calls: Replicated) -> NoReturn:
    files, journal = plan.files[site.origin], site.journal(plan.name)
    call = partial(_call, site)

    def add(path: str) -> None:
        # An earlier attempt may have added the file, and failed before it could record that.
        if not (last := site.redis.xrevrange(STREAM, count=1)) or path not in last[0][1].values():
            journal.add("adding")
            calls.add_file(path)
            last = site.redis.xrevrange(STREAM, count=1)
        if not last:
            raise LookupError(f"The file must go into the stream {STREAM!r} on the local server.")
        journal.add("added", last[0][0])

    def add_due(seconds: float) -> None:
        while "sent" not in journal.read().times:
            number = len(journal.entries)
            if number == len(files) or Path(site.jobs, END).exists():
                journal.add("sent")
            elif files[number].seconds > seconds:
                return
            else:
                with open(Path(site.jobs, HOLD)) as hold:
                    fcntl.flock(hold, fcntl.LOCK_SH)
                    call(partial(add, files[number].path))

    def note_once(event: str) -> None:
        if event not in journal.read().times:
            journal.add(event)

    if site.version not in journal.versions:
        journal.add("version", site.version)
    call(site.load_library)
    call(calls.load)
    call(partial(calls.connect, is_first="connected" not in journal.times))
    calls.catch_up(files[: len(journal.entries)])
    note_once("connected")
    add_due(0 if plan.kind == "job" else -1)
    note_once("queued")
    until = time.monotonic() + (0 if "began" in journal.times else PATIENCE_SECONDS)
    ready = [site.notes / f"{worker}.ready" for worker in plan.workers[site.origin]]
    while not all(map(Path.exists, ready)) and time.monotonic() < until:
        time.sleep(POLL_SECONDS)
    note_once("began")
    threading.Thread(target=_watch_queue, args=(site, plan), daemon=True).start()
    _follow_job(site, journal, calls, files, add_due)


def _follow_job(
    site: Site,
    journal: Journal,
    calls: Replicated,
    files: list[File],
    add_due: Callable[[float], None],
) -> NoReturn:
    """Add files as they become due, start the checkpoints, and record when the job finishes."""
    call = partial(_call, site)
    checked, checkpoints_due = 0.0, time.monotonic() + FIRST_READ_SECONDS
    while True:
        add_due(time.time() - journal.read().times["began"])
        if time.monotonic() > checked + PENDING_SECONDS:
            is_pending = call(calls.is_pending)
            # A checkpoint thread may run only while is_pending() is true, so wait for a worker to
            # read a file, as the grader does.
            if checkpoints_due and (is_pending or time.monotonic() > checkpoints_due):
                call(calls.start_checkpoints)
                checkpoints_due = 0.0
            is_busy = is_pending or call(site.queue)[2] or "sent" not in journal.times
            is_busy = is_busy or call(partial(calls.is_counting, files[: len(journal.entries)]))
            if is_busy == ("finished" in journal.times):
                journal.add("reopened" if is_busy else "finished")
            checked = time.monotonic()
        time.sleep(PENDING_SECONDS if "finished" in journal.times else POLL_SECONDS)


def _position(entry: str) -> list[int]:
    return [*map(int, entry.split("-"))]


def _watch_queue(site: Site, plan: Plan) -> NoReturn:
    """Record when each file is acknowledged. Only Redis is asked, and not the solution."""
    journal, first, pending, used = site.journal(plan.name), 0, set[str](), 0.0
    while True:
        # With thousands of pending entries, polling would otherwise take a whole core.
        time.sleep(
            max(POLL_SECONDS * (1 if plan.kind == "stream" else 5), 4 * (time.thread_time() - used))
        )
        used = time.thread_time()
        entries, done = journal.read().entries, journal.done
        while first in done:
            first += 1
        if first == len(entries) and ("finished" in journal.times or "sent" not in journal.times):
            continue
        with suppress(RedisError):  # `fab status` reports a server that is down
            before, (last, pending, _) = pending, site.queue()
            acknowledged = []
            for number in range(first, len(entries)):
                if _position(entries[number]) > _position(last):
                    break
                if number not in done and entries[number] not in pending:
                    acknowledged.append(number)
            if acknowledged or before - pending:  # files are counted again after a rollback
                journal.add("done", acknowledged)


def run_worker(site: Site, plan: Plan, calls: Replicated) -> NoReturn:
    """Start a worker, and start it again if it exits while there are files to count."""
    files, journal, workers = plan.files[site.origin], site.journal(plan.name), plan.workers

    def wait_for(condition: Callable[[], object]) -> None:
        while journal.read() and not condition():
            time.sleep(4 * POLL_SECONDS)

    def has_work() -> bool:
        is_open = "sent" in journal.times or len(journal.done) < len(journal.entries)
        return is_open and "finished" not in journal.times

    wait_for(lambda: "queued" in journal.times)
    _report_whereabouts(site)
    os.register_at_fork(after_in_child=partial(_report_whereabouts, site))
    calls.track_reads()
    kind = calls.load()
    kind.run = _reporting(site, kind.run)
    calls.connect()
    calls.catch_up(files[: len(journal.entries)])
    site.note("ready")
    wait_for(lambda: "began" in journal.times)
    number = sorted({*workers[site.origin], site.label}).index(site.label)
    while True:
        threads, parent = set(threading.enumerate()), os.getpid()
        calls.start_worker(kind, number)
        if os.getpid() != parent:  # a worker from os.fork() has returned instead of exiting
            sys.exit()
        for thread in set(threading.enumerate()) - threads:
            thread.join()
        has_failed = False
        with suppress(ChildProcessError):  # raised when no children are left
            while True:
                has_failed |= bool(os.wait()[1])
        time.sleep(1 if has_failed else PENDING_SECONDS)
        wait_for(has_work)
        calls.catch_up(files[: len(journal.entries)])


def _reporting(site: Site, run: Callable[..., object]) -> Callable[..., None]:
    def reporting(*arguments: Any, **options: Any) -> None:
        try:
            run(*arguments, **options)
        except Exception as error:
            site.note("problem", mistakes.describe(error, "WcWorker.run()"))
            sys.exit(1)

    return reporting


def _report_whereabouts(site: Site) -> None:
    """Keep a note of the line that this process is running, in case the job gets stuck."""

    def report() -> NoReturn:
        while True:
            time.sleep(1)
            if place := mistakes.whereabouts():
                site.note("place", place)

    threading.Thread(target=report, daemon=True).start()
