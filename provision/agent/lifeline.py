"""Have the kernel kill a handler when its agent exits, however that happens.

The lifeline is a pipe whose write end only the agent holds.
"""

import fcntl
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

#: The read end of the pipe, if this process is a handler.
_pipes: list[int] = []


def attach(pipe: int) -> None:
    """Make this process group die when the pipe loses its last writer."""
    fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    os.set_inheritable(pipe, True)
    _pipes.append(pipe)
    _set_flags(os.O_ASYNC)


@contextmanager
def detached() -> Iterator[None]:
    """Finish the block even if the agent exits. Cancelling the request still kills it."""
    _set_flags(0)
    try:
        yield
    finally:
        _set_flags(os.O_ASYNC)


def _set_flags(flags: int) -> None:
    for pipe in _pipes:
        fcntl.fcntl(pipe, fcntl.F_SETFL, flags)
