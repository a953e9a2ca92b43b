"""Parse the state, uptime and restart count of each process that supervisord manages."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from provision.agent.protocol import EXTRA_WORKERS

#: What supervisord logs when it starts, spawns a process, and stops a process on request.
STARTED, SPAWNED, STOPPED = "supervisord started with pid", "spawned: ", "stopped: "


@dataclass(frozen=True)
class SupervisedProcess:
    """The status of one supervised program.

    `uptime` is set while the program is running, and `detail` describes its state otherwise. Both
    strings come from supervisord. `restarts` counts restarts since supervisord started. `cpu` is a
    percentage of one core, and `memory` is the resident size in bytes. Both are None if not
    measured.
    """

    name: str
    state: str
    pid: int | None
    uptime: str
    restarts: int
    detail: str
    cpu: float | None = None
    cpu_seconds: float | None = None
    memory: int | None = None


def parse_processes(infos: Sequence[dict[str, Any]], log: Iterable[str]) -> list[SupervisedProcess]:
    """Build the process list from supervisord's process info, using its log to count restarts.

    Workers that exist only for scaling up are omitted while they are stopped.
    """
    extra = {info["name"]: info["statename"] for info in infos if info["group"] == EXTRA_WORKERS}
    starts: Counter[str] = Counter()
    for line in log:
        if STARTED in line:
            starts.clear()
        elif spawned := re.search(f"{SPAWNED}'([^']+)'", line):
            starts[spawned[1]] += 1
        elif (stopped := re.search(f"{STOPPED}(\\S+)", line)) and stopped[1] in extra:
            del starts[stopped[1]]  # the scaler stopped it, so the next start is not a restart
    rows = [
        _process(info, max(0, starts[info["name"]] - 1))
        for info in infos
        if extra.get(info["name"]) != "STOPPED"
    ]
    return sorted(rows, key=lambda process: process.name)


def _process(info: dict[str, Any], restarts: int) -> SupervisedProcess:
    name, state, text = info["name"], info["statename"], info["description"]
    if state == "RUNNING":  # "pid 7007, uptime 0:00:12"
        uptime, usage = text.partition("uptime ")[2], info.get("usage", {})
        return SupervisedProcess(name, state, info["pid"], uptime, restarts, "", **usage)
    return SupervisedProcess(name, state, None, "", restarts, text)
