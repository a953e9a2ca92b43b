"""Simulate a submission's processes inside one Python process.

Each process imports its own copy of the submission's modules. A real fork() would take longer than
the rest of a schedule, so a child instead runs its parent's code again from the start. It is given
the replies, times and random numbers that the parent got, and so reaches the fork in the same
state. Anything that cannot be simulated ends the search with `Unsearchable`.
"""

from __future__ import annotations

import itertools
import logging
import random
import signal
import sys
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, ClassVar, NamedTuple, NoReturn, TypeVar, cast

from greenlet import GreenletExit  # type: ignore[import-untyped]

from faultline.course.grader.sandbox.search.simulation import scheduler
from faultline.course.grader.sandbox.search.simulation.clock import Clock
from faultline.course.grader.sandbox.search.simulation.private_state import HOME, PrivateState
from faultline.course.grader.sandbox.search.simulation.scheduler import KILLED, Task, current

#: How much CPU time a process may use between two Redis commands on small files, in seconds.
HANG_SECONDS = 10
#: How often a killed thread may catch its exit, as a bare `except` does, before it is abandoned.
MAX_EXITS = 20
#: The most characters to keep of an exception or a line of output, and the most lines to keep.
MAX_LINE_LENGTH = 300
MAX_OUTPUT_LINES = 100
FIRST_PID = 100
#: The ID of the process that starts the drivers.
INIT_PID = 1
#: A parent is told that its child's ID is its own times this number, plus the number of the fork.
CHILD_PID_FACTOR = 1000
T = TypeVar("T")


class Unsearchable(Exception):
    """Raised if the submission cannot be simulated. The message completes "The submission ..."."""


class Failure(Exception):
    """Raised if the submission hangs, makes no progress, or fails in a call that must succeed."""


class Hang(Failure):
    """Raised if the submission computes forever. Every further run of it would take as long."""


class _Exit(Exception):
    """The reason for stopping a process that has ended itself."""


@dataclass
class System:
    """What the processes of one schedule share.

    - ``note``: is told what a process does other than sending commands, and where in its code.
    - ``files``: the hosts on which each input file, or file that a process wrote, exists.
    - ``opened``: how often each path has been opened.
    - ``output``: the last lines that the processes printed.
    - ``numbers``: the source of IDs for processes, threads and objects.
    - ``starts``: how many processes have been started under each name.
    - ``hang_seconds``: how much CPU time a process may use between two Redis commands.
    """

    clock: Clock
    note: Callable[[Process, str, list[str]], None]
    files: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    opened: Counter[str] = field(default_factory=Counter)
    output: list[str] = field(default_factory=list)
    numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(FIRST_PID))
    starts: Counter[str] = field(default_factory=Counter)
    hang_seconds: float = HANG_SECONDS


class _Observation(NamedTuple):
    """Something that a thread learned from outside its process, such as the time or a reply."""

    kind: object
    value: object
    error: Exception | None = None

    def repeat(self) -> object:
        if self.error:
            raise self.error
        return self.value


