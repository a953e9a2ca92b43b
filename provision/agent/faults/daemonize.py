"""Run a function, such as a fault's timer, in a daemon process.

The daemon runs in its own session, with no standard streams. Its parent is init, and its working
directory is `/`. It therefore keeps running after the calling command exits, the SSH connection
closes or supervisord stops. Its code is already in memory, so it even survives the deletion of its
source files.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress

from cgroups import processes
from cgroups.processes import Process


def start(main: Callable[[], None], keep: int | None = None) -> Process:
    """Fork a daemon that calls `main`. It inherits only the file descriptor given as `keep`."""
    reading, writing = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.setsid()
            if os.fork() == 0:
                _detach({writing, keep})
                os.write(writing, b"%d" % os.getpid())
                os.close(writing)
                main()
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    with open(reading, "rb", buffering=0) as pipe:
        if not (pid := pipe.read(16)):
            raise OSError(
                "The fault was not injected because its background process did not start."
            )
    return processes.look(int(pid))


def _detach(kept: set[int | None]) -> None:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE):
        signal.signal(number, signal.SIG_IGN)
    os.chdir("/")
    null = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(null, stream)
    # This also closes the lock on the fault records, which our parent could not otherwise release.
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and descriptor not in kept:
            with suppress(OSError):  # listdir's own descriptor is already closed
                os.close(descriptor)
