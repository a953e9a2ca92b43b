"""A fork server, which imports modules once and then forks a child for each command.

Starting Python and importing modules takes longer than most commands. Each host runs a fork server
(wc/cli/fork_server.py), and so does every program that uses `faultline.Cluster`.

With namespaces on two cores, the median of 12 API calls is 83 ms for `top` and 75 ms for
`pause_worker`. Without the API's fork server, `pause_worker` takes eight times as long.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from _thread import allocate_lock, start_new_thread
from collections.abc import Callable, Iterable
from contextlib import suppress

#: Requests must be shorter than this many bytes.
LONGEST = 1 << 17


class _Event:
    """A single-use `threading.Event`. Importing `threading` would slow down clients."""

    def __init__(self) -> None:
        self._unset = allocate_lock()
        self._unset.acquire()

    def set(self) -> None:
        self._unset.release()

    def wait(self, seconds: float) -> bool:
        return self._unset.acquire(timeout=seconds)


def serve(
    listener: socket.socket,
    clients: Iterable[socket.socket],
    run: Callable[[bytes], int],
    greeting: bytes,
    stop: int,
    linger_seconds: float = 0.0,
) -> None:
    """Fork a child for each client and call ``run(request)`` in it.

    The child closes ``listener`` and starts a new session so that it can outlive the server. It
    sends ``greeting``, receives the request along with stdin, stdout and stderr, and finally sends
    the exit code as a single byte. If the client disconnects early, the child receives the ``stop``
    signal.

    If the client sends a byte within ``linger_seconds`` of the exit code, the child starts over
    with the greeting. A client that receives no greeting knows that its request has not started.
    """
    signal.signal(signal.SIGCHLD, _reap)
    for client in clients:
        gc.freeze()  # keep the children's garbage collectors from dirtying shared pages
        with client:
            is_server = os.fork() != 0
            if is_server:
                continue

            try:
                _detach_from_server(listener)
                has_request = True
                while has_request:
                    has_request = _answer(client, run, greeting, stop, linger_seconds)
            finally:
                os._exit(0)


def _detach_from_server(listener: socket.socket) -> None:
    listener.close()
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def _reap(*_: object) -> None:
    """Reap child processes that have exited.

    Ignoring SIGCHLD would also reap them, but their CPU time would then be missing from this
    process's resource usage.
    """
    with suppress(ChildProcessError):
        while True:
            pid, _status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:  # the remaining children are still running
                return


def _answer(
    client: socket.socket,
    run: Callable[[bytes], int],
    greeting: bytes,
    stop: int,
    linger_seconds: float,
) -> bool:
    """Answer one request. Return True if the client has another."""
    client.send(greeting)
    request, streams, _flags, _address = socket.recv_fds(client, LONGEST, maxfds=3)
    if not request:
        return False  # the client disconnected or rejected the greeting

    _adopt_streams(streams)
    next_request = _Event()
    start_new_thread(_watch_client, (client, stop, next_request if linger_seconds else None))
    exit_code = _exit_code_of(run, request)

    # A client that reads our output to the end must not have to wait while we linger.
    if linger_seconds:
        _release_streams(len(streams))
    client.send(bytes([exit_code]))
    return next_request.wait(linger_seconds)


def _adopt_streams(streams: list[int]) -> None:
    """Make the client's file descriptors our standard input, output and error."""
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)


def _release_streams(count: int) -> None:
    """Let go of the client's streams, by pointing our first `count` descriptors at /dev/null."""
    with open(os.devnull, "r+b", buffering=0) as null:
        for number in range(count):
            os.dup2(null.fileno(), number)


def _watch_client(client: socket.socket, stop: int, next_request: _Event | None) -> None:
    """Wait for the client to disconnect, and then send this process the `stop` signal.

    If `next_request` is given and the client announces another request, set that event instead.
    """
    with suppress(OSError):
        announcement = client.recv(1)  # empty if the client has disconnected
        if announcement and next_request is not None:
            next_request.set()
            return
    os.kill(os.getpid(), stop)


def _exit_code_of(run: Callable[[bytes], int], request: bytes) -> int:
    """Call `run(request)` as if it were a program: print any exception, and return an exit code."""
    code = 1
    try:
        code = run(request)
        sys.stdout.flush()
    except SystemExit as error:  # from argparse
        code = error.code if isinstance(error.code, int) else 1
    except BaseException as error:
        sys.excepthook(type(error), error, error.__traceback__)
    return code
