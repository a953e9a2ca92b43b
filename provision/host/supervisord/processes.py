"""The supervised processes of a host, as supervisord reports them: state, uptime, restarts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from provision.agent.layout import EXTRA_WORKERS

#: Texts in supervisord's log: its own start, a process' start, and a process' end by request.
STARTED, SPAWNED, STOPPED = "supervisord started with pid", "spawned: ", "stopped: "


@dataclass(frozen=True)
class SupervisedProcess:
    """One supervised program. `uptime` is supervisord's text, "" if the program does not run.

    `restarts` counts since supervisord's own start. `detail` is supervisord's text about a program
    that does not run. `cpu` is in percent of one core, `memory` in resident bytes; None: not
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


def of_infos(infos: Sequence[dict[str, Any]], log: Iterable[str]) -> list[SupervisedProcess]:
    """Return the processes in supervisord's records; count restarts in the lines of its log.

    Extra workers that are not needed are left out.
    """
    extra = {info["name"]: info["statename"] for info in infos if info["group"] == EXTRA_WORKERS}
    starts: Counter[str] = Counter()
    for line in log:
        if STARTED in line:
            starts.clear()
        elif spawned := re.search(f"{SPAWNED}'([^']+)'", line):
            starts[spawned[1]] += 1
        elif (stopped := re.search(f"{STOPPED}(\\S+)", line)) and stopped[1] in extra:
            del starts[stopped[1]]  # the scaler stopped it: its next start is no restart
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
