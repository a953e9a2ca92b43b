"""Make a program wait before it starts, so that the controller can start programs in order.

supervisord starts all programs at once. A deferred program then waits in prepare.py until the
controller releases it. The modification time of run/NAME.deferred is the deadline for that, so the
program also starts if the controller goes away. A program that is already running is not affected.
"""

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from provision.agent.protocol import Request


class DeferPrograms(Request[None]):
    """Defer each named program for at most the given number of seconds. Use 0 to release it."""

    seconds: Mapping[str, float]

    def run(self, folder: str) -> None:
        for name, seconds in self.seconds.items():
            path = _path(folder, name)
            if not seconds:
                path.unlink(missing_ok=True)
                continue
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
