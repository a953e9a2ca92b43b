"""Logging for daemons. A repeated warning is logged at most once every 5 minutes."""

from __future__ import annotations

import logging
import time

#: How long to suppress repeats of a warning or error.
QUIET_SECONDS = 300.0
#: Maximum number of messages that the filter remembers.
MAX_MESSAGES = 1000


class RepeatFilter(logging.Filter):
    """Drops a warning or error if the same text was logged in the last QUIET_SECONDS."""

    def __init__(self) -> None:
        super().__init__()
        self._logged: dict[str, float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno < logging.WARNING:
            return True
        text, now = record.getMessage(), time.monotonic()
        if now - self._logged.get(text, -QUIET_SECONDS) < QUIET_SECONDS:
            return False
        if len(self._logged) >= MAX_MESSAGES:
            self._logged.clear()
        self._logged[text] = now
        return True


def start() -> None:
    """Configure logging to standard error, with timestamps and levels."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger().handlers[0].addFilter(RepeatFilter())
