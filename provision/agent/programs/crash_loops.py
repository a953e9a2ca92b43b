"""Detect programs that keep exiting, using supervisord's log.

supervisord reports a program as RUNNING after one second, so a program that takes longer to fail
looks healthy most of the time. We consider it to be in a crash loop after several short runs in a
row, until it has clearly outlived them. For example, after runs of 2, 3 and 2 s, it has recovered
once it has been up for 7 s.
"""

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from provision.agent import history
from provision.agent.programs import supervisord, supervisord_log
from provision.agent.traits import Trait

#: A crash loop is this many consecutive runs that each lasted less than SHORT_SECONDS.
RUNS = 3
SHORT_SECONDS = 30.0
#: The longest that `settle` waits, and how often it checks.
SETTLE_SECONDS = 10.0
POLL_SECONDS = 0.1
#: The traits of the faults that end a program with SIGKILL.
KILLING = frozenset((Trait.KILLS, Trait.CRASHES))
#: How far outside a fault's recorded times an exit may be, and still be blamed on the fault.
LATE_SECONDS = 5.0
LOG_BYTES = 1 << 18


class CrashLoop(NamedTuple):
    """How a program last exited, and the Unix time at which its current run counts as stable."""

    status: str
    stable_at: float


class RunTracker:
    """Follows the events in supervisord's log, and keeps each program's latest short runs."""

    def __init__(self, faults: list[history.FaultEntry]) -> None:
        self._kills = [fault for fault in faults if KILLING.intersection(fault["traits"])]
        self._healed_faults = [fault for fault in faults if fault["ended"]]
        self._running_since: dict[str, float] = {}
        self._short_runs: dict[str, list[float]] = {}
        self._last_status: dict[str, str] = {}

    def add(self, event: supervisord_log.Event) -> None:
        """Extend a program's series of short runs if it crashed early, or else end the series."""
        if event.verb == "started":
            self._short_runs.clear()
            return

        name = event.program
        at = datetime.fromisoformat(event.time).timestamp()
        if event.verb == "spawned":
            self._running_since[name] = at
            return

        started_at = self._running_since.pop(name, -math.inf)  # it may predate the log
        seconds = at - started_at
        self._last_status[name] = event.detail

        kills = [fault for fault in self._kills if fault["target"] == name]
        was_killed_by_fault = "SIGKILL" in event.detail and _was_active(kills, at)
        if event.verb == "stopped" or was_killed_by_fault or seconds >= SHORT_SECONDS:
            self._short_runs.pop(name, None)
            return

        # Do not count an exit during a fault that has since healed, as its likely cause is gone.
        if not _was_active(self._healed_faults, at):
            self._short_runs.setdefault(name, []).append(seconds)

    def crash_loops(self) -> dict[str, CrashLoop]:
        """Return the programs whose last RUNS runs were all short."""
        return {
            name: CrashLoop(self._last_status[name], self._stable_at(name))
            for name, run_seconds in self._short_runs.items()
            if len(run_seconds) >= RUNS
        }

    def _stable_at(self, name: str) -> float:
        """Return when a program's current run will have clearly outlasted its last short runs."""
        if name not in self._running_since:
            return math.inf

        # Ignore the length of the first run, which may have begun long before the trouble did.
        _first_run, *later_runs = self._short_runs[name][-RUNS:]
        return self._running_since[name] + 2 * max(later_runs) + 1


def find(folder: str, programs: Sequence[supervisord.ProgramInfo]) -> dict[str, CrashLoop]:
    """Return the crash loops by program name. `programs` is supervisord's list of programs."""
    suspects = {program["name"] for program in programs if _may_be_looping(program)}
    if not suspects:
        return {}

    tracker = RunTracker(faults=history.since(history.read(folder), 0))
    for event in supervisord_log.events(_log_tail(folder).splitlines()):
        tracker.add(event)

    return {
        name: loop
        for name, loop in tracker.crash_loops().items()
        if name in suspects and time.time() < loop.stable_at
    }


def settle(folder: str) -> None:
    """Wait to see whether the programs in a crash loop have been fixed.

    Only wait for the programs that could count as stable within SETTLE_SECONDS.
    """
    with suppress(OSError):  # supervisord is down
        deadline = time.time() + SETTLE_SECONDS
        loops = find(folder, supervisord.programs(folder))
        undecided = {name: loop for name, loop in loops.items() if loop.stable_at < deadline}

        while undecided:
            time.sleep(POLL_SECONDS)
            undecided = _unchanged_loops(folder, undecided)


def _unchanged_loops(folder: str, loops: dict[str, CrashLoop]) -> dict[str, CrashLoop]:
    """Return the crash loops whose programs have neither recovered nor exited again."""
    # A loop disappears when its program recovers, and changes when the program exits.
    current_loops = find(folder, supervisord.programs(folder))
    return {name: loop for name, loop in loops.items() if loop == current_loops.get(name)}


def _may_be_looping(program: supervisord.ProgramInfo) -> bool:
    has_ever_exited = program["stop"] != 0
    return has_ever_exited and program["statename"] not in ("STOPPING", "STOPPED")


def _was_active(faults: list[history.FaultEntry], at: float) -> bool:
    """Return True if one of the faults was active at about the Unix time `at`."""
    for fault in faults:
        ended = fault["ended"] or math.inf
        if fault["began"] - LATE_SECONDS <= at <= ended + LATE_SECONDS:
            return True
    return False


def _log_tail(folder: str) -> str:
    path = Path(folder, "log/supervisord.log")
    with suppress(FileNotFoundError), path.open("rb") as log:  # it is being rotated
        log.seek(max(0, path.stat().st_size - LOG_BYTES))
        return log.read().decode(errors="replace")
    return ""
