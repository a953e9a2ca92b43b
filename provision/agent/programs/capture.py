"""Copy a process's output to a log, and start each line with the time at which it arrived.

    2026-12-30T13:40:01.123456Z became the leader

Nothing is buffered, so an unfinished line is in the log at once, and a line can have any length.
"""

import os
import re
import select
import threading
import time
from contextlib import suppress

#: The timestamp that starts a line.
STAMP = r"^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}\.[0-9]{6}Z "
#: The most that a pipe can hold, so that a single read empties it.
PIPE_BYTES = 1 << 20


def stamped(at: float, text: str) -> str:
    """Format a log line, without a newline, for the Unix time `at`."""
    seconds, micros = divmod(round(at * 1e6), 1_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{micros:06}Z {text}"


def unstamped(text: str) -> str:
    """Remove the timestamp from each line, leaving what the program printed."""
    return re.sub(STAMP, "", text, flags=re.MULTILINE)


def _stamp_later_lines(data: bytes, stamp: bytes) -> bytes:
    """Insert `stamp` at the start of every line except the first."""
    text = data.removesuffix(b"\n").replace(b"\n", b"\n" + stamp)
    # A final newline gets no stamp, because the next line has not arrived yet.
    return text + b"\n" if data.endswith(b"\n") else text


class Capture:
    """Copies whatever is written to the descriptor `pipe` to the descriptor `log`.

    The caller closes both descriptors, and must call `finish` before it closes `log`.
    """

    def __init__(self, log: int) -> None:
        self._log: int | None = log
        read_end, self.pipe = os.pipe()
        os.set_blocking(read_end, False)
        self._source: int | None = read_end  # None once every writer has closed the pipe
        self._lock = threading.Lock()
        self._is_mid_line = False

    def start(self) -> None:
        """Copy in the background until every writer has closed the pipe."""
        threading.Thread(target=self._copy, name="faultline-log", daemon=True).start()

    def flush(self) -> None:
        """Make sure that everything written to the pipe so far is in the log."""
        with self._lock, suppress(BlockingIOError):
            if self._source is None:
                return
            if data := os.read(self._source, PIPE_BYTES):
                self._write(data)
            else:
                os.close(self._source)
                self._source = None

    def finish(self) -> None:
        """Flush, end the last line, and discard any later output."""
        self.flush()
        with self._lock:
            if self._is_mid_line:
                self._write(b"\n")
            self._log = None

    def _copy(self) -> None:
        while (source := self._source) is not None:
            poller = select.poll()
            poller.register(source, select.POLLIN)
            poller.poll(1000)  # another thread may close the pipe
            self.flush()

    def _write(self, data: bytes) -> None:
        """Append to the log, with the current time at the start of each line."""
        # Tests can freeze `time.time`, but not this clock.
        stamp = stamped(time.clock_gettime(time.CLOCK_REALTIME), "").encode()

        text = _stamp_later_lines(data, stamp)
        if not self._is_mid_line:  # the data starts a new line
            text = stamp + text

        self._is_mid_line = not data.endswith(b"\n")
        self._append(text)

    def _append(self, text: bytes) -> None:
        unwritten = memoryview(text)
        with suppress(OSError):  # a broken log must not block the process
            while unwritten and self._log is not None:
                written = os.write(self._log, unwritten)
                unwritten = unwritten[written:]
