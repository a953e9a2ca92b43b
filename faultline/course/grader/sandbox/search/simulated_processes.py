"""Simulate the operating system for a submission's processes, inside one Python process.

Each process imports its own copy of the submission's modules. A real fork() would take longer than
the rest of a schedule, so a child instead runs its parent's code again from the start. It is given
the replies, times and random numbers that the parent got, and so reaches the fork in the same
state. Anything that cannot be simulated ends the search with `Unsearchable`.
"""

from __future__ import annotations

import _threading_local
import concurrent.futures.thread
import datetime
import itertools
import logging
import multiprocessing.process
import os
import queue
import random
import signal
import sys
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from copy import copy
from dataclasses import dataclass, field
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from multiprocessing.synchronize import SemLock
from types import FrameType, SimpleNamespace
from typing import Any, ClassVar, NoReturn, TypeVar

import redis
from greenlet import GreenletExit  # type: ignore[import-untyped]

from faultline.course.grader.sandbox.search import scheduler
from faultline.course.grader.sandbox.search.clock import Clock
from faultline.course.grader.sandbox.search.scheduler import Lock, Task, current, redirected

HOME = "/home/student/"
#: How much CPU time a process may use between two Redis commands, in seconds.
HANG_SECONDS = 10
#: How often a killed thread may catch its exit, as a bare `except` does, before it is abandoned.
MAX_EXITS = 20
#: What a submission cannot do in a simulation, by the name of its audit event.
UNSUPPORTED = {
    "socket.__new__": "opens a socket without redis-py's synchronous client",
    **dict.fromkeys(
        ("subprocess.Popen", "os.system", "os.exec", "os.posix_spawn"), "runs another program"
    ),
    "mmap.__new__": "shares memory between processes",
    "sqlite3.connect": "uses SQLite",
    "fcntl.flock": "locks a file",
    "_thread.start_new_thread": "starts a thread without the threading module",
}
UNSUPPORTED_CALLS = (
    (os, "pipe"),
    (os, "waitpid"),
    (os, "killpg"),
    (signal, "alarm"),
    (signal, "pause"),
)
#: The global variables that each process has its own value of, as (namespace, name).
GLOBALS = [
    (vars(multiprocessing.process), "_current_process"),
    (vars(multiprocessing.process), "_process_counter"),
]
T = TypeVar("T")


class Unsearchable(Exception):
    """Raised if the submission cannot be simulated. The message completes "The submission ..."."""


class Failure(Exception):
    """Raised if the submission hangs, makes no progress, or fails in a call that must succeed."""


class Hang(Failure):
    """Raised if the submission computes forever. Every further run of it would take as long."""


@dataclass
class System:
    """What the processes of one schedule share.

    ``files`` has the hosts on which each input file, or file that a process wrote, exists. ``note``
    is told what a process does other than sending commands, and where in its code.
    """

    clock: Clock
    note: Callable[[Process, str, list[str]], None]
    files: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    opened: set[str] = field(default_factory=set)
    output: list[str] = field(default_factory=list)
    numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(100))


class _Importer(SourceFileLoader):
    """Finds and compiles each of the submission's modules once, however often it is imported."""

    found: ClassVar[dict[str, ModuleSpec]] = {}
    __hash__ = object.__hash__
    get_code = cache(SourceFileLoader.get_code)

    @classmethod
    def find_spec(cls, name: str, path: Any = None, _: Any = None) -> ModuleSpec | None:
        spec = None if name in cls.found else PathFinder.find_spec(name, path)
        if spec and HOME in str(spec.origin or spec.submodule_search_locations):
            cls.found[name] = spec
            if isinstance(spec.loader, SourceFileLoader):
                spec.loader = cls(name, spec.loader.path)
        return copy(cls.found.get(name))


