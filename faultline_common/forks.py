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
            if os.fork() == 0:
                try:
                    listener.close()
                    os.setsid()
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    while _answer(client, run, greeting, stop, linger_seconds):
                        pass
                finally:
                    os._exit(0)


def _reap(*_: object) -> None:
    """Reap child processes that have exited.

    Ignoring SIGCHLD would also reap them, but their CPU time would then be missing from this
    process's resource usage.
    """
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _answer(
    client: socket.socket,
    run: Callable[[bytes], int],
    greeting: bytes,
    stop: int,
    linger_seconds: float,
) -> bool:
    """Answer one request. Return True if the client has another."""
    client.send(greeting)
    request, files, _, _ = socket.recv_fds(client, LONGEST, 3)
    if not request:
        return False  # the client disconnected or rejected the greeting
    for descriptor, file in enumerate(files):
        os.dup2(file, descriptor)
        os.close(file)
    asked_again = allocate_lock()
    asked_again.acquire()

    def stop_with_client() -> None:
        with suppress(OSError):
            if client.recv(1) and linger_seconds:
                asked_again.release()
                return
        os.kill(os.getpid(), stop)

    start_new_thread(stop_with_client, ())  # importing `threading` would slow down clients
    code = 1
    try:
        code = run(request)
        sys.stdout.flush()
    except SystemExit as error:  # from argparse
        code = error.code if isinstance(error.code, int) else 1
    except BaseException as error:
        sys.excepthook(type(error), error, error.__traceback__)
    if linger_seconds:  # the client may be waiting for the end of the output
        with open(os.devnull, "r+b", buffering=0) as null:
            for descriptor in range(len(files)):
                os.dup2(null.fileno(), descriptor)
    client.send(bytes([code]))
    return asked_again.acquire(timeout=linger_seconds)
