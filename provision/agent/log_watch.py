"""Watch the programs' logs for the line that a step of a chaos run is waiting for."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

from faultline_common.waiting import attempts
from provision.agent.programs.capture import STAMP, stamped, unstamped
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
        paths = [Path(folder, "log", f"{program}.log") for program in self.programs]
        logs = [_Log(path, first_stamp) for path in paths]

        def has_new_match(log: _Log) -> bool:
            return any(pattern.search(line) for line in log.new_lines())

        while True:
            yield any(any(map(has_new_match, logs)) for _ in attempts(REPORT_SECONDS, POLL_SECONDS))


class _Log:
    """Reads the lines that are added to a log, without their timestamps.

    It starts with the lines that are already there but were stamped at `first_stamp` or later. The
    word count's programs have no such stamps, so only their later lines count.
    """

    def __init__(self, path: Path, first_stamp: str) -> None:
        self._path = path
        self._position = max(0, self._size() - RECENT_BYTES)
        # Timestamps have a fixed width, so they can be compared as text.
        self._unreported = [
            line for line in self._read() if re.match(STAMP, line) and line >= first_stamp
        ]

    def new_lines(self) -> list[str]:
        """Return the lines that have been completed since the previous call."""
        lines = [*self._unreported, *self._read()]
        self._unreported = []
        return [unstamped(line) for line in lines]

    def _size(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:  # it is being rotated, or its program has never run
            return 0

    def _read(self) -> list[str]:
        size = self._size()
        if size < self._position:  # the log has been rotated
            self._position = 0
        if size == self._position:
            return []

        with self._path.open("rb") as file:
            file.seek(self._position)
            text, newline, _unfinished = file.read().rpartition(b"\n")
        self._position += len(text + newline)
        return text.decode(errors="replace").split("\n") if newline else []
