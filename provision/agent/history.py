"""A log of the faults on this host, used to draw run timelines.

The log is `<data>/run/faults.history`, which only root can read. A fault is logged at three points:
before injection, after injection and after healing. The file is not synced to disk, and write
errors are ignored. Unexpected program exits are logged to `exits.history` in the same directory
(see reaper.py).
"""

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NotRequired, TypedDict

#: The size in bytes at which the log is rotated. Only one old file is kept.
LARGEST = 1 << 18
#: How many truncated files to name. A complete list could push other faults out of the log.
NAMED_FILES = 3


class Lost(TypedDict):
    """The number of files that a power cut truncated, and the largest losses in bytes by path."""

    files: int
    largest: dict[str, int]


class Damage(TypedDict):
    """A change to one of a program's data files."""

    #: The file's path, relative to the program's data directory.
    file: str
    #: The file's size in bytes before the change.
    size: int
    #: Its size afterward. Only present if the file was truncated.
    new_size: NotRequired[int]
    #: The position of the changed byte. This and the following keys are only present for a flip.
    offset: NotRequired[int]
    #: The bit that was flipped, where 0 is the least significant one.
    bit: NotRequired[int]
    #: The byte's value before the change.
    old_byte: NotRequired[int]
    #: The byte's value afterward.
    new_byte: NotRequired[int]


class Vanished(TypedDict):
    """Why a fault disappeared before it was healed.

    `until` is the Unix time until which it was supposed to be active: its deadline, or the time at
    which someone asked to heal it.
    """

    reason: str
    until: float


class FaultEntry(TypedDict):
    """A line in the log of faults. The times are Unix timestamps."""

    id: str
    #: The kind of fault, such as "partition".
    fault: str
    #: What the fault does.
    traits: Sequence[str]
    target: str
    text: str
    began: float
    #: None while the fault is active. If it vanished, this is when it was last seen in place.
    ended: float | None
    #: When a kill was about to be sent. `began` is just after the process has died.
    requested: NotRequired[float]
    #: "pending" before the injection, "refused" if the injection failed, or "fired" if the fault
    #: was armed to fire once, and has.
    stage: NotRequired[str]
    #: What a completed power cut lost.
    lost: NotRequired[Lost]
    #: What the fault changed in a data file.
    damage: NotRequired[Damage]
    vanished: NotRequired[Vanished]
    #: How far a skewed clock was set forward, in seconds. It is negative for a step back.
    clock_step: NotRequired[float]
    #: The number of packets that a healed partition affected.
    packets: NotRequired[int]
    #: Why a custom fault may not have taken effect. An empty string withdraws an earlier error.
    error: NotRequired[str]
    #: Why the fault could not be healed. A successful heal withdraws this.
    heal_error: NotRequired[str]


class ExitEntry(TypedDict):
    """A line in the log of unexpected exits. `text` says how the program ended."""

    process: str
    at: float
    text: str
    #: The last of the program's data files that a fault has damaged, if any.
    damaged_file: NotRequired[str]


def summarize_losses(shortened: dict[str, int]) -> Lost:
    """Summarize a power cut, given the number of bytes that each file lost."""
    worst_first = sorted(shortened, key=lambda path: shortened[path], reverse=True)
    largest = {path: shortened[path] for path in worst_first[:NAMED_FILES]}
    return Lost(files=len(shortened), largest=largest)


