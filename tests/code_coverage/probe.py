"""Trace this process with coverage.py, and send what ran to the test run's collector.

This runs at the start of thousands of short processes, and importing all of coverage.py would take
longer than many of them. It therefore loads only the C tracer. That is not a public interface, so
pyproject.toml pins the version.
"""

import _socket
import atexit
import marshal
import os
import select
import sys
import threading
import time
import zlib
from contextlib import suppress
from functools import wraps

from faultline_coverage.checksums import PATHS_BY_CHECKSUM
from faultline_coverage.tracer import CFileDisposition, CTracer

try:
    from greenlet import getcurrent as current_greenlet
except ImportError:
    current_greenlet = None

COLLECTOR = os.path.join(os.path.dirname(__file__), "socket")
#: The functions that can end a process without running its exit handlers.
EXITS = ((os, "_exit"), (os, "execv"), (os, "execve"), (os, "kill"), (os, "killpg"))
#: The functions in which a daemon waits, and is therefore most likely to be killed.
WAITS = ((time, "sleep"), (select, "select"), (threading.Event, "wait"))

#: For each of our files, the jumps from one line to another that this process has made.
arcs_by_path: dict[str, set[int]] = {}
sent_sizes: dict[str, int] = {}
dispositions: dict[str, CFileDisposition] = {}
#: Tracers are never freed, because that would stop tracing in whichever thread freed them.
tracers: list[CTracer] = []


class MainStack:
    """Stands for the call stack that a thread starts with. Each thread has its own tracer."""


def read_source(filename: str) -> bytes:
    """Return the source of a module, or b"" if it is not available."""
    # An agent that the controller has sent along is in memory (see provision/connect/agent.py).
    in_memory = getattr(sys.modules.get("__main__"), "sources", None)
    if isinstance(in_memory, dict) and filename in in_memory:
        return in_memory[filename].encode()
    try:
        with open(filename, "rb") as file:
            return file.read()
    except OSError:
        return b""


def should_trace(filename: str, frame: object) -> CFileDisposition:
    path = PATHS_BY_CHECKSUM.get(zlib.crc32(read_source(filename)))
    disposition = CFileDisposition()
    disposition.trace = path is not None
    disposition.source_filename = path
    disposition.file_tracer = None
    disposition.has_dynamic_filename = False
    return disposition


def current_stack() -> object:
    """Return an object that identifies the running call stack within this thread.

    The tracer keeps a weak reference to it, so it must not be a thread's main greenlet. That one
    is freed in a pending call, where the reference's callback makes a traced Python 3.11 loop
    forever if another thread ends at the same moment.
    """
    greenlet = current_greenlet()
    return MainStack if greenlet.parent is None else greenlet


def start_tracer() -> CTracer:
    """Trace the current thread."""
    tracer = CTracer()
    tracer.data = arcs_by_path
    tracer.trace_arcs = True
    tracer.should_trace = should_trace
    tracer.should_trace_cache = dispositions
    tracer.concur_id_func = current_stack if current_greenlet else None
    tracer.should_start_context = None
    tracer.lock_data = lambda: None  # the GIL is enough, and a lock could be held across a fork
    tracer.unlock_data = lambda: None
    tracers.append(tracer)
    return tracer.start()


def trace_new_thread(frame: object, event: str, argument: object) -> CTracer:
    tracer = start_tracer()
    return tracer(frame, event, argument)


def send_new_arcs() -> None:
    changed = {}
    for path, arcs in arcs_by_path.copy().items():
        if len(arcs) != sent_sizes.get(path):
            changed[path] = arcs.copy()
    if not changed:
        return

    # Measuring must not break a process, even if it has run out of file descriptors.
    with suppress(OSError):
        send(marshal.dumps(changed))
        for path, arcs in changed.items():
            sent_sizes[path] = len(arcs)


def send(message: bytes) -> None:
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        connection.connect(COLLECTOR)
        connection.sendall(message, _socket.MSG_NOSIGNAL)
        connection.shutdown(_socket.SHUT_WR)  # another thread may have forked a copy of the socket
    finally:
        connection.close()


def send_before_calling(owner: object, name: str) -> None:
    function = getattr(owner, name)

    @wraps(function)
    def wrapper(*arguments, **keywords):
        send_new_arcs()
        return function(*arguments, **keywords)

    if owner is os:
        wrapper.__module__ = "os"  # pickle would otherwise look for it in `posix`
    setattr(owner, name, wrapper)


def start() -> None:
    for owner, name in (*EXITS, *WAITS):
        send_before_calling(owner, name)
    os.register_at_fork(before=send_new_arcs)  # or each child would send them again
    atexit.register(send_new_arcs)
    atexit.register(sys.settrace, None)  # greenlet cannot be called while Python shuts down
    threading.settrace(trace_new_thread)
    start_tracer()


start()
