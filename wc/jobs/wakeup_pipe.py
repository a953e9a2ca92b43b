"""A named pipe that wakes the driver as soon as a job is submitted.

The driver also scans for jobs periodically and at startup, so a missed notification is harmless.
"""

from __future__ import annotations

import os
import select
import stat
from contextlib import suppress
from pathlib import Path

NAME = ".doorbell"


class WakeupPipe:
    """The driver's end of the pipe. Raises OSError if the pipe cannot be created."""

    def __init__(self, jobs: Path) -> None:
        path = jobs / NAME
        with suppress(FileNotFoundError):
            if not stat.S_ISFIFO(path.lstat().st_mode):
                path.unlink()
        with suppress(FileExistsError):
            os.mkfifo(path, 0o600)
        # Open for writing too. Otherwise, reads would return EOF once the first writer closes.
        self._pipe = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)

    def wait(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for a notification.

        Returns True if one has arrived since the previous call.
        """
        readable, _, _ = select.select([self._pipe], [], [], seconds)
        if not readable:
            return False

        with suppress(BlockingIOError):
            os.read(self._pipe, 4096)  # discard the notifications that have piled up
        return True

    def close(self) -> None:
        os.close(self._pipe)


def notify(jobs: Path) -> None:
    """Wake the driver, if it is running, so that it checks its jobs immediately."""
    with suppress(OSError):
        pipe = os.open(jobs / NAME, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            os.write(pipe, b".")
        finally:
            os.close(pipe)