def add(folder: str, entry: FaultEntry | ExitEntry, name: str = "faults") -> None:
    """Append an entry to a history log. `folder` is the host's data directory."""
    current, rotated = _files(folder, name)
    with suppress(OSError):
        if current.exists() and current.stat().st_size >= LARGEST:
            current.replace(rotated)

        descriptor = os.open(current, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        with open(descriptor, "wb", buffering=0) as log:
            log.write(json.dumps(entry).encode() + b"\n")


def add_losses(folder: str, fault_id: str, shortened: dict[str, int]) -> None:
    """Log what a power cut lost. This works even if the fault has already expired."""
    for fault in since(read(folder), 0):
        if fault["id"] == fault_id:
            fault["lost"] = summarize_losses(shortened)
            add(folder, fault)


def add_damage(folder: str, fault_id: str, damage: Damage) -> None:
    """Log what a fault has changed in a data file."""
    for fault in since(read(folder), 0):
        if fault["id"] == fault_id:
            fault["damage"] = damage
            add(folder, fault)


def damage_marker(folder: str, program: str) -> Path:
    """Return the file that names a program's last damaged file, until its data is deleted."""
    return Path(folder, "run", f"{program}.damaged")


def read(folder: str, name: str = "faults") -> str:
    """Return the contents of the rotated log followed by the current log."""
    text = ""
    for file in reversed(_files(folder, name)):
        with suppress(FileNotFoundError):
            text += file.read_text()
    return text


def since(lines: str, start: float) -> list[FaultEntry]:
    """Parse a log and return the faults that should have been active at or after `start`.

    Each fault is listed once, and the oldest comes first.
    """
    faults: dict[str, FaultEntry] = {}
    for entry in parse(lines):
        earlier = faults.get(entry["id"])
        faults[entry["id"]] = _combine(earlier, entry) if earlier else entry

    active = []
    for fault in faults.values():
        stage = fault.pop("stage", "")  # it only matters within the log
        if fault.get("error") == "":
            del fault["error"]

        was_refused = stage == "refused"
        if not was_refused and intended_end(fault) >= start:
            active.append(fault)
    return sorted(active, key=lambda fault: float(fault["began"]))


def vanished_since(lines: str, start: float) -> list[FaultEntry]:
    """Like `since`, but return only the faults that vanished."""
    # Every heal asks this, and faults rarely vanish, so avoid parsing the rest of a long log.
    entries = lines.splitlines()
    mentions = "\n".join(entry for entry in entries if '"vanished"' in entry)
    ids = {entry["id"] for entry in parse(mentions)}

    relevant = [entry for entry in entries if any(fault_id in entry for fault_id in ids)]
    return [fault for fault in since("\n".join(relevant), start) if "vanished" in fault]


def _combine(earlier: FaultEntry, later: FaultEntry) -> FaultEntry:
    """Merge two log entries about the same fault. In general, the later entry wins."""
    # After a fault has vanished, an ordinary entry only means that we cleaned up after the fault.
    if "vanished" in earlier and "vanished" not in later:
        return earlier

    # A fault that has fired is listed as that one event.
    for entry in (earlier, later):
        if entry.get("stage") == "fired":
            return entry

    combined = later.copy()
    if "lost" in earlier:  # remember what a power cut lost
        combined.setdefault("lost", earlier["lost"])
    if "damage" in earlier:
        combined.setdefault("damage", earlier["damage"])
    if "error" in earlier:
        combined.setdefault("error", earlier["error"])

    # Keep the first start time that was logged after the fault took effect.
    had_taken_effect = "stage" not in earlier  # the stages are "pending" and "refused"
    if had_taken_effect:
        combined["began"] = earlier["began"]
    return combined


def intended_end(fault: Mapping[str, Any]) -> float:
    """Return when a fault ended or, if it vanished, should have ended. An active one never does."""
    if "vanished" in fault:
        return float(fault["vanished"]["until"])
    return float("inf") if fault["ended"] is None else float(fault["ended"])


def parse(lines: str) -> Iterator[Any]:
    """Yield the entries of either log, and skip any damaged lines."""
    for line in lines.splitlines():
        _, _, text = line.rpartition("\0")  # a hard reset can leave zeros before an entry
        with suppress(ValueError):  # a full disk may have cut the line short
            yield json.loads(text)


def _files(folder: str, name: str) -> tuple[Path, Path]:
    """Return the paths of the current log and the rotated log."""
    return Path(folder, "run", f"{name}.history"), Path(folder, "run", f"{name}.history.1")
