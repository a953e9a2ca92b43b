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
from collections.abc import Callable, Iterator
from typing import NamedTuple, NoReturn

from faultline.history.operation import UNKNOWN
from provision.connect.unnamed_file import unnamed_file

BEGUN = "begun"
ENDED = "ended"
#: Splitting a whole record at its tabs gives this many parts, of which the last is empty.
FIELDS = 4
#: The number of bytes to read at a time.
CHUNK = 1 << 20


class _Operations(NamedTuple):
    """A journal's operations as JSON. The running operations are keyed by their IDs."""

    finished: list[str]
    running: dict[str, str]


class Journal:
    """An operation log backed by a new temporary file or an inherited file descriptor."""

    def __init__(self, descriptor: int | None = None) -> None:
        self.descriptor = shared_log(self, descriptor)

    def __reduce__(self) -> NoReturn:
        raise TypeError("A History cannot be pickled. Fork the process, or use cluster.clients().")

    def append(self, identifier: str, state: str, line: str) -> None:
        """Append a record in a single write, so that concurrent records cannot interleave."""
        record = f"\n{identifier}\t{state}\t{line}\t".encode()
        if os.write(self.descriptor, record) < len(record):
            raise MemoryError("There is no space left to record the history.")

    def lines(self, now: Callable[[], float]) -> list[str]:
        """Return the finished operations in completion order, followed by any still running."""
        finished, running = self._operations()
        return finished + [_as_unanswered(line, ended=now()) for line in running.values()]

    def follow(self) -> Callable[[], list[str]]:
        """Return a function that lists the operations that have ended since its last call."""
        position = os.fstat(self.descriptor).st_size

        def newly_ended() -> list[str]:
            nonlocal position
            data = os.pread(self.descriptor, os.fstat(self.descriptor).st_size - position, position)
            records = [record.split(b"\t") for record in data.split(b"\n")]
            is_last_whole = len(records[-1]) == FIELDS
            position += len(data) if is_last_whole else max(0, data.rfind(b"\n"))

            whole_records = [fields for fields in records if len(fields) == FIELDS]
            return [line.decode() for _, state, line, _ in whole_records if state == ENDED.encode()]

        return newly_ended

    def end_running(self, prefix: str, now: float, error: str) -> None:
        """Mark a dead process's pending operations as having an unknown result.

        ``prefix`` identifies the process. All of its operation IDs start with this string.
        """
        for identifier, line in self._operations().running.items():
            if identifier.startswith(prefix):
                self.append(identifier, ENDED, _as_unanswered(line, ended=now, error=error))

    def _operations(self) -> _Operations:
        finished = []
        running = {}
        for record in self._records():
            fields = record.decode(errors="replace").split("\t")
            if len(fields) != FIELDS:  # the writer was killed, or ran out of space
                continue
            identifier, state, line, _ = fields
            if state == BEGUN:
                running[identifier] = line
            elif identifier in running:  # if an operation was ended twice, the first end counts
                del running[identifier]
                finished.append(line)
        return _Operations(finished, running)

    def _records(self) -> Iterator[bytes]:
        """Yield the records written so far, without moving the offset that all writers share."""
        size = os.fstat(self.descriptor).st_size
        last_record = b""
        for offset in range(0, size, CHUNK):
            chunk = os.pread(self.descriptor, min(CHUNK, size - offset), offset)
            records = (last_record + chunk).split(b"\n")
            last_record = records.pop()  # it may continue in the next chunk
            yield from records
        yield last_record


def shared_log(owner: object, inherited: int | None) -> int:
    """Return the descriptor of an append-only file, which stays open as long as ``owner`` exists.

    This is the ``inherited`` descriptor if there is one, and otherwise a new temporary file.
    """
    descriptor = inherited
    if descriptor is None:
        with unnamed_file() as file:
            descriptor = os.dup(file.fileno())
        fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
    finalizer = weakref.finalize(owner, os.close, descriptor)
    finalizer.atexit = False  # other threads may still be recording
    return descriptor


def _as_unanswered(line: str, **fields: object) -> str:
    return json.dumps(json.loads(line) | fields | {"result": UNKNOWN})
