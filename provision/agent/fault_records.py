"""Store a host's active faults in <data>/run/faults, which only root can read.

Each fault has up to five files. ID.json contains everything needed to heal the fault, and ID.timer
identifies its timer process. ID.seen exists while the fault is watched (see faults/engine.py),
and its modification time is when the fault was last seen in place. ID.error says why healing it
failed, if it has. ID.fired exists once the log shows that an armed fault has fired.
"""

import json
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, TypedDict, Unpack

from cgroups import processes
from cgroups.processes import Process
from faultline_common.files import atomic_file
from faultline_common.files.file_locks import try_lock
from faultline_common.protocol.messages import EncodedMessage
from faultline_common.waiting import wait_until
from provision.agent import history
from provision.agent.traits import Trait

# After this long, proceed without the lock. Healing is idempotent and must not be late.
LOCK_SECONDS = 5.0
POLL_SECONDS = 0.005
EXIT_POLL_SECONDS = 0.001


class Record(NamedTuple):
    """The stored record of an active fault.

    - `fault`: the kind of fault, and `traits`: what it does (see traits.py).
    - `started` and `deadline`: wall-clock times, which do not decide when the fault expires.
    - `until`: when the fault expires, in seconds since boot.
    - `boot`: the kernel's boot ID, used to detect a reboot.
    - `before`: the state that was saved before the fault was injected.
    - `effect`: the encoded `Fault`, which is used for healing.
    """

    id: str
    fault: str
    traits: Sequence[str]
    target: str
    text: str
    started: float
    deadline: float
    boot: str
    until: float
    before: Any
    effect: EncodedMessage

    @property
    def is_custom(self) -> bool:
        return Trait.CUSTOM in self.traits

    @property
    def clock_step(self) -> float:
        """The number of seconds by which a fault that skews the clock sets it forward."""
        return float(self.effect["arguments"]["step_seconds"])

    @property
    def predates_boot(self) -> bool:
        """True if the machine or its container has restarted since the fault was injected."""
        if self.boot != boot_id():
            return True

        # A container shares the machine's boot ID and clock, but gets a new init process.
        duration = self.deadline - self.started
        injected = self.until - duration
        return injected < _init_started()

    @property
    def seconds_left(self) -> float:
        """The number of seconds until the fault expires, or 0 after expiry or a reboot."""
        return 0.0 if self.predates_boot else max(0.0, self.until - since_boot())

    @property
    def has_expired(self) -> bool:
        """True after the deadline or a reboot, even if the fault has not been healed yet."""
        return self.seconds_left == 0


class Firing(NamedTuple):
    """What an armed fault, such as a crash point, has done, and the Unix time at which it did."""

    text: str
    at: float


class Counters(TypedDict, total=False):
    """How much a fault has affected, if it keeps count."""

    packets: int


class EntryDetails(Counters, total=False):
    """The keys of a `history.FaultEntry` that can differ between the entries of one fault."""

    requested: float
    clock_step: float
    began: float
    ended: float
    stage: str
    lost: history.Lost
    damage: history.Damage
    vanished: history.Vanished
    error: str
    heal_error: str


class CorruptRecordError(OSError):
    """A fault record is damaged and cannot be parsed."""


