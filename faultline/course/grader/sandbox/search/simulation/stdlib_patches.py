"""Redirect the standard library, so that a submission's processes use the simulation.

Most replacements take the calling thread and the original function, followed by that function's own
arguments. See `scheduler.redirected`.
"""

from __future__ import annotations

import _threading_local
import concurrent.futures.thread
import datetime
import errno
import multiprocessing.process
import os
import queue
import random
import signal
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from importlib.machinery import PathFinder
from multiprocessing.process import BaseProcess
from multiprocessing.synchronize import SemLock
from typing import Any, NoReturn, Self

import redis

from faultline.course.grader.sandbox.search.simulation import scheduler
from faultline.course.grader.sandbox.search.simulation.clock import MICROSECONDS_PER_SECOND, Clock
from faultline.course.grader.sandbox.search.simulation.identities import PROCESS_IDS, HostNames
from faultline.course.grader.sandbox.search.simulation.private_state import SubmissionImporter
from faultline.course.grader.sandbox.search.simulation.scheduler import (
    Function,
    Lock,
    Redirect,
    Task,
    current,
    redirected,
)
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Process,
    process_of,
    refuse,
    running,
    stop_hanging_process,
)

#: What a submission cannot do in a simulation, by the name of its audit event.
UNSUPPORTED_EVENTS = {
    "socket.__new__": "opens a socket without redis-py's synchronous client",
    "subprocess.Popen": "runs another program",
    "os.system": "runs another program",
    "os.exec": "runs another program",
    "os.posix_spawn": "runs another program",
    "mmap.__new__": "shares memory between processes",
    "sqlite3.connect": "uses SQLite",
    "fcntl.flock": "locks a file",
    "_thread.start_new_thread": "starts a thread without the threading module",
}
#: The functions in the time module that read a clock. Each has a variant that ends in _ns.
CLOCKS = {"time": Clock.time, "monotonic": Clock.monotonic, "perf_counter": Clock.monotonic}
#: The prefixes of the modules that have already imported some of the functions by name.
EARLY_IMPORTERS = ("redis", "threading", "_threading_local", "queue", "random")
NANOSECONDS_PER_MICROSECOND = 1000
SEED_BYTES = 16
STDERR = 2


def install(addresses: Mapping[str, str]) -> None:
    """Redirect the standard library for the rest of this process's life.

    ``addresses`` has the address of each simulated host.
    """
    host_names = HostNames(addresses).redirects()
    _apply([*scheduler.THREADS, *_clock_redirects(), *_REDIRECTS, *PROCESS_IDS, *host_names])
    _replace_locks()
    vars(datetime)["datetime"] = _DateTime
    vars(uuid)["_generate_time_safe"] = None  # libuuid would use the real time and host

    sys.meta_path.insert(sys.meta_path.index(PathFinder), SubmissionImporter)
    sys.stdout = sys.stderr = _Output()
    signal.signal(signal.SIGPROF, stop_hanging_process)
    sys.addaudithook(_audit)


def _apply(redirects: Iterable[Redirect]) -> None:
    """Replace each function where it is defined, and where it has been imported by name."""
    # These are keyed by id(), because a module's other variables need not be hashable. Each
    # replacement keeps its original alive.
    replacements: dict[int, Function] = {}
    for owner, name, stepped in redirects:
        original = getattr(owner, name)
        replacement = redirected(original, stepped)
        setattr(owner, name, replacement)
        replacements[id(original)] = replacement

    importers = [module for name, module in sys.modules.items() if name.startswith(EARLY_IMPORTERS)]
    for module in importers:
        for name, value in list(vars(module).items()):
            if id(value) in replacements:
                vars(module)[name] = replacements[id(value)]


def _replace_locks() -> None:
    """Replace the locks on which events, conditions, queues and thread pools are all built."""
    vars(threading).update(Lock=Lock, _allocate_lock=Lock, _CRLock=None)
    vars(threading).update(local=_threading_local.local)
    vars(queue)["SimpleQueue"] = vars(queue)["_PySimpleQueue"]
    vars(concurrent.futures.thread)["_global_shutdown_lock"] = Lock()


