"""The faults and exits that a host has recorded. Every job's end needs this: it imports little."""

from __future__ import annotations

import math
from typing import Any, TypedDict, cast

from provision.agent.records.history import parse
from provision.agent.records.history import since as faults_since
from provision.connect.contract import Connector

#: Seconds that a disk may take to fill, and a program to end after a write has failed.
FULL_SECONDS = 3.0


class Exit(TypedDict):
    """An end of a user's program that no fault or other command caused."""

    host: str
    process: str
    at: float  # seconds since the epoch
    text: str  # "exited with status 70", "ended by SIGSEGV"


def history(connector: Connector, folder: str, since: float) -> list[dict[str, Any]]:
    """List the faults that were in force on a host at ``since``, seconds since the epoch, or later.

    Each has "id", "fault", "host", "target", "text", "began" and "ended". Raises ConnectorError.
    """
    lines = _read(connector, folder, "faults")
    return [fault | {"host": connector.host.name} for fault in faults_since(lines, since)]


def exits(connector: Connector, folder: str, since: float) -> list[Exit]:
    """List the exits on a host at ``since`` or later, oldest first. Raises ConnectorError.

    A full disk counts as the cause of all exits while it lasts.
    """
    recent = (one for one in parse(_read(connector, folder, "exits")) if one["at"] >= since)
    found = [cast(Exit, {"host": connector.host.name} | one) for one in recent]
    faults = history(connector, folder, since - FULL_SECONDS) if found else []
    full = [
        (fault["began"] - FULL_SECONDS, (fault["ended"] or math.inf) + FULL_SECONDS)
        for fault in faults
        if fault["fault"] == "fill-disk"
    ]
    return [one for one in found if not any(begin <= one["at"] <= end for begin, end in full)]


def _read(connector: Connector, folder: str, name: str) -> str:
    # Every job waits for this at its end, and starting the agent would take ten times as long.
    command = f"cd {folder}/run && cat {name}.history.1 {name}.history 2>/dev/null || :"
    return connector.run(command).stdout