class Process(scheduler.Process):
    """A process that runs ``program``, or, given a ``parent``, the child of that process's fork.

    ``fork`` selects the fork, counting from 1.
    """

    #: Threads that must never run again. Freeing them would resume them.
    _abandoned: ClassVar[list[Task]] = []

    def __init__(
        self,
        system: System,
        host: str,
        name: str,
        program: Callable[[Process], object],
        parent: Process | None = None,
        fork: int = 0,
    ) -> None:
        super().__init__(host, name, system.clock, self._run_program)
        self.system = system
        self.program = program
        #: The number of each thread, in the order in which they started.
        self.threads: dict[Task, int] = {self.main: 0}

        self.pid: int = parent.pid if parent else next(system.numbers)
        self.parent_pid = INIT_PID
        self.urandom = random.Random(f"urandom {self.pid}")  # noqa: S311
        self._private_state = PrivateState(seed=self.pid)
        # This does not depend on the other processes, so it stays the same as a schedule shrinks.
        system.starts[name] += 1
        self.hash_seed = f"{name} {system.starts[name]}"
        #: The lines of code, as (file, number), whose use of the hash seed has been noted.
        self.hashing_lines: set[tuple[str, int]] = set()

        self.forks = 0
        self.may_fork = True
        #: Whether `os.wait` has to keep waiting. Only a world that follows the children can tell.
        self.has_running_children: Callable[[], bool] = lambda: True
        #: The fork up to which this process repeats what its parent did, or 0 once it is past it.
        self._replay_until = fork
        #: What each thread observed while it could fork, and how much of that has been replayed.
        self._observations: defaultdict[int, list[_Observation]] = (
            parent._observations if parent else defaultdict(list)
        )
        self._replayed: Counter[int] = Counter()

        #: The commands that its threads want to send, each as a `Request`.
        self.requests: list[Any] = []
        self.is_timing_out = False
        self.is_polling = False
        #: The grader's current call, and the result of the last one or the exception that ended it.
        self.call: Callable[[Any], object] | None = None
        self.result: Any = None
        self.error = ""

        self._stop_reason: Exception | None = None
        self._exits_raised = 0
        self._unfinished_line = ""

    # These methods are called from outside the process.

    def run(self) -> None:
        """Run until every thread is waiting. Raises Failure or Unsearchable."""
        if self.is_runnable():
            self._private_state.activate()
            signal.setitimer(signal.ITIMER_PROF, self.system.hang_seconds)
            while self._stop_reason is None and self.run_one():
                pass
            signal.setitimer(signal.ITIMER_PROF, 0)

        if self._stop_reason is None or self.returncode is not None:
            return
        if not isinstance(self._stop_reason, _Exit):
            raise self._stop_reason
        self.kill(0)

    def kill(self, returncode: int = KILLED) -> None:
        if self.returncode is not None:
            return

        # Include the threads that fork() left behind. A greenlet is true until it ends.
        self.tasks += [task for task in self.threads if task and task not in self.tasks]
        self._private_state.activate()
        logging.disable()
        super().kill(returncode)
        logging.disable(logging.NOTSET)

        self.requests.clear()
        if self._refuses_to_exit():
            self._private_state.clear_modules()  # an abandoned thread would keep them alive

    def _refuses_to_exit(self) -> bool:
        return self._exits_raised > MAX_EXITS * len(self.threads)

    def where(self) -> list[str]:
        """Return the submission's lines in the current or the main thread, innermost first."""
        if current() and (places := _places(traceback.walk_stack(sys._getframe()))):
            return places
        if self.main.gr_frame:
            return _places(traceback.walk_stack(self.main.gr_frame))
        return []

    def is_catching_up_alone(self) -> bool:
        """Return whether the process is repeating what its parent did, and has only one thread."""
        return bool(self._replay_until) and len(self.tasks) == 1

    def is_quiet(self) -> bool:
        """Return whether the process is dead, or is only repeating what its parent did."""
        return self.returncode is not None or bool(self._replay_until)

    # These methods are called from the process's own threads.

    def _run_program(self) -> int:
        self.guard(lambda: self.program(self))
        return 1 if self.error else 0

    def guard(self, work: Callable[[], T]) -> T | None:
        """Call the submission's code, and record the exception that it raises."""
        try:
            return work()
        except SystemExit:
            return None
        except Exception as error:
            if self.returncode is None:
                self._report(error)
            return None

    def _report(self, error: Exception) -> None:
        summary = traceback.format_exception_only(error)[-1].strip()[:MAX_LINE_LENGTH]
        if current() is self.main:
            self.error = summary

        frames = list(traceback.walk_tb(error.__traceback__))
        self.system.note(self, f"raises {summary}", _places(reversed(frames)))
        sys.stderr.write("".join(traceback.format_exception(error)))

    def write_output(self, text: str) -> None:
        """Add what the process prints to the system's output, with its name on each line."""
        if self.is_quiet():
            return

        *lines, self._unfinished_line = (self._unfinished_line + text).split("\n")
        self.system.output += [f"[{self.name}] {line[:MAX_LINE_LENGTH]}" for line in lines]
        del self.system.output[:-MAX_OUTPUT_LINES]

    def stop(self, reason: Exception) -> NoReturn:
        """Leave the current thread and have `run` raise an error that it cannot catch."""
        self._stop_reason = reason
        while True:
            self.main.suspend()

    def exit(self) -> NoReturn:
        """End the process without raising an exception in it, as `os._exit` does."""
        self.stop(_Exit())

    def exit_if_killed(self) -> None:
        if self.returncode is None or not (task := current()):
            return

        self._exits_raised += 1
        if not self._refuses_to_exit():
            raise GreenletExit
        self._abandoned.append(task)

    def observe(self, task: Task, kind: object, read: Callable[[], T]) -> T:
        """Return what ``read`` finds outside the process, or found in the parent before a fork."""
        thread_number = self.threads[task]
        if self._replay_until:
            observation = self._next_observation(thread_number)
            if observation and observation.kind == kind:
                return cast("T", observation.repeat())
            if task is self.main:
                refuse("does not start in the same way every time")
            # This thread has got further than it did in the parent.
            task.wait(None, lambda: not self._replay_until)

        if not self.may_fork:
            return read()

        observations = self._observations[thread_number]
        try:
            value = read()
        except Exception as error:
            observations.append(_Observation(kind, None, error))
            raise
        observations.append(_Observation(kind, value))
        return value

    def _next_observation(self, thread_number: int) -> _Observation | None:
        """Return what the same thread observed next in the parent, if it observed anything more."""
        observations = self._observations[thread_number]
        position = self._replayed[thread_number]
        self._replayed[thread_number] += 1
        return observations[position] if position < len(observations) else None

    def fork(self, *, keep_threads: bool = False) -> int:
        """Behave as `os.fork` does, but leave it to the world to start the child."""
        if not self.may_fork or current() is not self.main:
            refuse("forks outside of create_and_run()")

        self.forks += 1
        if self.forks != self._replay_until:
            return CHILD_PID_FACTOR * self.pid + self.forks

        self._become_child()
        if not keep_threads:
            self.tasks[:] = [self.main]
        return 0

    def _become_child(self) -> None:
        """Stop repeating what the parent did, and take on a new ID and new random numbers."""
        self._replay_until = 0
        self.may_fork = False
        self.parent_pid = self.pid
        self.pid = next(self.system.numbers)
        random.seed(self.pid)
        self.urandom.seed(f"urandom {self.pid}")