class Process(scheduler.Process):
    """A process that runs ``program``, or, given a ``parent``, the child of that process's fork.

    ``fork`` selects the fork, counting from 1. ``requests`` holds the commands that its threads
    want to send, and ``error`` is the exception that ended its last call.
    """

    #: The process whose modules are in `sys.modules`.
    _active: Process | None = None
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
        self.system, self.program = system, program
        self.pid: int = parent.pid if parent else next(system.numbers)
        self.forks, self.may_fork, self._replay_until = 0, True, fork
        self.requests: list[Any] = []
        self.call: Callable[[Any], Any] | None = None
        self.result: Any = None
        self.error = ""
        self._log: defaultdict[int, list[tuple[object, Any]]] = (
            parent._log if parent else defaultdict(list)
        )
        self._read: defaultdict[int, int] = defaultdict(int)
        self.threads: dict[Task, int] = {self.main: 0}
        self._modules: dict[str, Any] = {}
        self._globals = [copy(_MAIN_PROCESS), itertools.count(1)]
        self._random_state: Any = None
        self.urandom = random.Random(f"urandom {self.pid}")  # noqa: S311
        self._exits, self._stop = 0, Exception()
        self.line = ""  # the output since the last line break
        self.is_timing_out = self.is_polling = False

    def run(self) -> None:
        """Run until every thread is waiting. Raises Failure or Unsearchable."""
        if any(map(Task.is_runnable, self.tasks)):
            self._activate()
            signal.setitimer(signal.ITIMER_PROF, HANG_SECONDS)
            while not self._stop.args and self.run_one():
                pass
            signal.setitimer(signal.ITIMER_PROF, 0)
        if self._stop.args and self.returncode is None:
            if not isinstance(self._stop, ProcessLookupError):
                raise self._stop
            self.kill(0)

    def _activate(self) -> None:
        """Swap in this process's modules and other global state."""
        if (other := Process._active) is self:
            return
        modules = {name: sys.modules.pop(name) for name in _Importer.found if name in sys.modules}
        if other:
            other._modules, other._random_state = modules, random.getstate()
            other._globals = [namespace[name] for namespace, name in GLOBALS]
        Process._active = self
        sys.modules.update(self._modules)
        for (namespace, name), value in zip(GLOBALS, self._globals, strict=True):
            namespace[name] = value
        random.setstate(self._random_state) if self._random_state else random.seed(self.pid)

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
                text = traceback.format_exception_only(error)[-1].strip()[:300]
                self.error = text if current() is self.main else self.error
                frames = [*traceback.walk_tb(error.__traceback__)][::-1]
                self.system.note(self, f"raises {text}", _places(frames))
                sys.stderr.write("".join(traceback.format_exception(error)))
            return None

    def stop(self, reason: Exception) -> NoReturn:
        """Leave the current thread and have `run` raise an error that it cannot catch."""
        self._stop = reason
        while True:
            self.main.suspend()

    def kill(self, returncode: int = -9) -> None:
        if self.returncode is None:
            self._activate()
            logging.disable()
            # Include the threads that fork() left behind.
            self.tasks += [one for one in self.threads if one and one not in self.tasks]
            super().kill(returncode)
            logging.disable(logging.NOTSET)
            self.requests.clear()
            for name in _Importer.found if self._exits > MAX_EXITS * len(self.threads) else ():
                if name in sys.modules:  # free what an abandoned thread would keep alive
                    vars(sys.modules[name]).clear()

    def exit_if_killed(self) -> None:
        if self.returncode is not None and (task := current()):
            self._exits += 1
            if self._exits <= MAX_EXITS * len(self.threads):
                raise GreenletExit
            self._abandoned.append(task)

    def observe(self, task: Task, kind: object, read: Callable[[], T]) -> T:
        """Return what ``read`` finds outside the process, or found in the parent before a fork."""
        number = self.threads[task]
        if self._replay_until:
            log, at = self._log[number], self._read[number]
            self._read[number] += 1
            if at < len(log) and log[at][0] == kind:
                return log[at][1]  # type: ignore[no-any-return]
            if task is self.main:
                refuse("does not start in the same way every time")
            task.wait(None, lambda: not self._replay_until)
        value = read()
        if self.may_fork:
            self._log[number].append((kind, value))
        return value

    def fork(self, *, keep_threads: bool = False) -> int:
        """Behave as `os.fork` does, but leave it to the world to start the child."""
        if not self.may_fork or current() is not self.main:
            refuse("forks outside of create_and_run()")
        self.forks += 1
        if self.forks != self._replay_until:
            return 1000 * self.pid + self.forks
        self.pid, self.may_fork, self._replay_until = next(self.system.numbers), False, 0
        random.seed(self.pid)
        self.urandom.seed(f"urandom {self.pid}")
        if not keep_threads:
            self.tasks[:] = [self.main]
        return 0

    def where(self) -> list[str]:
        """Return the submission's lines in the current or the main thread, innermost first."""
        frames = [sys._getframe() if current() else None, self.main.gr_frame]
        return next(filter(None, (_places(traceback.walk_stack(f)) for f in frames if f)), [])

    def is_quiet(self) -> bool:
        """Return whether the process is dead, or is only repeating what its parent did."""
        return self.returncode is not None or bool(self._replay_until)


