"""Detect programs that keep exiting, using supervisord's log.

supervisord reports a program as RUNNING after one second, so a program that takes longer to fail
looks healthy most of the time. We consider it to be in a crash loop after several short runs in a
row, until it has clearly outlived them. For example, after runs of 2, 3 and 2 s, it has recovered
once it has been up for 7 s.
"""

import math
import re
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from provision.agent import history
from provision.agent.programs import supervisord

#: A crash loop is this many consecutive runs that each lasted less than SHORT_SECONDS.
RUNS, SHORT_SECONDS = 3, 30.0
#: The longest that `settle` waits, and how often it checks.
SETTLE_SECONDS, POLL_SECONDS = 10.0, 0.1
#: The prefixes of the kinds of faults that kill a program, and how late its exit may be logged.
KILLING, LATE_SECONDS = ("kill", "crash", "wipe"), 5.0
LOG_BYTES = 1 << 18
EVENT = re.compile(
    r"(?P<time>\d{4}-\d\d-\d\d [\d:,]{12}) \w+ (?:supervisord started|"
    r"(?P<verb>spawned|exited|stopped): '?(?P<name>[^' ]+)'? (?:\((?P<status>[^;)\n]+))?)"
)


class CrashLoop(NamedTuple):
    """How a program last exited, and the Unix time at which its current run counts as stable."""

    status: str
    stable_at: float


def find(folder: str, programs: list[supervisord.ProgramInfo]) -> dict[str, CrashLoop]:
    """Return the crash loops by program name. `programs` is supervisord's list of programs."""
    names = {p["name"] for p in programs if p["stop"] and not p["statename"].startswith("STOP")}
    loops = _from_log(folder) if names else {}
    return {
        name: one for name, one in loops.items() if name in names and time.time() < one.stable_at
    }


def settle(folder: str) -> None:
    """Wait briefly for suspect programs to exit again or recover, in case they were just fixed."""
    with suppress(OSError):  # supervisord is down
        deadline = time.time() + SETTLE_SECONDS
        loops = find(folder, supervisord.programs(folder))
        undecided = {(name, loop) for name, loop in loops.items() if loop.stable_at < deadline}
        while undecided:
            time.sleep(POLL_SECONDS)
            undecided &= find(folder, supervisord.programs(folder)).items()


def _from_log(folder: str) -> dict[str, CrashLoop]:
    faults = history.since(history.read(folder), 0)
    kills = [fault for fault in faults if fault["fault"].startswith(KILLING)]
    healed = [fault for fault in faults if fault["ended"]]
    started: dict[str, float] = {}
    runs: dict[str, list[float]] = {}
    statuses: dict[str, str] = {}
    for event in EVENT.finditer(_log_tail(folder)):
        name, at = event["name"], datetime.fromisoformat(event["time"]).timestamp()
        if not name:  # supervisord itself has restarted
            runs.clear()
        elif event["verb"] == "spawned":
            started[name] = at
        else:
            seconds, statuses[name] = at - started.pop(name, 0), event["status"] or ""
            own = [fault for fault in kills if fault["target"] == name]
            is_injected = "SIGKILL" in statuses[name] and _was_active(own, at)
            if event["verb"] == "stopped" or seconds >= SHORT_SECONDS or is_injected:
                runs.pop(name, None)
            elif not _was_active(healed, at):  # otherwise, the likely cause is gone
                runs[name] = [*runs.get(name, ()), seconds][-RUNS:]
    # Ignore the length of the first run, which may have begun long before the trouble did.
    return {
        name: CrashLoop(statuses[name], started.get(name, math.inf) + 2 * max(lengths[1:]) + 1)
        for name, lengths in runs.items()
        if len(lengths) == RUNS
    }


def _was_active(faults: list[dict[str, Any]], at: float) -> bool:
    return any(
        fault["began"] - LATE_SECONDS <= at <= (fault["ended"] or at) + LATE_SECONDS
        for fault in faults
    )


def _log_tail(folder: str) -> str:
    path = Path(folder, "log/supervisord.log")
    with suppress(FileNotFoundError), path.open("rb") as log:  # it is being rotated
        log.seek(max(0, path.stat().st_size - LOG_BYTES))
        return log.read().decode(errors="replace")
    return ""
