"""An append-only log of operations, shared between threads and processes.

Each operation is logged when it starts and again when it finishes, so even a killed process leaves
a record of everything it may have done. A record is one line with three tab-terminated fields: an
ID, BEGUN or ENDED, and the operation as JSON. A missing tab identifies a truncated record.
"""

from __future__ import annotations

import fcntl
import json
import os
import weakref
from collections.abc import Callable
from typing import NoReturn

from faultline.history.operation import UNKNOWN
from provision.connect.unnamed_file import unnamed_file

BEGUN, ENDED = "begun", "ended"
#: The number of bytes to read at a time.
CHUNK = 1 << 20


class Journal:
    """An operation log backed by a new temporary file or an inherited file descriptor."""

    def __init__(self, descriptor: int | None = None) -> None:
        if descriptor is None:
            with unnamed_file() as file:
                descriptor = os.dup(file.fileno())
            fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
        self.descriptor = descriptor
        weakref.finalize(self, os.close, descriptor).atexit = False

    def __reduce__(self) -> NoReturn:
        raise TypeError("A History cannot be pickled. Fork the process, or use cluster.clients().")

    def append(self, identifier: str, state: str, line: str) -> None:
        """Append a record in a single write, so that concurrent records cannot interleave."""
        record = f"\n{identifier}\t{state}\t{line}\t".encode()
        if os.write(self.descriptor, record) < len(record):
            raise MemoryError("There is no space left to record the history.")

    def lines(self, now: Callable[[], float]) -> list[str]:
        """Return the finished operations in completion order, followed by any still running."""
        ended, running = self._read()
        return [*ended, *(_unanswered(line, ended=now()) for line in running.values())]

    def end_running(self, prefix: str, now: float, error: str) -> None:
        """Mark a dead process's pending operations as having an unknown result.

        ``prefix`` identifies the process. All of its operation IDs start with this string.
        """
        for identifier, line in self._read()[1].items():
            if identifier.startswith(prefix):
                self.append(identifier, ENDED, _unanswered(line, ended=now, error=error))

    def _read(self) -> tuple[list[str], dict[str, str]]:
        """Return a list of finished operations, and a dictionary of pending operations by ID."""
        ended: list[str] = []
        running: dict[str, str] = {}
        size, rest = os.fstat(self.descriptor).st_size, b""
        for offset in range(0, size + 1, CHUNK):
            chunk = os.pread(self.descriptor, min(CHUNK, size - offset), offset)
            records = (rest + chunk).split(b"\n")
            rest = records.pop() if offset + CHUNK <= size else b""
            for record in records:
                match record.decode(errors="replace").split("\t"):
                    case [identifier, state, line, ""] if state == BEGUN:
                        running[identifier] = line
                    case [identifier, _, line, ""] if running.pop(identifier, None):  # no repeats
                        ended.append(line)
        return ended, running


def _unanswered(line: str, **fields: object) -> str:
    return json.dumps(json.loads(line) | fields | {"result": UNKNOWN})