class Records:
    """The directory of fault records. Methods raise OSError, including CorruptRecordError."""

    def __init__(self, data: str) -> None:
        self._data = data
        self.folder = Path(data, "run", "faults")

    def write(self, record: Record) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        content = json.dumps(record._asdict(), indent=1)
        atomic_file.write(self._file(record.id, "json"), content, mode=0o600)

    def set_trait(self, record: Record, trait: Trait, *, is_set: bool) -> None:
        """Add a trait to a fault's record or remove it, unless the fault has ended."""
        traits = [other for other in record.traits if other != trait]
        if is_set:
            traits.append(trait)
        if self.exists(record.id):
            self.write(record._replace(traits=traits))

    def write_timer(self, record: Record, timer: Process) -> None:
        """Record which process is acting as a fault's timer.

        The file is not synced to disk, because the timer would not survive a power cut anyway.
        """
        content = json.dumps({"pid": timer.pid, "start": timer.start, "boot": record.boot})
        atomic_file.write(self._file(record.id, "timer"), content, mode=0o600, durable=False)

    def all(self) -> list[Record]:
        """Return all records, oldest first."""
        records = filter(None, map(self._read, self.folder.glob("*.json")))
        return sorted(records, key=lambda record: (record.started, record.id))

    def get(self, fault_id: str) -> Record | None:
        return self._read(self._file(fault_id, "json"))

    def timer(self, fault_id: str) -> Process | None:
        """Return a fault's timer, or None if it is not running."""
        with suppress(FileNotFoundError, ValueError):  # a power cut may leave the file empty
            content = json.loads(self._file(fault_id, "timer").read_text())
            timer = processes.find(content["pid"], content["start"])
            if timer.is_alive and content["boot"] == boot_id():
                return timer
        return None

    def exists(self, fault_id: str) -> bool:
        return self._file(fault_id, "json").exists()

    def watch(self, record: Record) -> None:
        with suppress(OSError):  # the disk may be full
            self._file(record.id, "seen").touch(0o600)
        self.mark_seen(record, time.time())

    def unwatch(self, record: Record) -> None:
        self._file(record.id, "seen").unlink(missing_ok=True)

    def mark_seen(self, record: Record, at: float) -> None:
        with suppress(OSError):  # the fault is not being watched
            os.utime(self._file(record.id, "seen"), (at, at))

    def last_seen(self, record: Record) -> float | None:
        """Return the Unix time at which a fault was last seen, or None if it is not watched."""
        with suppress(FileNotFoundError):
            return self._file(record.id, "seen").stat().st_mtime
        return None

    def heal_error(self, record: Record) -> str:
        """Return why the last attempt to heal a fault failed, or "" if none has."""
        with suppress(FileNotFoundError):
            return self._file(record.id, "error").read_text(errors="replace")
        return ""

    def note_heal_error(self, record: Record, error: str) -> None:
        # Only the first failure is logged, because the retries would soon fill the log.
        if not self.heal_error(record):
            self.note(record, heal_error=error)
        with suppress(OSError):  # the disk may be full
            atomic_file.write(self._file(record.id, "error"), error, mode=0o600, durable=False)

    def note_firing(self, record: Record, firing: Firing) -> None:
        """Log an armed fault as the event that it has caused, unless that has been done."""
        with suppress(OSError):  # the file exists, or the disk is full
            self._file(record.id, "fired").touch(0o600, exist_ok=False)
            at = max(firing.at, record.started)
            self.note(record._replace(text=firing.text), stage="fired", began=at, ended=at)

    def _file(self, fault_id: str, suffix: str) -> Path:
        return self.folder / f"{fault_id}.{suffix}"

    def note(self, record: Record, **details: Unpack[EntryDetails]) -> None:
        """Append an entry to the fault history log."""
        entry: history.FaultEntry = {
            "id": record.id,
            "fault": record.fault,
            "traits": record.traits,
            "target": record.target,
            "text": record.text,
            "began": record.started,
            "ended": None,
            **details,
        }
        if Trait.KILLS in record.traits:
            entry["requested"] = record.started
        if Trait.SKEWS_CLOCK in record.traits:
            entry["clock_step"] = record.clock_step
        history.add(self._data, entry)

    def close(self, record: Record, **details: Unpack[EntryDetails]) -> None:
        """Log that a fault has just ended, and remove it."""
        details = {"ended": time.time(), **details}
        self.note(record, **details)
        self.remove(record)

    def remove(self, record: Record) -> None:
        """Remove a fault's record, and kill its timer."""
        timer = self.timer(record.id)  # once the record is gone, the timer may remove its own file

        # The record goes first. If we are killed after that, the timer removes the rest.
        self._file(record.id, "json").unlink(missing_ok=True)
        for suffix in ("seen", "error", "fired"):
            self._file(record.id, suffix).unlink(missing_ok=True)

        _kill_timer(timer)
        self._file(record.id, "timer").unlink(missing_ok=True)

    def kill_timer(self, record: Record) -> None:
        """Kill a fault's timer and wait for it to exit, unless this process is the timer."""
        _kill_timer(self.timer(record.id))

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Let only one process at a time change this host's faults (but see LOCK_SECONDS)."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        with atomic_file.opened(self.folder) as descriptor:
            wait_until(lambda: try_lock(descriptor), LOCK_SECONDS, POLL_SECONDS)
            yield

    def _read(self, path: Path) -> Record | None:
        """Read a record. Return None if its file is gone."""
        try:
            stored = json.loads(path.read_text())
            return Record(*(stored[name] for name in Record._fields))
        except FileNotFoundError:  # the fault has just been healed
            return None
        except (ValueError, TypeError, KeyError) as error:
            reason = f"{error} is missing" if isinstance(error, KeyError) else error
            raise CorruptRecordError(
                f"The fault record {path} is damaged. Undo the fault by hand, then remove the"
                f" file. The error was: {reason}"
            ) from None


def booted_at() -> float:
    """Return the Unix time at which the machine, or the container that we are in, last started."""
    return time.time() - since_boot() + _init_started()


@cache
def _init_started() -> float:
    """Return when process 1 started, in seconds since boot, or 0 if it is hidden from us."""
    return processes.look(1).start * processes.TICK_NS / 10**9


@cache
def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def since_boot() -> float:
    """Return the number of seconds since boot, including any time spent suspended.

    Changes to the system clock do not affect the result.
    """
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _kill_timer(timer: Process | None) -> None:
    if timer is None or timer.pid == os.getpid():
        return

    while processes.find(timer.pid, timer.start).is_alive:
        timer.send(signal.SIGKILL)
        time.sleep(EXIT_POLL_SECONDS)
