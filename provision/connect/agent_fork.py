"""Run a function in a fork of this process, as a command would run."""

from __future__ import annotations

import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from select import POLLIN, poll
from typing import NoReturn


def run(
    main: Callable[[], None],
    files: Sequence[int],
    seconds: float | None,
    closed: int | None = None,
) -> int:
    """Return the exit code of a function in a session of its own, whose standard input, output and
    error are these files. After `seconds`, or once the connection `closed` is, it is killed with
    its process group: raises TimeoutError.
    """
    child = os.fork()
    if child == 0:
        _child(main, files)
    end, events = end_of(child), poll()
    events.register(end, POLLIN)
    if closed is not None:
        events.register(closed, POLLIN)
    has_ended = False
    try:
        has_ended = end in dict(events.poll(None if seconds is None else seconds * 1000))
    finally:
        os.close(end)
        if not has_ended:
            os.killpg(child, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if not has_ended:
        raise TimeoutError
    return code


def end_of(child: int) -> int:
    """Return a descriptor that becomes readable when a child has ended. The caller closes it."""
    with suppress(AttributeError, OSError):  # Python or the kernel may lack it
        return os.pidfd_open(child)
    reading, writing = os.pipe()

    def wait() -> None:
        with suppress(OSError):  # the caller has stopped waiting
            os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
            os.write(writing, b"1")
        os.close(writing)

    threading.Thread(target=wait, daemon=True).start()
    return reading


def _child(main: Callable[[], None], files: Sequence[int]) -> NoReturn:
    code: object = 1
    try:
        os.setsid()
        for stream, file in enumerate(files):
            os.dup2(file, stream)
        sys.stdin = open(0, closefd=False)  # noqa: SIM115 - as long as the process
        with open(1, "w", closefd=False) as sys.stdout, open(2, "w", closefd=False) as sys.stderr:
            try:
                main()
                code = 0
            except SystemExit as end:
                code = end.code or 0
            except Exception:
                traceback.print_exc()
    finally:
        os._exit(code if isinstance(code, int) else 1)
