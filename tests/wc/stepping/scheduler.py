"""Run threads one at a time, in a repeatable order, on a simulated clock.

Each thread of a stepped process is a greenlet. It runs until it sleeps, waits or reaches a
breakpoint, and then control returns to the test. `install` redirects the standard library's
clocks, threads and waits, but only for calls that come from such a thread. The code under test
needs no changes, and the test's own calls behave as usual.
"""

from __future__ import annotations

import fcntl
import functools
import math
import mmap
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from greenlet import GreenletExit, getcurrent, greenlet

#: The simulated Unix time at the start. It is in 2096, so every real timestamp is in the past.
EPOCH = 4_000_000_000
#: The simulated monotonic time at the start, in seconds.
UPTIME = 1000
#: The timeout for a process to reach a breakpoint, in simulated seconds.
PATIENCE = 60.0
#: The limit on round trips without a sleep. A process that reaches it is considered stuck.
LIVELOCK = 50_000


class Clock:
    """The simulated time. It is also written to ``file``, from which Redis reads it."""

    def __init__(self, file: Path) -> None:
        file.write_bytes(bytes(8))
        with file.open("r+b") as opened:
            self._shared = mmap.mmap(opened.fileno(), 8)
        self.reset()

    def reset(self) -> None:
        self._microseconds = 0
        self.advance(0)

    def advance(self, seconds: float) -> None:
        """Move the time forward. No process runs in the meantime."""
        self._microseconds += math.ceil(seconds * 1e6)
        struct.pack_into("q", self._shared, 0, EPOCH * 10**6 + self._microseconds)

    def monotonic(self) -> float:
        return UPTIME + self._microseconds / 1e6

    def time(self) -> float:
        return EPOCH + self._microseconds / 1e6


class Task(greenlet):
    """One thread of a stepped process."""

    is_collecting_garbage = False

    def __init__(self, process: Process, work: Callable[[], object]) -> None:
        super().__init__(work, process.test)
        self.process = process
        self.cpu_seconds = 0.0
        self.wake_at = 0.0
        self.condition: Callable[[], object] = bool

    def is_runnable(self) -> bool:
        return self.process.clock.monotonic() >= self.wake_at or bool(self.condition())

    def wait(self, seconds: float | None, until: Callable[[], object] = bool) -> bool:
        """Suspend this thread until ``until()`` is true. Return False if the wait times out."""
        if not until():
            self.wake_at = math.inf if seconds is None else self.process.clock.monotonic() + seconds
            self.condition = until
            self.suspend()
            self.wake_at, self.condition = 0.0, bool
        return bool(until())

    def suspend(self) -> None:
        self.process.exit_if_killed()
        self.parent.switch()

    def start(self, work: Callable[[], object]) -> Task:
        """Start another thread in the same process. The new thread runs first."""
        task = Task(self.process, work)
        self.process.tasks.insert(0, task)
        self.suspend()
        return task


def current() -> Task | None:
    """Return the current stepped thread, or None if the caller is the test or a finalizer."""
    task = getcurrent()
    return task if isinstance(task, Task) and not task.is_collecting_garbage else None


def track_garbage_collection(phase: str, _: Any) -> None:
    """Let finalizers use the real clock and threads, because they may belong to another test."""
    if isinstance(task := getcurrent(), Task):
        task.is_collecting_garbage = phase == "start"


