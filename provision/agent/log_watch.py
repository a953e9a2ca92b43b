"""Watch the programs' logs for the line that a step of a chaos run is waiting for."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

from faultline_common.waiting import attempts
from provision.agent.programs.capture import stamped
from provision.agent.protocol import Request

POLL_SECONDS = 0.001
#: How often the host reports that there has been no match yet.
REPORT_SECONDS = 0.1
#: How much of the end of a log may have been written while the request was on its way.
RECENT_BYTES = 1 << 16


class WatchLogs(Request[Iterator[bool]]):
    """Send False from time to time, and True once a line matches a regular expression.

    Only the lines that were written less than `seconds_ago` before the request count.
    """

    programs: list[str]
    pattern: str
    seconds_ago: float

    def run(self, folder: str) -> Iterator[bool]:
        first_stamp = stamped(time.time() - self.seconds_ago, "")
        pattern = re.compile(self.pattern)
        logs = [_Log(Path(folder, "log", f"{program}.log")) for program in self.programs]

        def has_new_match(log: _Log) -> bool:
            # Timestamps have a fixed width, so they can be compared as text.
            lines = (line for line in log.new_lines() if line >= first_stamp)
            return any(pattern.search(line[len(first_stamp) :]) for line in lines)

        while True:
            yield any(any(map(has_new_match, logs)) for _ in attempts(REPORT_SECONDS, POLL_SECONDS))


class _Log:
    """Reads what is added to a log, starting with its most recent lines."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = max(0, self._size() - RECENT_BYTES)
        self._is_mid_line = self._position > 0

    def _size(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:  # it is being rotated, or its program has never run
            return 0

    def new_lines(self) -> list[str]:
        """Return the lines that have been completed since the previous call."""
        size = self._size()
        if size < self._position:  # the log has been rotated
            self._position = 0
        if size == self._position:
            return []

        with self._path.open("rb") as file:
            file.seek(self._position)
            text, newline, _unfinished = file.read().rpartition(b"\n")
        if not newline:
            return []

        self._position += len(text) + 1
        lines = text.decode(errors="replace").split("\n")
        first_whole_line = 1 if self._is_mid_line else 0
        self._is_mid_line = False
        return lines[first_whole_line:]
