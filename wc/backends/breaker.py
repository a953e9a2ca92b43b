"""A circuit breaker that blocks calls to a failed replica until a probe succeeds.

Probes run in the background, so callers never wait for them. See Nygard, Release It!, 2007.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

#: The initial and default maximum delay between probes, in seconds. It doubles after each failure.
SHORTEST_PAUSE, LONGEST_PAUSE = 0.1, 2.0


class Breaker:
    """The circuit breaker for one replica.

    Calling ``failed`` opens the breaker, and it closes again once ``probe`` succeeds. ``probe``
    must return an error message, or an empty string on success.
    """

    def __init__(
        self, probe: Callable[[], str], name: str, longest_pause: float = LONGEST_PAUSE
    ) -> None:
        self._probe = probe
        self._longest_pause = longest_pause
        self._name = name
        #: The most recent error message, or an empty string if the breaker is closed.
        self.reason = ""
        self._opened_at = 0.0
        self._ended = threading.Event()
        self._lock = threading.Lock()

    @property
    def closed(self) -> bool:
        """True if calls are allowed through."""
        return not self.reason

    def open_for(self) -> float:
        """Return how many seconds the breaker has been open, or 0 if it is closed."""
        return time.monotonic() - self._opened_at if self.reason else 0.0

    def failed(self, reason: str) -> None:
        """Open the breaker and start probing. ``reason`` must not be empty."""
        with self._lock:
            if self.reason or self._ended.is_set():
                return
            self._opened_at = time.monotonic()
            self.reason = reason
            threading.Thread(target=self._watch, name=f"probe-{self._name}", daemon=True).start()

    def end(self) -> None:
        """Stop probing."""
        self._ended.set()

    def _watch(self) -> None:
        pause = SHORTEST_PAUSE
        while not self._ended.wait(pause):
            self.reason = reason = self._probe()
            if not reason:
                return
            pause = min(self._longest_pause, pause * 2)