class Process:
    """A group of threads that only run when the test lets them.

    An exception in any thread is raised in the test.
    """

    def __init__(self, host: str, name: str, clock: Clock, main: Callable[[], int | None]) -> None:
        self.host, self.name, self.clock = host, name, clock
        self.test = getcurrent()
        #: Whether the process is paused, as if by SIGSTOP. The cluster skips paused processes.
        self.paused = False
        self.returncode: int | None = None
        #: The hold point at which `run_to` will stop.
        self.target: str | None = None
        #: The connections and pipes to close when the process exits.
        self.resources = ExitStack()
        self._main = Task(self, main)
        self.tasks = [self._main]
        self._round_trips = 0  # the number of round trips left before the process stops
        self._at_breakpoint = False

    def run(self, round_trips: int = LIVELOCK) -> bool:
        """Run until every thread is waiting, without advancing the clock.

        Returns True if the process stopped early, because it reached its target hold point or
        used up its ``round_trips``.
        """
        self._round_trips, self._at_breakpoint = round_trips, False
        while (
            not self._at_breakpoint
            and (task := next(filter(Task.is_runnable, self.tasks), None)) is not None
        ):
            try:
                result = task.switch()
            except BaseException:
                self.kill()
                raise
            if task.dead:
                self.tasks.remove(task)
                if task is self._main:
                    self.kill(result or 0)
        assert self._round_trips or round_trips < LIVELOCK, f"{self.name} never sleeps"
        return self._at_breakpoint

    def wake(self) -> None:
        """If every thread is waiting, advance the clock to the earliest wake-up time."""
        if self.tasks and not any(map(Task.is_runnable, self.tasks)):
            due = min(task.wake_at for task in self.tasks)
            self.clock.advance(min(due - self.clock.monotonic(), PATIENCE))

    def run_to(self, point: str) -> None:
        """Run only this process until it reaches a hold point, and leave it paused there.

        The clock advances whenever the process sleeps.
        """
        self.target, deadline = point, self.clock.monotonic() + PATIENCE
        while not self.run():
            assert self.tasks, f"{self.name} exited before it reached {point}"
            assert self.clock.monotonic() < deadline, f"{self.name} never reached {point}"
            self.wake()
        self.target, self.paused = None, True

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False

    def kill(self, returncode: int = -9) -> None:
        """End the process at once. Its `finally` blocks run, but cannot send anything to Redis."""
        if self.returncode is None:
            self.returncode = returncode
            while self.tasks:
                self.tasks.pop().throw()
            self.resources.close()

    def wait(self) -> int | None:
        return self.returncode

    # These methods are called from the process's own threads.

    def exit_if_killed(self) -> None:
        if self.returncode is not None:
            raise GreenletExit

    def reach(self, point: str) -> None:
        if point == self.target:
            self._break()

    def before_round_trip(self) -> None:
        self.exit_if_killed()
        while not self._round_trips:
            self._break()
        self._round_trips -= 1

    def _break(self) -> None:
        self._at_breakpoint = True
        getcurrent().suspend()


class Lock:
    """A replacement for `threading.Lock` that suspends only the stepped thread that is waiting."""

    locked = False

    def __enter__(self) -> None:
        if (task := current()) is not None:
            task.wait(None, lambda: not self.locked)
        self.locked = True

    def __exit__(self, *_: object) -> None:
        self.locked = False


def redirect(patch: pytest.MonkeyPatch, owner: Any, name: str, stepped: Callable[..., Any]) -> None:
    """Make stepped threads call ``stepped(task, original, ...)`` in place of ``owner.name``."""
    original = getattr(owner, name)

    @functools.wraps(original)
    def either(*args: Any, **options: Any) -> Any:
        if (task := current()) is None:
            return original(*args, **options)
        return stepped(task, original, *args, **options)

    patch.setattr(owner, name, either)


def install(patch: pytest.MonkeyPatch) -> None:
    """Redirect everything in the standard library that depends on time or on other threads."""
    for owner, name, stepped in (
        (time, "time", lambda task, _: task.process.clock.time()),
        (time, "monotonic", lambda task, _: task.process.clock.monotonic()),
        (time, "thread_time", _cpu_time),
        (time, "process_time", _cpu_time),
        (time, "sleep", lambda task, _, seconds: task.wait(seconds)),
        (threading.Event, "wait", _wait_for_event),
        (threading.Thread, "start", _start_thread),
        (threading.Thread, "join", _join_thread),
        (threading.Thread, "is_alive", lambda _, __, thread: _is_running(thread)),
        (ThreadPoolExecutor, "submit", _submit),
        (Future, "result", _result),
        (fcntl, "flock", _flock),
    ):
        redirect(patch, owner, name, stepped)


def _cpu_time(task: Task, _: Any) -> float:
    task.cpu_seconds += 0.001  # anything that is timed takes one millisecond
    return task.cpu_seconds


def _wait_for_event(task: Task, _: Any, event: threading.Event, timeout: Any = None) -> bool:
    return task.wait(timeout, event.is_set)


def _start_thread(task: Task, _: Any, thread: Any) -> None:
    def run() -> None:
        thread.is_stepping = True
        try:
            thread.run()
        finally:
            thread.is_stepping = False

    task.start(run)


def _is_running(thread: threading.Thread) -> bool:
    return getattr(thread, "is_stepping", False)


def _join_thread(task: Task, _: Any, thread: threading.Thread, timeout: Any = None) -> None:
    task.wait(timeout, lambda: not _is_running(thread))


def _submit(task: Task, _: Any, pool: Any, work: Callable[..., Any], *args: Any) -> Future[Any]:
    future: Future[Any] = Future()

    def run() -> None:
        try:
            future.set_result(work(*args))
        except Exception as error:
            future.set_exception(error)

    task.start(run)
    return future


def _result(task: Task, result: Any, future: Future[Any], timeout: Any = None) -> Any:
    task.wait(timeout, future.done)
    return result(future, 0)


def _flock(task: Task, flock: Any, file: Any, operation: int) -> None:
    while True:
        try:
            return flock(file, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
        task.wait(0.01)
