"""The options and logging of host programs, which run as `python -m MODULE --config FILE`."""

from __future__ import annotations

import argparse
import logging
import time
from pathlib import Path

#: How long to suppress repeats of a warning or error.
QUIET_SECONDS = 300.0
#: Maximum number of messages that the filter remembers.
MAX_MESSAGES = 1000


def parser(
    module: str, doc: str | None, codes: str, example: str = "--config etc/wc.json"
) -> argparse.ArgumentParser:
    """Create an argument parser with the --config option.

    ``codes`` describes the program's exit codes. Code 2 (bad configuration) is added automatically.
    """
    result = argparse.ArgumentParser(
        prog=f"python -m {module}",
        description=doc,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog=f"exit codes: {codes}; 2 bad configuration\nexample: python -m {module} {example}",
    )
    result.add_argument(
        "--config", type=Path, required=True, help="Path to this host's configuration file."
    )
    return result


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


def start_logging() -> None:
    """Configure logging to standard error, with timestamps and levels."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger().handlers[0].addFilter(RepeatFilter())
