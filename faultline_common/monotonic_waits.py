"""Timed waits between threads that follow the monotonic clock on every build of Python.

A Python that was built without `sem_clockwait`, such as conda-forge's, turns a lock's timeout into
a deadline on the wall clock, and passes that to the kernel. `fab skew-clock` changes a process's
wall clock but not the kernel's. A wait that starts during a step of an hour then lasts an hour too
long, even if the fault is healed in the meantime, or does not wait at all.

Every program that a clock fault can reach calls `install`. That covers conditions and whatever is
built on them: events, semaphores, timers, futures and `queue.Queue`. It cannot cover the types that
are written in C, so those programs must not pass a timeout to a lock, a `SimpleQueue` or a thread's
`join`.
"""

# Condition has no public way to change what it sleeps on.
# mypy: disable-error-code="attr-defined"

from __future__ import annotations

import os
import select
import time
from contextlib import closing, suppress

#: The longest single call to poll(), in seconds. Its timeout in milliseconds has only 31 bits.
LONGEST_POLL_SECONDS = 86400.0


class Waiter:
    """Lets one thread sleep until another calls `release`. Close it after a single use."""

    def __init__(self) -> None:
        self._read_end, self._write_end = os.pipe()

    def release(self) -> None:
        os.write(self._write_end, b"\0")

    def wait(self, seconds: float) -> bool:
        """Return True as soon as `release` has been called, or False after ``seconds``."""
        poller = select.poll()
        poller.register(self._read_end, select.POLLIN)
        deadline = time.monotonic() + seconds
        while not poller.poll(1000 * min(max(seconds, 0), LONGEST_POLL_SECONDS)):
            seconds = deadline - time.monotonic()
            if seconds <= 0:
                return False
        return True

    def close(self) -> None:
        os.close(self._read_end)
        os.close(self._write_end)


def install() -> None:
    """Make this process's timed waits follow the monotonic clock, unless they already do."""
    import sysconfig  # noqa: PLC0415 - few callers need it

    if not sysconfig.get_config_var("HAVE_SEM_CLOCKWAIT"):
        replace_condition_wait()


def replace_condition_wait() -> None:
    """Make `threading.Condition.wait` sleep on a Waiter instead of a lock if it has a timeout."""
    from threading import Condition  # noqa: PLC0415 - as above

    wait_on_lock = Condition.wait

    def wait(condition: Condition, timeout: float | None = None) -> bool:
        if timeout is None or timeout <= 0 or not condition._is_owned():
            return wait_on_lock(condition, timeout)

        with closing(Waiter()) as waiter:
            condition._waiters.append(waiter)  # `notify` releases these
            lock_state = condition._release_save()
            try:
                return waiter.wait(timeout)
            finally:
                condition._acquire_restore(lock_state)
                with suppress(ValueError):  # `notify` has removed it
                    condition._waiters.remove(waiter)

    Condition.wait = wait  # type: ignore[assignment]