def _places(frames: Iterable[tuple[FrameType, int]]) -> list[str]:
    """Return the frames that are in the submission's files, in the form "worker.py:12"."""
    places = []
    for frame, line_number in frames:
        path = frame.f_code.co_filename
        if path.startswith(HOME):
            places.append(f"{path.removeprefix(HOME)}:{line_number}")
    return places


def process_of(task: Task) -> Process:
    """Return the process that one of the submission's threads belongs to."""
    return cast("Process", task.process)


def running() -> tuple[Task, Process]:
    """Return the current thread and its process."""
    task = current()
    if task is None:
        raise ConnectionResetError("The simulation is over.")
    return task, process_of(task)


def refuse(what: str) -> NoReturn:
    """End the search, because the submission does ``what``, such as "uses SQLite"."""
    _, process = running()
    if places := process.where():
        what += f" in {places[0]}"
    process.stop(Unsearchable(what))


def stop_hanging_process(*_: object) -> None:
    """Handle the signal that arrives when a process has used up its `System.hang_seconds`."""
    if task := current():
        process = process_of(task)
        process.system.note(process, "hangs here", process.where())
        seconds = process.system.hang_seconds
        message = f"computed for {seconds:g} s without sleeping or sending a command"
        process.stop(Hang(f"The {process.name} {message}."))
