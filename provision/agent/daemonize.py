"""Run a function, such as a fault's timer, in a daemon process.

The daemon runs in its own session, with no standard streams. Its parent is init, and its working
directory is `/`. It therefore keeps running after the calling command exits, the SSH connection
closes or supervisord stops. Its code is already in memory, so it even survives the deletion of its
source files.
"""

import gc
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

from cgroups import processes
from cgroups.processes import Process

STANDARD_STREAMS = (0, 1, 2)
#: More than the digits of any PID.
PID_BYTES = 16


def start(main: Callable[[], None], keep: int | None = None) -> Process:
    """Fork a daemon that calls `main`. It inherits only the file descriptor given as `keep`."""
    read_end, write_end = os.pipe()
    child = os.fork()
    if child == 0:
        _fork_daemon(main, pid_pipe=write_end, keep=keep)

    os.close(write_end)
    os.waitpid(child, 0)
    with open(read_end, "rb", buffering=0) as pipe:
        daemon_pid = pipe.read(PID_BYTES)

    if not daemon_pid:
        raise OSError("The fault was not injected because its background process did not start.")
    return processes.look(int(daemon_pid))


@contextmanager
def start_after_block(main: Callable[[], None]) -> Iterator[Process]:
    """Fork a daemon that calls `main` once the block has ended, or this process has died."""
    read_end, write_end = os.pipe()

    def wait_and_run() -> None:
        os.read(read_end, 1)  # returns when the other end is closed
        os.close(read_end)
        main()

    try:
        yield start(wait_and_run, keep=read_end)
    finally:
        os.close(read_end)
        os.close(write_end)


def _fork_daemon(main: Callable[[], None], pid_pipe: int, keep: int | None) -> NoReturn:
    """Fork again and exit, so that init adopts the daemon. It writes its PID to `pid_pipe`."""
    try:
        os.setsid()
        if os.fork() == 0:
            _detach(kept_descriptors={pid_pipe, keep})
            os.write(pid_pipe, b"%d" % os.getpid())
            os.close(pid_pipe)
            main()
    finally:
        os._exit(0)


def _detach(kept_descriptors: set[int | None]) -> None:
    """Let go of the caller's signals, working directory and open files."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE):
        signal.signal(number, signal.SIG_IGN)
    os.chdir("/")
    gc.freeze()  # the caller's garbage must not close a descriptor whose number we have reused

    null = os.open(os.devnull, os.O_RDWR)
    for stream in STANDARD_STREAMS:
        os.dup2(null, stream)

    # This also closes the lock on the fault records, which our parent could not otherwise release.
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor not in STANDARD_STREAMS and descriptor not in kept_descriptors:
            with suppress(OSError):  # listdir's own descriptor is already closed
                os.close(descriptor)
