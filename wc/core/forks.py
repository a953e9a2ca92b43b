"""A fork server has imported what its commands need, and forks a child for each command.

To start Python and import takes longer than most commands. Hosts have one such server
(wc/cli/fork_server.py), and a program that uses `faultline.Cluster` has one.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from _thread import start_new_thread
from collections.abc import Callable, Iterable
from contextlib import suppress

#: A server accepts requests shorter than this, in bytes.
LONGEST = 1 << 17


def serve(
    door: socket.socket,
    clients: Iterable[socket.socket],
    run: Callable[[bytes], int],
    greeting: bytes,
    stop: int,
) -> None:
    """Call ``run(request)`` for each of the clients that come through ``door``, in a child that is
    in a new session and so outlives the server.

    The child sends ``greeting``, and receives the request with its standard input, output and
    error. In the end it sends the exit code as one byte. If the client leaves before, the child
    gets the signal ``stop``.
    """
    signal.signal(signal.SIGCHLD, _reap)
    for client in clients:
        gc.freeze()  # children then share this memory: their collectors do not write to it
        with client:
            if os.fork() == 0:
                try:
                    door.close()
                    _child(client, run, greeting, stop)
                finally:
                    os._exit(0)


def _reap(*_: object) -> None:
    """Wait for ended children. With SIG_IGN, their processor time would be in nobody's account."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _child(client: socket.socket, run: Callable[[bytes], int], greeting: bytes, stop: int) -> None:
    os.setsid()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    client.send(greeting)
    request, files, _, _ = socket.recv_fds(client, LONGEST, 3)
    if not request:
        return  # the client has gone, or does not like the greeting
    for descriptor, file in enumerate(files):
        os.dup2(file, descriptor)
        os.close(file)

    def stop_with_client() -> None:
        with suppress(OSError):
            client.recv(1)
        os.kill(os.getpid(), stop)

    start_new_thread(stop_with_client, ())  # clients import this module, and `threading` is slow
    code = 1
    try:
        code = run(request)
        sys.stdout.flush()
    except SystemExit as error:  # from argparse
        code = error.code if isinstance(error.code, int) else 1
    except BaseException as error:
        sys.excepthook(type(error), error, error.__traceback__)
    client.send(bytes([code]))
