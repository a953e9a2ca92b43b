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
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return "X", 0
    # The second field is the program's name in parentheses, which may contain anything.
    letter, *rest = stat.rpartition(")")[2].split()
    return letter, int(rest[18])


def alive(pid: int, start: int) -> bool:
    letter, started = state(pid)
    return letter not in GONE and started == start


def send(number: signal.Signals, pid: int, start: int, *, to_group: bool = False) -> bool:
    """Signal exactly that process; False when it is gone, or its id is another's now.

    With ``to_group`` it leads a process group, and all of that gets the signal.

    For STOP and KILL waits until the process has stopped, or is gone. Raises TimeoutError.
    STOP is sent until one stays pending, so that the loop that slows workers by signals
    (cgroups/slowing.py) does not continue the process.
    """
    try:
        handle = os.pidfd_open(pid)
    except (AttributeError, OSError):  # also if the process is gone
        handle = None
    deadline, is_pending = time.monotonic() + EFFECT_SECONDS, False
    try:
        if not alive(pid, start):
            return False
        _signal(handle, pid, number, to_group)
        while number in (signal.SIGSTOP, signal.SIGKILL) and alive(pid, start):
            if number == signal.SIGSTOP:
                # Twice in a row: that loop may have been about to continue it.
                was_pending, is_pending = is_pending, _stop_pending(pid)
                if was_pending and is_pending:
                    break
                _signal(handle, pid, number, to_group)
            if time.monotonic() > deadline:
                raise TimeoutError(f"{number.name} had no effect on process {pid}")
            time.sleep(POLL_SECONDS)
    except ProcessLookupError:
        return False
    finally:
        if handle is not None:
            os.close(handle)
    return True


def _signal(handle: int | None, pid: int, number: signal.Signals, to_group: bool) -> None:
    # The group keeps its leader's id from reuse, and has been checked just before.
    if to_group:
        os.killpg(pid, number)
    elif handle is None:
        os.kill(pid, number)
    else:
        signal.pidfd_send_signal(handle, number)


def _stop_pending(pid: int) -> bool:
    """Return True if a process has stopped with another SIGSTOP pending, or is in a debugger."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    state, pending = (status.partition(f"\n{key}:")[2].split()[0] for key in ("State", "ShdPnd"))
    return state == "t" or (state == "T" and bool(int(pending, 16) >> signal.SIGSTOP - 1 & 1))
