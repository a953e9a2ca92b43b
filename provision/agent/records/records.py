"""The records of a host's active faults, in <data>/run/faults, which only root can read.

Each fault has ID.json, which is all that healing needs, and ID.timer, which names its timer.
"""

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path
from typing import Any, NamedTuple

from cgroups import processes
from cgroups.processes import Process
from provision.agent import files
from provision.agent.records import history, migration

LOCK_SECONDS = 5.0  # after this, go on without the lock: healing is idempotent, but must be in time
POLL_SECONDS = 0.005


class Record(NamedTuple):
    """An active fault. `until` is in seconds since `boot`; `started` and `deadline` are for people.

    `fault` is the name of its kind, and `effect` is the encoded `Fault` that knows how to heal it.
    `before` is whatever that fault saved about the target before it was injected.
    """

    id: str
    fault: str
    target: str
    text: str
    started: float
    deadline: float
    boot: str
    until: float
    before: Any
    effect: dict[str, Any]

    @property
    def seconds_left(self) -> float:
        """Seconds until the deadline; 0 after it, and after a reboot, which leaves the record."""
        return max(0.0, self.until - since_boot()) if self.boot == boot_id() else 0.0


class CorruptRecordError(OSError):
    """A file that is no record. The message names it and says what to do."""


class Records:
    """The folder of records. Methods raise OSError, and CorruptRecordError for a damaged file."""

    def __init__(self, data: str) -> None:
        self.folder = Path(data, "run", "faults")

    def write(self, record: Record) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        # Timers that an earlier version started read all records, and require the key "heal".
        content = record._asdict() | {"heal": ""}
        files.replace(self.folder / f"{record.id}.json", json.dumps(content, indent=1))

    def write_timer(self, record: Record, timer: Process) -> None:
        """Write it without waiting for the disk: after a power cut there is no timer."""
        content = {"pid": timer.pid, "start": timer.start, "boot": record.boot}
        files.replace(self.folder / f"{record.id}.timer", json.dumps(content), durably=False)

    def all(self) -> list[Record]:
        """Return all records, oldest first."""
        records = filter(None, map(self._read, self.folder.glob("*.json")))
        return sorted(records, key=lambda record: (record.started, record.id))

    def timer(self, fault: str) -> Process | None:
        """Return a fault's timer, or None if it is not running."""
        with suppress(FileNotFoundError, ValueError):  # a power cut may leave the file empty
            content = json.loads((self.folder / f"{fault}.timer").read_text())
            timer = processes.find(content["pid"], content["start"])
            if timer.is_alive and content["boot"] == boot_id():
                return timer
        return None

    def exists(self, fault: str) -> bool:
        return (self.folder / f"{fault}.json").exists()

    def note(self, record: Record, **fields: Any) -> None:
        """Add a line about a fault to the history."""
        names = {key: getattr(record, key) for key in ("id", "fault", "target", "text")}
        history.add(self.folder, names | {"began": record.started, "ended": None} | fields)

    def close(self, record: Record, **fields: Any) -> None:
        """Note that a fault has ended, kill its timer, and remove its record."""
        self.note(record, ended=time.time(), **fields)
        while (timer := self.timer(record.id)) and timer.pid != os.getpid():
            timer.send(signal.SIGKILL)
            time.sleep(POLL_SECONDS)
        # Remove the record last: nothing reads a timer's file without it.
        (self.folder / f"{record.id}.timer").unlink(missing_ok=True)
        (self.folder / f"{record.id}.json").unlink(missing_ok=True)

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Allow one change at a time on this host. After LOCK_SECONDS go on without the lock."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        with files.opened(self.folder) as descriptor:
            deadline = time.monotonic() + LOCK_SECONDS
            while time.monotonic() < deadline:
                try:
                    flock(descriptor, LOCK_EX | LOCK_NB)
                    break
                except BlockingIOError:
                    time.sleep(POLL_SECONDS)
            yield

    def _read(self, path: Path) -> Record | None:
        try:
            content = json.loads(path.read_text())
            if "effect" not in content:
                content |= migration.from_shell_commands(content)
            # A later version may write more fields; all versions write those that healing needs.
            return Record(*(content[name] for name in Record._fields))
        except FileNotFoundError:  # ended meanwhile
            return None
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            reason = f"{error} is missing" if isinstance(error, KeyError) else error
            raise CorruptRecordError(
                f"The fault record {path} is damaged. Undo the fault by hand, then remove the"
                f" file. The error was: {reason}"
            ) from None


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def since_boot() -> float:
    """Return the clock of deadlines. It counts suspensions, and ignores changes of the date."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
