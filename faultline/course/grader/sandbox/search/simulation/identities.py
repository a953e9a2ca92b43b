"""Give each simulated host and process the identity that it would have on a real cluster.

A submission may build its IDs from any of these. Whether that works depends on which of them
processes share:

- The processes on a host share its name, its address and its hardware address.
- No two processes share a process ID or a thread's native ID.
- In lab 5, no two processes share a hash seed. See `use_separate_hash_seeds`.
"""

from __future__ import annotations

import builtins
import os
import socket
import sys
import threading
import uuid
from collections.abc import Iterator, Mapping
from pathlib import PurePath
from types import FrameType

from faultline.course.grader.sandbox.search.simulation.private_state import HOME, SubmissionImporter
from faultline.course.grader.sandbox.search.simulation.scheduler import (
    Function,
    Redirect,
    Task,
    current,
)
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Process,
    process_of,
)

#: The first two bytes of every host's hardware address. Its IP address makes up the rest.
MAC_PREFIX = b"\x02\x42"
#: A smaller set keeps its order, because a worker must start in the same way as its driver did.
MIN_SHUFFLED_ITEMS = 100

_real_hash = hash


class HostNames:
    """Answers a process's questions about its host, given the address of each host by name."""

    def __init__(self, addresses: Mapping[str, str]) -> None:
        self._addresses = addresses

    def redirects(self) -> list[Redirect]:
        return [
            Redirect(socket, "gethostname", lambda task, _: task.process.host),
            Redirect(os, "uname", self._uname),
            Redirect(uuid, "getnode", self._hardware_address),
            Redirect(socket, "gethostbyname", self._resolve),
            Redirect(socket, "getaddrinfo", self._resolve),
            Redirect(socket, "gethostbyname_ex", self._look_up),
            Redirect(socket, "gethostbyaddr", self._look_up),
        ]

    def _uname(self, task: Task, uname: Function) -> os.uname_result:
        system, _, release, version, machine = uname()
        return os.uname_result((system, task.process.host, release, version, machine))

    def _hardware_address(self, task: Task, _: Function) -> int:
        address = self._addresses[task.process.host]
        return int.from_bytes(MAC_PREFIX + socket.inet_aton(address))

    def _resolve(
        self, _: Task, resolve: Function, host: str, *args: object, **options: object
    ) -> object:
        """Call a resolver with the address in place of a host's name, which it would not know."""
        return resolve(self._addresses.get(host, host), *args, **options)

    def _look_up(self, _: Task, look_up: Function, name_or_address: str) -> object:
        """Return a host's name, aliases and addresses."""
        for name, address in self._addresses.items():
            if name_or_address in (name, address):
                return name, [], [address]
        return look_up(name_or_address)


def _native_thread_id(task: Task, _: Function) -> int | None:
    """Follow Linux, where the main thread has the ID of its process."""
    return task.thread.ident if task.thread else process_of(task).pid


PROCESS_IDS = (
    Redirect(os, "getpid", lambda task, _: process_of(task).pid),
    Redirect(os, "getppid", lambda task, _: process_of(task).parent_pid),
    Redirect(threading, "get_native_id", _native_thread_id),
)


def use_separate_hash_seeds() -> None:
    """Make the submission's calls to `hash` give each process different results for strings.

    Python chooses a seed when it starts, and a fork inherits it. Lab 5's workers are stateless and
    may be restarted at any time, so they cannot count on sharing one. In labs 1 to 4, the course's
    client forks every worker, and a solution that relies on that is correct.

    The seed also decides the order of a set. The interpreter itself has only one seed, so that can
    only be imitated for the result of `set()`, and not for a comprehension or an operator.
    """
    vars(builtins)["hash"] = _hash_with_process_seed
    SubmissionImporter.replaced_builtins["set"] = _SeededSet


class _MatchesEverySet(type):
    """Keeps `isinstance(value, set)` working in the submission."""

    def __instancecheck__(cls, value: object) -> bool:
        if cls is _SeededSet:
            return isinstance(value, set)
        return super().__instancecheck__(value)


class _SeededSet(set[object], metaclass=_MatchesEverySet):
    """A set whose order depends on the hash seed of the current process."""

    def __iter__(self) -> Iterator[object]:
        task = current()
        is_large = len(self) >= MIN_SHUFFLED_ITEMS
        if task is None or not is_large or not _depends_on_seed(next(super().__iter__())):
            return super().__iter__()

        process = process_of(task)
        _note_once(process, sys._getframe(1), "reads a set, whose order differs between processes")
        items = list(super().__iter__())
        items.sort(key=lambda item: _real_hash((process.hash_seed, item)))
        return iter(items)

    def __repr__(self) -> str:
        return repr(set(self))


def _hash_with_process_seed(value: object, /) -> int:
    shared_hash = _real_hash(value)
    task = current()
    caller = sys._getframe(1)
    if task is None or not _may_vary_for(caller) or not _depends_on_seed(value):
        return shared_hash

    process = process_of(task)
    process_hash = _real_hash(f"{process.hash_seed} {shared_hash}")

    note = f"gets {process_hash} from hash({value!r:.60}), which differs between processes"
    _note_once(process, caller, note)
    return process_hash


def _note_once(process: Process, caller: FrameType, note: str) -> None:
    """Add a note to the story, unless the same line has used the process's hash seed before."""
    line = caller.f_code.co_filename, caller.f_lineno
    if line not in process.hashing_lines:
        process.hashing_lines.add(line)
        process.system.note(process, note, process.where())


def _may_vary_for(caller: FrameType) -> bool:
    """Return whether a caller of `hash` can be given a result other than the interpreter's.

    A library cannot, because all processes share its dictionaries. Nor can a `__hash__` method,
    because its object may have to find an equal string in a dictionary.
    """
    if not caller.f_code.co_filename.startswith(HOME):
        return False

    frame: FrameType | None = caller
    while frame and frame.f_code.co_name != "__hash__":
        frame = frame.f_back
    return frame is None


def _depends_on_seed(value: object) -> bool:
    if isinstance(value, tuple | frozenset):
        return any(map(_depends_on_seed, value))
    # The hash of an empty string is always 0.
    return isinstance(value, str | bytes | PurePath) and bool(value)
