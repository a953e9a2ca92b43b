"""Make a program wait before it starts, so that the controller can start programs in order.

supervisord starts all programs at once. A deferred program then waits in prepare.py until the
controller releases it. The modification time of run/NAME.deferred is the deadline for that, so the
program also starts if the controller goes away. A program that is already running is not affected.
"""

import os
import time
from contextlib import suppress
from pathlib import Path


def defer(folder: str, name: str, seconds: float) -> None:
    """Defer a program for at most `seconds`, or release it if `seconds` is 0."""
    path = _path(folder, name)
    if not seconds:
        path.unlink(missing_ok=True)
        return

    with suppress(OSError):  # a full disk must not keep the program from starting
        path.touch()
        deadline = time.time() + seconds  # it is stored as the modification time
        os.utime(path, (deadline, deadline))


def is_deferred(folder: str, name: str) -> bool:
    with suppress(OSError):
        return time.time() < _path(folder, name).stat().st_mtime
    return False


def _path(folder: str, name: str) -> Path:
    return Path(folder, "run", f"{name}.deferred")
