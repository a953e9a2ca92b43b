"""Read the faults and program exits that a host has recorded.

This runs at the end of every job, so it keeps its imports to a minimum.
"""

from __future__ import annotations

import math
from typing import Any, TypedDict, cast

from provision.agent.records.history import parse
from provision.agent.records.history import since as faults_since
from provision.connect.contract import Connector

#: How long it may take to fill a disk, or for a program to exit after a failed write.
FULL_SECONDS = 3.0


class Exit(TypedDict):
    """An unexpected exit of a user's program (not caused by a fault or a command)."""

    host: str
    process: str
    at: float  # seconds since the epoch
    text: str  # "exited with status 70", "killed by SIGSEGV"


def history(connector: Connector, folder: str, since: float) -> list[dict[str, Any]]:
    """List the faults that were active on a host at or after the Unix time ``since``.

    Each fault has the keys "id", "fault", "host", "target", "text", "began" and "ended". A
    completed power cut also has "lost". A fault that disappeared before it was healed has
    "vanished", and is listed if it should have been active.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    lines = _read(connector, folder, "faults")
    return [fault | {"host": connector.host.name} for fault in faults_since(lines, since)]


def checked_history(connector: Connector, folder: str, since: float) -> list[dict[str, Any]]:
    """Like `history`, but first have the host confirm that its active faults are in place."""
    faults = history(connector, folder, since)
    if all(fault["ended"] for fault in faults):
        return faults
    from provision.agent.faults.engine import CheckFaults  # noqa: PLC0415 - jobs do not need these
    from provision.connect import agent  # noqa: PLC0415

    with agent.ignore_unprovisioned():
        agent.call(connector, folder, CheckFaults())
    return history(connector, folder, since)


def exits(connector: Connector, folder: str, since: float) -> tuple[list[Exit], list[Exit]]:
    """List the program exits on a host at or after ``since``, oldest first.

    Return the unexpected exits, and separately those that a full disk may have caused.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    recent = (one for one in parse(_read(connector, folder, "exits")) if one["at"] >= since)
    found = [cast(Exit, {"host": connector.host.name} | one) for one in recent]
    faults = history(connector, folder, since - FULL_SECONDS) if found else []
    full = [
        (fault["began"] - FULL_SECONDS, (fault["ended"] or math.inf) + FULL_SECONDS)
        for fault in faults
        if fault["fault"] == "fill-disk"
    ]
    while_full = [one for one in found if any(begin <= one["at"] <= end for begin, end in full)]
    return [one for one in found if one not in while_full], while_full


def _read(connector: Connector, folder: str, name: str) -> str:
    # Use `cat`, because this delays the end of every job and the agent would take ten times as
    # long.
    command = f"cd {folder}/run && cat {name}.history.1 {name}.history 2>/dev/null || :"
    return connector.run(command).stdout
