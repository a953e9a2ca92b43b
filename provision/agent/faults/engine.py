"""Begin and end faults on this host, so that each ends even if the program that began it dies.

The order in `begin` is the guarantee: the record, then the timer, then the fault. If `begin` is
killed before the timer runs, nothing is broken; if after, the timer heals it. Healing is
idempotent, so the timer, a person and a sweep may all do it.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import clock, deadline, history, own_modules, processes
from .records import Record, Records

COMMAND_SECONDS = 20.0  # a command of a fault that takes longer is killed
PAUSES = ("pause", "pause-worker")  # faults that stop a process, which their `before` identifies
POWER_CUT = "power-cut"
COMMAND_SHOWN = 200  # characters of a command that an error repeats


class FaultCommandError(Exception):
    """A command of a fault failed; the message has its output."""


class FaultCommandKilled(FaultCommandError):
    """A command took too long and was killed, so what it changed is unknown."""


@dataclass(frozen=True)
class FaultRequest:
    """A fault to begin, as the controller sends it. `before`, `apply` and `heal` are commands.

    The output of `before` is stored and given to the other two as FAULT_BEFORE. With `inherit`, a
    fault that replaces another of its kind on the same target takes over that one's FAULT_BEFORE.
    `apply` runs again each `every` seconds until the fault ends, unless that is 0. A fault of 0
    `seconds` is over at once: it has no record and no healing.
    """

    id: str
    fault: str
    target: str
    text: str
    seconds: float
    before: str
    apply: str
    heal: str
    inherit: bool
    every: float = 0.0


def begin(records: Records, order: FaultRequest) -> Record:
    """Arrange the end of a fault, then begin it. Raises FaultCommandError, after healing.

    A host that refuses both the fault and its healing cannot have that fault, so nothing is left.
    If a command was killed, the timer heals again.
    """
    with records.lock():
        older = [
            other
            for other in records.all()
            if other.fault == order.fault and other.target == order.target
        ]
        before = older[0].before if older and order.inherit else _run(order.before, "").strip()
        record = Record(
            id=order.id,
            fault=order.fault,
            target=order.target,
            text=order.text,
            started=time.time(),
            deadline=time.time() + order.seconds,
            boot=clock.boot(),
            until=clock.since_boot() + order.seconds,
            before=before,
            heal=order.heal,
        )
        records.write(record)
        repetition = deadline.Repetition(order.every, lambda: _repeat(records, record, order.apply))
        deadline.start(
            records, record, lambda: end(records, record), lambda: is_over(record), repetition
        )
        try:
            for other in older:
                # The new fault's end also heals the older one, unless their states before differ.
                if other.before != before:
                    _run(other.heal, other.before)
                _note(records, other, ended=time.time())
                _forget(records, other)
            _run(order.apply, before)
        except FaultCommandError as refusal:
            try:
                _run(record.heal, record.before)
            except FaultCommandError as error:
                if isinstance(refusal, FaultCommandKilled) or isinstance(error, FaultCommandKilled):
                    raise
            _forget(records, record)
            raise
        _note(records, record, ended=None)
    return record


def once(records: Records, order: FaultRequest) -> str:
    """Begin a fault that is over at once. Return the output of its `before`.

    Raises FaultCommandError.
    """
    before = _run(order.before, "").strip()
    _run(order.apply, before)
    history.add_moment(records.folder, order.fault, order.target, order.text, time.time())
    return before


def end(records: Records, record: Record) -> None:
    """Heal, end the timer and remove the record, unless the fault has ended.

    Raises FaultCommandError.
    """
    with records.lock():
        if records.exists(record.id):
            if not _is_healed_later(records, record):
                _run(record.heal, record.before)
            _note(records, record, ended=time.time())
            _forget(records, record)


def _is_healed_later(records: Records, record: Record) -> bool:
    """Return True if the healing of another fault does the same.

    `stop`, `kill --for` and a power cut keep a program down: the one that ends last starts it.
    """
    others = [one for one in records.all() if one.id != record.id and not is_stale(records, one)]
    if program := keeps_down(record):
        return any(one.fault == POWER_CUT or keeps_down(one) == program for one in others)
    return record.target == record.id and any(one.heal == record.heal for one in others)


def keeps_down(record: Record) -> str:
    """Return supervisord's name of the program that a fault's healing starts, or ""."""
    return record.heal.partition("/supervisord.conf start ")[2]


def _repeat(records: Records, record: Record, apply: str) -> None:
    """Apply the fault once more, unless it has ended.

    The lock ensures that nothing happens after `end` has returned.
    """
    with records.lock():
        if records.exists(record.id):
            with suppress(FaultCommandError):  # its target may not have started again yet
                _run(apply, record.before)


def heal(records: Records, matches: Callable[[Record], bool]) -> dict[str, Any]:
    """End the faults that match: {"healed": [id, ...], "failed": {id: reason}}."""
    healed, failed = [], {}
    for record in filter(matches, records.all()):
        try:
            end(records, record)
            healed.append(record.id)
        except FaultCommandError as error:
            failed[record.id] = str(error)
    return {"healed": healed, "failed": failed}


def is_stale(records: Records, record: Record) -> bool:
    """Return True if nothing will end the fault: its deadline has passed, or its timer is dead."""
    timer = records.timer(record.id)
    return record.seconds_left == 0 or timer is None or not timer.alive


def is_over(record: Record) -> bool:
    """Return True if a paused process has died: the one that replaces it runs."""
    return record.fault in PAUSES and not processes.alive(*map(int, record.before.split()))


def listing(records: Records) -> list[dict[str, Any]]:
    """List the faults in force, for status."""
    return [
        {
            "id": record.id,
            "fault": record.fault,
            "target": record.target,
            "text": record.text,
            "seconds_left": round(record.seconds_left, 1),
            "stale": is_stale(records, record),
            "heal": record.heal,
        }
        for record in records.all()
        if not is_over(record)
    ]


def _forget(records: Records, record: Record) -> None:
    deadline.end(records.timer(record.id))
    records.remove(record.id)


def _note(records: Records, record: Record, *, ended: float | None) -> None:
    """Note in the history that a fault has begun just now, or has ended at ``ended``."""
    # The record is written before anything breaks, which may take a second.
    began = time.time() if ended is None else record.started
    names = {key: getattr(record, key) for key in ("id", "fault", "target", "text")}
    history.add(records.folder, names | {"began": began, "ended": ended})


def _run(command: str, before: str) -> str:
    """Run a shell command, and return its output. Raises FaultCommandError."""
    try:
        if (output := own_modules.run(command, before)) is not None:
            return output
    except OSError as error:
        raise FaultCommandError(str(error)) from None
    with subprocess.Popen(
        ["sh", "-c", command],
        env={"PATH": PATH, "LANG": "C.UTF-8", "FAULT_BEFORE": before},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd="/",
        start_new_session=True,
    ) as process:
        try:
            stdout, stderr = process.communicate(timeout=COMMAND_SECONDS)
        except subprocess.TimeoutExpired:
            # What the shell started must not change anything after the fault was given up.
            os.killpg(process.pid, signal.SIGKILL)
            raise FaultCommandKilled(
                f"no end after {COMMAND_SECONDS:g} s of `{_shown(command)}`"
            ) from None
    if process.returncode != 0:
        # `--dry-run` prints the commands to those who want them.
        output = (stderr.strip() or stdout.strip())[-600:]
        silent = f"exit {process.returncode} without a message from `{_shown(command)}`"
        raise FaultCommandError(output or silent)
    return stdout


def _shown(command: str) -> str:
    """Shorten a command for a message."""
    line = " ".join(command.split())
    return line if len(line) <= COMMAND_SHOWN else f"{line[:COMMAND_SHOWN]}..."


PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def records_of(data: str) -> Records:
    return Records(Path(data) / "run" / "faults")


def choose(ids: Iterable[str]) -> Callable[[Record], bool]:
    selected = set(ids)
    return lambda record: record.id in selected
