"""Run threads one at a time, in a repeatable order, on a simulated clock.

Each thread of a stepped process is a greenlet. It runs until it sleeps or waits, and then control
returns to the caller of `Process.run_one`. `redirected` wraps the standard library's functions, so
that the code needs no changes, and other callers see no difference. faultline's own tests use this
too.
"""

from __future__ import annotations

import functools
import math
import signal
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, NamedTuple, TypeAlias

from greenlet import GreenletExit, getcurrent, greenlet  # type: ignore[import-untyped]

from faultline.course.grader.sandbox.search.simulation.clock import Clock

#: The furthest that `Process.wake` advances the clock, in seconds.
PATIENCE = 60.0
#: The return code of a process that was killed, as `subprocess` reports it.
KILLED = -signal.SIGKILL

Function: TypeAlias = Callable[..., Any]


def _never() -> bool:
    return False


class Task(greenlet):  # type: ignore[misc]
    """One thread of a stepped process.

    It can run once the clock reaches ``wake_at``, or once its ``condition`` is true. ``thread`` is
    the object from the threading module that started it, if there is one.
    """

    is_collecting_garbage = False

    def __init__(self, process: Process, work: Callable[[], object]) -> None:
        super().__init__(work, process.caller)
        self.process = process
        self.thread: threading.Thread | None = None
        self.wake_at = 0.0
        self.condition: Callable[[], object] = _never

    def is_runnable(self) -> bool:
        return self.process.clock.monotonic() >= self.wake_at or bool(self.condition())

    def wait(self, seconds: float | None, until: Callable[[], object] = _never) -> bool:
        """Suspend this thread until ``until()`` is true. Return False if the wait times out."""
        if until():
            return True

        self.wake_at = math.inf if seconds is None else self.process.clock.monotonic() + seconds
        self.condition = until
        self.suspend()

        self.wake_at = 0.0
        self.condition = _never
        return bool(until())

    def suspend(self) -> None:
        """Return control to the code that is stepping the process."""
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
    if isinstance(task, Task) and not task.is_collecting_garbage:
        return task
    return None


class Process:
    """A group of threads that only run when the caller lets them, and raise their errors in it."""

    def __init__(self, host: str, name: str, clock: Clock, main: Callable[[], int | None]) -> None:
        self.host = host
        self.name = name
        self.clock = clock
        self.caller = getcurrent()
        self.returncode: int | None = None
        #: The connections and pipes to close when the process exits.
        self.resources = ExitStack()
        self.main = Task(self, main)
        self.tasks = [self.main]

    def is_runnable(self) -> bool:
        """Return whether any thread could run without the clock advancing."""
        return any(map(Task.is_runnable, self.tasks))

    def run_one(self) -> bool:
        """Run one thread until it waits. Return False if every thread was already waiting."""
        task = next(filter(Task.is_runnable, self.tasks), None)
        if task is None:
            return False

        try:
            returncode = task.switch()
        except BaseException:
            self.kill()
            raise

        if task.dead:
            self.tasks.remove(task)
            if task is self.main:
                self.kill(returncode or 0)
        return True

    def wake(self) -> None:
        """If every thread is waiting, advance the clock to the earliest wake-up time."""
        if self.tasks and not self.is_runnable():
            earliest = min(task.wake_at for task in self.tasks)
            self.clock.advance(min(earliest - self.clock.monotonic(), PATIENCE))

    def kill(self, returncode: int = KILLED) -> None:
        """End the process at once. Its `finally` blocks run, but cannot send anything to Redis."""
        if self.returncode is not None:
            return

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
        if blocking and self._is_held and (task := current()) is not None:
            seconds = None if timeout < 0 else timeout
            task.wait(seconds, lambda: not self._is_held)

        was_free = not self._is_held
        self._is_held = True
        return was_free

    def release(self, *_: object) -> None:
        self._is_held = False

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire
    __exit__ = release
    _at_fork_reinit = release


class Redirect(NamedTuple):
    """A function of a module or class, and what stepped threads call instead. See `redirected`."""

    owner: object
    name: str
    stepped: Function


def redirected(original: Function, stepped: Function) -> Function:
    """Wrap a function, so that stepped threads call ``stepped(task, original, ...)`` instead."""

    @functools.wraps(original)
    def dispatch(*args: object, **options: object) -> object:
        task = current()
        if task is None:
            return original(*args, **options)
        return stepped(task, original, *args, **options)

    return dispatch


def _sleep(task: Task, _: Function, seconds: float) -> None:
    task.wait(seconds)


def _start_thread(task: Task, _: Function, thread: threading.Thread) -> None:
    def run() -> None:
        getcurrent().thread = thread
        vars(thread)["is_stepping"] = True
        try:
            thread.run()
        finally:
            vars(thread)["is_stepping"] = False

    task.start(run)


def _is_running(thread: threading.Thread) -> bool:
    return getattr(thread, "is_stepping", False)


def _join_thread(
    task: Task, _: Function, thread: threading.Thread, timeout: float | None = None
) -> None:
    task.wait(timeout, lambda: not _is_running(thread))


#: The replacements for sleeping and for threads.
THREADS = (
    Redirect(time, "sleep", _sleep),
    Redirect(threading.Thread, "start", _start_thread),
    Redirect(threading.Thread, "join", _join_thread),
    Redirect(threading.Thread, "is_alive", lambda _task, _original, thread: _is_running(thread)),
)
