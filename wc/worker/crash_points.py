"""Crash points: named places in the worker's code at which it can be told to die.

A worker killed at random dies mostly while it counts. Protocols fail in rarer moments, so each of
these has a name, and one command kills a worker there. The worker reads the order from a file, at
its start and at SIGUSR1. A crash point that is not armed costs one comparison. The worker dies by
SIGKILL: no handler and no `finally` runs, as in a power cut.
"""

from __future__ import annotations

import json
import logging
import os
import random
import signal
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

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
#: Crash points that only the commit variants in several steps have (wc/worker/commit_variants.py).
INCREMENTS = ("between-increments", "after-increments")


class CrashPoints:
    """One worker's crash points, armed by ``file``: {"at", "probability", "once", "seed"}."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._at: str | None = None
        self._probability = 1.0
        self._once = True
        self._random = random.Random()  # noqa: S311 - not for secrets
        self._dying = threading.Lock()
        self.reload()

    def reload(self, *_: object) -> None:
        """Read the order again. A bad order is logged and arms nothing. Also a signal handler."""
        self._at = None
        try:
            order = json.loads(self._file.read_text())
            at = order["at"]
            if at not in NAMES:
                raise ValueError(f"Unknown crash point {at!r}. Choose from {', '.join(NAMES)}.")
            self._probability = float(order.get("probability", 1.0))
            self._once = bool(order.get("once", True))
            self._random = random.Random(order.get("seed"))  # noqa: S311
            self._at = at
            log.warning("crash point %s is armed", at)
        except FileNotFoundError:
            return
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.error("%s: %s", self._file, error)

    def armed(self, name: str) -> bool:
        return self._at == name

    def at(self, name: str) -> None:
        """Kill this process if the crash point ``name`` is armed, with the order's probability."""
        if self._at == name and self._random.random() < self._probability:
            # Only one thread may go on. A second one would be faster, as RepeatFilter drops its
            # equal warning, and would kill the process before the first one's warning is written.
            with self._dying:
                if self._once:
                    # Before the kill: the restarted worker must not find the order again.
                    self._file.unlink(missing_ok=True)
                log.warning("crash point %s", name)
                os.kill(os.getpid(), signal.SIGKILL)

    def with_crash_point(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the pieces, with the crash point while-counting after each."""
        for piece in pieces:
            yield piece
            self.at("while-counting")
