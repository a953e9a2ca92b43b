"""Records of the faults in force on this host, each with its deadline and healing command.

`<data>/run/faults/` belongs to root alone. Each fault has `ID.json`, written before anything
is broken, and `ID.timer`, written by its timer. A record is all that healing needs.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, fields
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path
from typing import Any, TypeVar

from . import clock, processes

LOCK_SECONDS = 5.0  # after this, go on without the lock: healing is idempotent, but must be in time
POLL_SECONDS = 0.02


@dataclass(frozen=True)
class Record:
    """One fault. `until` is seconds since `boot`; `started` and `deadline` are for people.

    `heal` is a shell command. It gets `before`, the state before the fault, as FAULT_BEFORE.
    """

    id: str
    fault: str
    target: str
    text: str
    started: float
    deadline: float
    boot: str
    until: float
    before: str
    heal: str

    @property
    def seconds_left(self) -> float:
        """Seconds until the deadline; 0 after it, and after a reboot, which leaves the record."""
        return max(0.0, self.until - clock.since_boot()) if self.boot == clock.boot() else 0.0


@dataclass(frozen=True)
class Timer:
    pid: int
    start: int
    boot: str

    @property
    def alive(self) -> bool:
        return self.boot == clock.boot() and processes.alive(self.pid, self.start)


Kind = TypeVar("Kind", Record, Timer)


class CorruptRecordError(OSError):
    """A file that is no record. The message names it and says what to do."""


class Records:
    """The folder of records. Methods raise OSError, and CorruptRecordError for a damaged file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def write(self, record: Record) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self._write(f"{record.id}.json", asdict(record))

    def write_timer(self, fault: str, timer: Timer) -> None:
        """Write it without waiting for the disk: after a power cut there is no timer."""
        self._write(f"{fault}.timer", asdict(timer), is_lasting=False)

    def all(self) -> list[Record]:
        """Return all records, oldest first."""
        read_ = [self._read(path, Record) for path in self.folder.glob("*.json")]
        records = [record for record in read_ if record is not None]
        return sorted(records, key=lambda record: (record.started, record.id))

    def timer(self, fault: str) -> Timer | None:
        with suppress(CorruptRecordError):  # a power cut may leave it empty
            return self._read(self.folder / f"{fault}.timer", Timer)
        return None

    def exists(self, fault: str) -> bool:
        return (self.folder / f"{fault}.json").exists()

    def remove(self, fault: str) -> None:
        # Remove the record last: nothing reads a timer's file without it.
        (self.folder / f"{fault}.timer").unlink(missing_ok=True)
        (self.folder / f"{fault}.json").unlink(missing_ok=True)

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Allow one change at a time on this host. After LOCK_SECONDS go on without the lock."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        descriptor = os.open(self.folder, os.O_RDONLY)
        try:
            deadline = time.monotonic() + LOCK_SECONDS
            while time.monotonic() < deadline:
                try:
                    flock(descriptor, LOCK_EX | LOCK_NB)
                    break
                except BlockingIOError:
                    time.sleep(POLL_SECONDS)
            yield
        finally:
            os.close(descriptor)

    def _write(self, name: str, content: dict[str, Any], *, is_lasting: bool = True) -> None:
        path = self.folder / name
        aside = path.with_name(f".{name}.{os.getpid()}")
        descriptor = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(descriptor, "w") as file:
            json.dump(content, file, indent=1)
            file.flush()
            if is_lasting:
                os.fsync(file.fileno())
        aside.rename(path)
        if not is_lasting:
            return
        # The name, too, survives a power cut only once its folder is on disk.
        folder = os.open(self.folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    def _read(self, path: Path, kind: type[Kind]) -> Kind | None:
        try:
            content = json.loads(path.read_text())
            # A later version may write more fields; all versions write those that healing needs.
            return kind(**{field.name: content[field.name] for field in fields(kind)})
        except FileNotFoundError:  # ended meanwhile
            return None
        except (ValueError, TypeError, KeyError) as error:
            reason = f"{error} is missing" if isinstance(error, KeyError) else error
            raise CorruptRecordError(
                f"{path}: damaged: {reason}; undo that fault by hand, then remove the file"
            ) from None
