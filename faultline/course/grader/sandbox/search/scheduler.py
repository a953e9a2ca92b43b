"""Run threads one at a time, in a repeatable order, on a simulated clock.

Each thread of a stepped process is a greenlet. It runs until it sleeps or waits, and then control
returns to the caller of `Process.run`. `redirected` wraps the standard library's functions, so that
the code needs no changes, and other callers see no difference. faultline's own tests use this too.
"""

from __future__ import annotations

import functools
import math
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet  # type: ignore[import-untyped]

from faultline.course.grader.sandbox.search.clock import Clock

#: The furthest that `Process.wake` advances the clock, in seconds.
PATIENCE = 60.0


class Task(greenlet):  # type: ignore[misc]
    """One thread of a stepped process."""

    is_collecting_garbage = False

    def __init__(self, process: Any, work: Callable[[], object]) -> None:
        super().__init__(work, process.caller)
        self.process = process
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
        self.process.caller.switch()

    def start(self, work: Callable[[], object]) -> Task:
        """Start another thread in the same process. The new thread runs first."""
        task = Task(self.process, work)
        self.process.tasks.insert(0, task)
        self.suspend()
        return task


def current() -> Task | None:
    """Return the current stepped thread, or None for a finalizer or any other caller."""
    task = getcurrent()
    return task if isinstance(task, Task) and not task.is_collecting_garbage else None


class Process:
    """A group of threads that only run when the caller lets them, and raise their errors in it."""

    def __init__(self, host: str, name: str, clock: Clock, main: Callable[[], int | None]) -> None:
        self.host, self.name, self.clock = host, name, clock
        self.caller = getcurrent()
        self.returncode: int | None = None
        #: The connections and pipes to close when the process exits.
        self.resources = ExitStack()
        self.main = Task(self, main)
        self.tasks = [self.main]

    def run_one(self) -> bool:
        """Run one thread until it waits. Return False if every thread was already waiting."""
        if (task := next(filter(Task.is_runnable, self.tasks), None)) is None:
            return False
        try:
            result = task.switch()
        except BaseException:
            self.kill()
            raise
        if task.dead:
            self.tasks.remove(task)
            if task is self.main:
                self.kill(result or 0)
        return True

    def wake(self) -> None:
        """If every thread is waiting, advance the clock to the earliest wake-up time."""
        if self.tasks and not any(map(Task.is_runnable, self.tasks)):
            due = min(task.wake_at for task in self.tasks)
            self.clock.advance(min(due - self.clock.monotonic(), PATIENCE))

    def kill(self, returncode: int = -9) -> None:
        """End the process at once. Its `finally` blocks run, but cannot send anything to Redis."""
        if self.returncode is None:
            self.returncode = returncode
            while self.tasks:
                self.tasks.pop().throw()
            self.resources.close()

    def exit_if_killed(self) -> None:
        if self.returncode is not None:
            raise GreenletExit


class Lock:
    """A replacement for `threading.Lock` that suspends only the stepped thread that is waiting."""

    _is_held = False

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking and (task := current()) is not None:
            task.wait(None if timeout < 0 else timeout, lambda: not self._is_held)
        was_free, self._is_held = not self._is_held, True
        return was_free

    def release(self, *_: object) -> None:
        self._is_held = False

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire
    __exit__ = _at_fork_reinit = release


def redirected(original: Callable[..., Any], stepped: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function, so that stepped threads call ``stepped(task, original, ...)`` instead."""

    @functools.wraps(original)
    def either(*args: Any, **options: Any) -> Any:
        if (task := current()) is None:
            return original(*args, **options)
        return stepped(task, original, *args, **options)

    return either


def _start_thread(task: Task, _: Any, thread: Any) -> None:
    def run() -> None:
        vars(getcurrent())["thread"], thread.is_stepping = thread, True
        try:
            thread.run()
        finally:
            thread.is_stepping = False

    task.start(run)


def _is_running(thread: threading.Thread) -> bool:
    return getattr(thread, "is_stepping", False)


def _join_thread(task: Task, _: Any, thread: threading.Thread, timeout: Any = None) -> None:
    task.wait(timeout, lambda: not _is_running(thread))


#: The replacements for sleeping and for threads, as (owner, name, stepped).
THREADS: tuple[tuple[Any, str, Callable[..., Any]], ...] = (
    (time, "sleep", lambda task, _, seconds: task.wait(seconds)),
    (threading.Thread, "start", _start_thread),
    (threading.Thread, "join", _join_thread),
    (threading.Thread, "is_alive", lambda _, __, thread: _is_running(thread)),
)