_MAIN_PROCESS = multiprocessing.current_process()


def _places(frames: Iterable[tuple[FrameType, int]]) -> list[str]:
    paths = ((frame.f_code.co_filename, line) for frame, line in frames)
    return [f"{path.removeprefix(HOME)}:{line}" for path, line in paths if path.startswith(HOME)]


def running() -> tuple[Task, Process]:
    """Return the current thread and its process."""
    if (task := current()) is None:
        raise ConnectionResetError("The simulation is over.")
    return task, task.process


def refuse(what: str) -> NoReturn:
    _, process = running()
    process.stop(Unsearchable(" in ".join([what, *process.where()[:1]])))


def _on_hang(*_: object) -> None:
    if task := current():
        task.process.system.note(task.process, "hangs here", task.process.where())
        message = f"computed for {HANG_SECONDS} s without sleeping or sending a command"
        task.process.stop(Hang(f"The {task.process.name} {message}."))


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuse what cannot be simulated, and give each host its own files."""
    if (event != "open" and event not in UNSUPPORTED) or not (task := current()):
        return
    if event != "open":
        refuse(UNSUPPORTED[event])
    process, (path, _, flags) = task.process, arguments
    if isinstance(path, int):
        return
    hosts = process.system.files.get(path := os.path.abspath(os.fsdecode(path)))
    if flags & os.O_CREAT and (hosts or not os.path.exists(path)):
        process.system.files[path].add(process.host)
    elif hosts and process.host not in hosts:
        raise FileNotFoundError(f"{path} exists on {min(hosts)}, but not on {process.host}")
    process.system.opened.add(path)


class _Output:
    """Standard output and error, which label each line with its process."""

    def write(self, text: str) -> int:
        if not (task := current()):
            os.write(2, text.encode(errors="replace"))
        elif not (process := task.process).is_quiet():
            *lines, process.line = (process.line + text).split("\n")
            process.system.output += [f"[{process.name}] {line[:300]}" for line in lines]
            del process.system.output[:-100]
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(sys.__stdout__, name)


def _clock(read: Callable[[Clock], float], *, in_ns: bool = False) -> Callable[..., Any]:
    def stepped(task: Task, _: Any) -> Any:
        task.process.clock.advance(1e-6)  # so that no two readings are equal
        seconds = task.process.observe(task, "time", lambda: read(task.process.clock))
        return round(seconds * 1e6) * 1000 if in_ns else seconds

    return stepped


class _DateTime(datetime.datetime):
    @classmethod
    def now(cls, tz: Any = None) -> Any:
        return cls.fromtimestamp(time.time(), tz)

    utcnow = now  # the sandbox's time zone is UTC


def _start_process(task: Task, _: Any, child: Any) -> None:
    if pid := task.process.fork():
        child._popen = SimpleNamespace(
            pid=pid, poll=lambda *_: None, wait=lambda seconds=None: task.wait(seconds) or None
        )
        return
    vars(multiprocessing.process)["_current_process"] = child
    task.process.guard(child.run)
    others = task.process.tasks
    task.wait(None, lambda: all(one is task or _thread(one).daemon for one in others))
    raise SystemExit


def _start_thread(task: Task, start: Any, thread: Any) -> None:
    run, thread._ident = thread.run, next(task.process.system.numbers)

    def guarded() -> None:
        task.process.threads[current()] = len(task.process.threads)
        task.process.guard(run)

    thread.run = guarded
    start(thread)


def _thread(task: Task, *_: object) -> Any:
    return getattr(task, "thread", None) or threading.main_thread()


def _exit(task: Task, *_: object) -> None:
    task.process.stop(ProcessLookupError("exited"))


def _kill(task: Task, _: Any, pid: int, number: int) -> None:
    if pid != task.process.pid or number not in (signal.SIGKILL, signal.SIGTERM):
        refuse("sends a signal")
    _exit(task)


def _hash(task: Task, _: Any, value: Any) -> int:
    """Order sets of clients and futures in the same way every time, instead of by address."""
    return vars(value).setdefault("_hash", next(task.process.system.numbers))  # type: ignore[no-any-return]


def _seed(_: Task, seed: Any, self: Any, a: Any = None, version: int = 2) -> None:
    seed(self, os.urandom(16) if a is None else a, version)


def install() -> None:
    """Redirect the standard library for the rest of this process's life."""
    replaced: dict[int, Any] = {}
    timers = {"time": Clock.time, "monotonic": Clock.monotonic, "perf_counter": Clock.monotonic}
    stepped: Any
    for owner, name, stepped in (
        *scheduler.THREADS,
        *((time, name, _clock(read)) for name, read in timers.items()),
        *((time, f"{n}_ns", _clock(read, in_ns=True)) for n, read in timers.items()),
        (threading.Thread, "start", _start_thread),
        (threading, "current_thread", _thread),
        (threading, "get_ident", lambda task, _: _thread(task).ident),
        (multiprocessing.process.BaseProcess, "start", _start_process),
        (os, "fork", lambda task, _: task.process.fork()),
        (os, "getpid", lambda task, _: task.process.pid),
        (os, "urandom", lambda task, _, size: task.process.urandom.randbytes(size)),
        (os, "_exit", _exit),
        (os, "kill", _kill),
        (os, "wait", lambda task, _: task.wait(None)),
        *((m, n, lambda *_, n=n: refuse(f"calls {n}()")) for m, n in UNSUPPORTED_CALLS),
        (SemLock, "__init__", lambda *_, **__: refuse("shares a lock between processes")),
        (random.Random, "seed", _seed),
        (Future, "__hash__", _hash),
        (redis.Redis, "__hash__", _hash),
    ):  # fmt: skip
        original = getattr(owner, name)
        setattr(owner, name, replacement := redirected(original, stepped))
        replaced[id(original)] = (original, replacement)
    # These modules have already imported some of the functions by name.
    for name, module in sys.modules.items():
        if name.startswith(("redis", "threading", "_threading_local", "queue", "random")):
            found = {key: id(value) for key, value in vars(module).items()}
            vars(module).update({k: replaced[v][1] for k, v in found.items() if v in replaced})
    # Events, conditions, queues and thread pools are all built on these locks.
    vars(threading).update(Lock=Lock, _allocate_lock=Lock, _CRLock=None)
    vars(threading).update(local=_threading_local.local)
    vars(queue)["SimpleQueue"] = vars(queue)["_PySimpleQueue"]
    vars(concurrent.futures.thread)["_global_shutdown_lock"] = Lock()
    vars(datetime)["datetime"] = _DateTime
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Importer)
    sys.stdout = sys.stderr = _Output()
    signal.signal(signal.SIGPROF, _on_hang)
    sys.addaudithook(_audit)