# Files and output


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuse what cannot be simulated, and give each host its own files."""
    if event in UNSUPPORTED_EVENTS and current():
        refuse(UNSUPPORTED_EVENTS[event])

    if event == "open" and (task := current()):
        path, _mode, flags = arguments
        if not isinstance(path, int):  # a file descriptor is already open
            _open_on_host(process_of(task), os.path.abspath(os.fsdecode(path)), flags)


def _open_on_host(process: Process, path: str, flags: int) -> None:
    """Record that a process opens a file. Raises FileNotFoundError if only other hosts have it."""
    system = process.system
    hosts = system.files.get(path)
    if flags & os.O_CREAT and (hosts or not os.path.exists(path)):
        system.files[path].add(process.host)
    elif hosts and process.host not in hosts:
        raise FileNotFoundError(f"{path} exists on {min(hosts)}, but not on {process.host}")
    system.opened[path] += 1


class _Output:
    """Standard output and error, which pass the text to the process that wrote it."""

    def write(self, text: str) -> int:
        if task := current():
            process_of(task).write_output(text)
        else:
            os.write(STDERR, text.encode(errors="replace"))
        return len(text)

    def __getattr__(self, name: str) -> object:
        return getattr(sys.__stdout__, name)


# Time


def _clock_redirects() -> Iterator[Redirect]:
    for name, read in CLOCKS.items():
        reader = _ClockReader(read)
        yield Redirect(time, name, reader.seconds)
        yield Redirect(time, f"{name}_ns", reader.nanoseconds)


class _ClockReader:
    def __init__(self, read: Callable[[Clock], float]) -> None:
        self._read = read

    def seconds(self, task: Task, _: Function) -> float:
        clock = task.process.clock
        clock.advance(1 / MICROSECONDS_PER_SECOND)  # so that no two readings are equal
        return process_of(task).observe(task, "time", lambda: self._read(clock))

    def nanoseconds(self, task: Task, original: Function) -> int:
        microseconds = round(self.seconds(task, original) * MICROSECONDS_PER_SECOND)
        return microseconds * NANOSECONDS_PER_MICROSECOND


class _DateTime(datetime.datetime):
    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Self:
        return cls.fromtimestamp(time.time(), tz)

    utcnow = now  # the sandbox's time zone is UTC


# Threads and processes


def _thread_of(task: Task) -> threading.Thread:
    return task.thread or threading.main_thread()


def _start_thread(task: Task, start: Function, thread: threading.Thread) -> None:
    """Give a thread an ID, and have its process report the exception that it raises."""
    process = process_of(task)
    run = thread.run

    def run_guarded() -> None:
        new_task, _ = running()
        process.threads[new_task] = len(process.threads)
        process.guard(run)

    vars(thread).update(_ident=next(process.system.numbers), run=run_guarded)
    start(thread)


class _ChildHandle:
    """What `multiprocessing` keeps in a parent. To the parent, the child never exits."""

    def __init__(self, parent: Task, pid: int) -> None:
        self._parent = parent
        self.pid = pid

    def poll(self, *_: object) -> None:
        return None

    def wait(self, seconds: float | None = None) -> None:
        self._parent.wait(seconds)


def _start_process(task: Task, _: Function, child: BaseProcess) -> None:
    """Fork. The parent returns at once, and the child runs its target and exits."""
    process = process_of(task)
    if child_pid := process.fork():
        vars(child)["_popen"] = _ChildHandle(task, child_pid)
        return

    def only_daemons_remain() -> bool:
        return all(_thread_of(other).daemon for other in process.tasks if other is not task)

    vars(multiprocessing.process)["_current_process"] = child
    process.guard(child.run)
    task.wait(None, only_daemons_remain)
    raise SystemExit


def _wait_for_children(task: Task, _: Function) -> NoReturn:
    """Behave like the last call in a loop around `os.wait`."""
    process = process_of(task)
    task.wait(None, lambda: not process.has_running_children())
    raise ChildProcessError(errno.ECHILD, "No child processes")


def _sleep(task: Task, sleep: Function, seconds: float) -> None:
    if not process_of(task).is_catching_up_alone():  # the parent has already slept
        sleep(seconds)


def _kill(task: Task, _: Function, pid: int, signal_number: int) -> NoReturn:
    """Let a process kill itself, and refuse any other signal."""
    process = process_of(task)
    if pid != process.pid or signal_number not in (signal.SIGKILL, signal.SIGTERM):
        refuse("sends a signal")
    process.exit()


def _refusal(what: str) -> Function:
    return lambda *_args, **_options: refuse(what)


# Randomness


def _urandom(task: Task, _: Function, size: int) -> bytes:
    return process_of(task).urandom.randbytes(size)


def _seed(
    _: Task, seed: Function, generator: random.Random, a: object = None, version: int = 2
) -> None:
    """Take the default seed from the simulated `os.urandom`. Callers may pass ``a`` by name."""
    seed(generator, os.urandom(SEED_BYTES) if a is None else a, version)


def _repeatable_hash(task: Task, _: Function, instance: object) -> int:
    """Order sets of clients and futures in the same way every time, instead of by address."""
    number: int = vars(instance).setdefault("_hash", next(process_of(task).system.numbers))
    return number


_REDIRECTS = (
    Redirect(threading.Thread, "start", _start_thread),
    Redirect(threading, "current_thread", lambda task, _: _thread_of(task)),
    Redirect(threading, "get_ident", lambda task, _: _thread_of(task).ident),
    Redirect(BaseProcess, "start", _start_process),
    Redirect(os, "fork", lambda task, _: process_of(task).fork()),
    Redirect(os, "_exit", lambda task, *_: process_of(task).exit()),
    Redirect(os, "kill", _kill),
    Redirect(os, "wait", _wait_for_children),
    Redirect(time, "sleep", _sleep),
    Redirect(os, "pipe", _refusal("calls pipe()")),
    Redirect(os, "waitpid", _refusal("calls waitpid()")),
    Redirect(os, "killpg", _refusal("calls killpg()")),
    Redirect(signal, "alarm", _refusal("calls alarm()")),
    Redirect(signal, "pause", _refusal("calls pause()")),
    Redirect(SemLock, "__init__", _refusal("shares a lock between processes")),
    Redirect(os, "urandom", _urandom),
    Redirect(random.Random, "seed", _seed),
    Redirect(Future, "__hash__", _repeatable_hash),
    Redirect(redis.Redis, "__hash__", _repeatable_hash),
)
