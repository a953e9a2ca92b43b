"""Parse the state, uptime and restart count of each process that supervisord manages."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from provision.agent.programs.supervisord_log import count_starts
from provision.agent.protocol import EXTRA_WORKERS
from provision.agent.snapshot import ProgramReport, Usage
from wc.protocol.host_state import ProcessFacts

#: A figure is missing if the process has exited, or if its host is too old to measure it.
NOT_MEASURED = dict.fromkeys(Usage.__annotations__)


def parse_processes(infos: Sequence[ProgramReport], log: Iterable[str]) -> list[ProcessFacts]:
    """Build the process list from supervisord's process info, using its log to count restarts.

    Workers that exist only for scaling up are omitted while they are stopped.
    """
    extra_workers = {info["name"] for info in infos if info["group"] == EXTRA_WORKERS}
    starts = count_starts(log, extra_workers)

    processes = [
        _decode(info, starts=starts[info["name"]])
        for info in infos
        if info["name"] not in extra_workers or info["statename"] != "STOPPED"
    ]
    return sorted(processes, key=lambda process: process["name"])


def _decode(info: ProgramReport, starts: int) -> ProcessFacts:
    """Decode supervisord's information about a process that has started `starts` times."""
    uptime = ""
    detail = info["description"]
    if info["statename"] == "RUNNING":  # the description looks like "pid 7007, uptime 0:00:12"
        _, _, uptime = detail.partition("uptime ")
        detail = ""

    process = {
        "name": info["name"],
        "state": info["statename"],
        # A program also has a process in its first second, and while it is being stopped.
        "pid": info["pid"] or None,
        "uptime": uptime,
        "restarts": max(0, starts - 1),
        "detail": detail,
    }
    return cast(ProcessFacts, process | NOT_MEASURED | info.get("usage", {}))
