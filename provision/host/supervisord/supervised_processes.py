"""Parse the state, uptime and restart count of each process that supervisord manages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from provision.agent.programs.supervisord_log import count_starts
from provision.agent.protocol import EXTRA_WORKERS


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


def parse_processes(
    infos: Sequence[Mapping[str, Any]], log: Iterable[str]
) -> list[SupervisedProcess]:
    """Build the process list from supervisord's process info, using its log to count restarts.

    Workers that exist only for scaling up are omitted while they are stopped.
    """
    extra_workers = [info for info in infos if info["group"] == EXTRA_WORKERS]
    unused_workers = {info["name"] for info in extra_workers if info["statename"] == "STOPPED"}
    starts = count_starts(log, extra_workers={info["name"] for info in extra_workers})

    processes = [
        _decode(info, starts=starts[info["name"]])
        for info in infos
        if info["name"] not in unused_workers
    ]
    return sorted(processes, key=lambda process: process.name)


def _decode(info: Mapping[str, Any], starts: int) -> SupervisedProcess:
    """Decode supervisord's information about a process that has started `starts` times."""
    name = info["name"]
    state = info["statename"]
    description = info["description"]
    restarts = max(0, starts - 1)

    uptime = ""
    detail = description
    if state == "RUNNING":  # the description looks like "pid 7007, uptime 0:00:12"
        _, _, uptime = description.partition("uptime ")
        detail = ""

    # A program also has a process in its first second, and while it is being stopped.
    pid = info["pid"] or None
    usage = info.get("usage", {})
    return SupervisedProcess(name, state, pid, uptime, restarts, detail, **usage)
