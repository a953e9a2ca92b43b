"""Crash points, which are named places in the code where a worker can be killed.

A random kill almost always happens while the worker is counting, but protocol bugs show up only
during much briefer steps. Crash points let you target those steps directly.

The worker reads its crash settings from a file at startup and on SIGUSR1. A disabled crash point
costs one comparison. The worker kills itself with SIGKILL, so no signal handlers or `finally`
blocks run, just as in a power cut.

Tests can also pause a worker at any crash point (wc/hold_points.py).
"""

from __future__ import annotations

import json
import logging
import os
import random
import signal
import threading
from pathlib import Path

from wc import hold_points

log = logging.getLogger(__name__)

NAMES = (
    "after-claim",
    "while-counting",
    "before-commit",
    "between-increments",
    "after-increments",
    "between-commits",
    "after-first-ack",
    "before-ack-handled",
    "before-exit",
)
#: Crash points that exist only in the non-atomic commit variants (wc/worker/commit_variants.py).
INCREMENTS = ("between-increments", "after-increments")


class CrashPoints:
    """One worker's crash points, configured by a JSON file.

    The file has the keys "at", "probability", "once" and "seed".
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._at: str | None = None
        self._probability = 1.0
        self._once = True
        self._random = random.Random()  # noqa: S311 - not for secrets
        self._dying = threading.Lock()
        self.reload()

    def reload(self, *_: object) -> None:
        """Reload the crash settings. This also serves as the SIGUSR1 handler.

        If the settings are invalid, the error is logged and all crash points are disabled.
        """
        self._at = None
        try:
            settings = json.loads(self._file.read_text())
            name = settings["at"]
            if name not in NAMES:
                raise ValueError(f"Unknown crash point {name!r}. Choose from {', '.join(NAMES)}.")

            self._probability = float(settings.get("probability", 1.0))
            self._once = bool(settings.get("once", True))
            self._random = random.Random(settings.get("seed"))  # noqa: S311
            self._at = name
            log.warning("crash point %s is armed", name)
        except FileNotFoundError:
            return
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.error("%s: %s", self._file, error)

    def armed(self, name: str) -> bool:
        return self._at == name or hold_points.is_set(name)

    def at(self, name: str) -> None:
        """Kill this process with the configured probability if crash point ``name`` is enabled."""
        hold_points.at(name)
        if self._at == name and self._random.random() < self._probability:
            # Let only one thread through. RepeatFilter would drop a second thread's warning, so
            # that thread could kill the process before the first warning is written.
            with self._dying:
                if self._once:
                    # Delete the file first, so that the restarted worker does not crash again.
                    self._file.unlink(missing_ok=True)
                log.warning("crash point %s", name)
                os.kill(os.getpid(), signal.SIGKILL)
