"""Signals that never reach the wrong process.

Process ids are reused, so a process is identified by its id and its start time; and a pidfd makes
sure that it is the same process when the signal is sent. Where Python or the kernel has no pidfds,
the signal follows that check at once.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

EFFECT_SECONDS = 30.0  # time limit for the effect of a signal
POLL_SECONDS = 0.005
GONE = "ZX"


def state(pid: int) -> tuple[str, int]:
    """Return the kernel's letter for a process' state, and its start in clock ticks since boot.

    ("X", 0) when there is no such process.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return "X", 0
    # The second field is the program's name in parentheses, which may contain anything.
    letter, *rest = stat.rpartition(")")[2].split()
    return letter, int(rest[18])


def alive(pid: int, start: int) -> bool:
    letter, started = state(pid)
    return letter not in GONE and started == start


def post(number: signal.Signals, pid: int, start: int) -> bool:
    """Signal exactly that process; False when it is gone, or its id is another's now."""
    try:
        handle = os.pidfd_open(pid)
    except (AttributeError, OSError):  # also if the process is gone
        handle = None
    try:
        if state(pid)[1] != start:
            return False
        if handle is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(handle, number)
    except ProcessLookupError:
        return False
    finally:
        if handle is not None:
            os.close(handle)
    return True


def send(number: signal.Signals, pid: int, start: int) -> bool:
    """Send a signal; for STOP and KILL, wait until the process has stopped, or is gone.

    STOP is sent until one stays pending, so that the loop that slows workers by signals
    (cgroups/slowing.py) does not continue the process. Raises TimeoutError.
    """
    if not (alive(pid, start) and post(number, pid, start)):
        return False
    deadline, is_pending = time.monotonic() + EFFECT_SECONDS, False
    while number in (signal.SIGSTOP, signal.SIGKILL) and alive(pid, start):
        if number == signal.SIGSTOP:
            # Twice in a row: that loop may have been about to continue it.
            letter, was_pending = state(pid)[0], is_pending
            is_pending = letter == "t" or (letter == "T" and has_stop_pending(pid))  # t: a debugger
            if was_pending and is_pending:
                break
            post(number, pid, start)
        if time.monotonic() > deadline:
            raise TimeoutError(f"{number.name} had no effect on process {pid}")
        time.sleep(POLL_SECONDS)
    return True


def has_stop_pending(pid: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
    except OSError:
        return False
    return bool(int(status.partition(b"\nShdPnd:")[2].split()[0], 16) >> signal.SIGSTOP - 1 & 1)
