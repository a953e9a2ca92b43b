"""The faults and exits that a host has recorded. Every job's end needs this: it imports little."""

from __future__ import annotations

import json
import math
from contextlib import suppress
from typing import Any, TypedDict

from provision.agent.records.history import since as faults_since
from provision.connect.contract import Connector

#: Maximum seconds until a host answers.
ANSWER_SECONDS = 60.0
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

    {"id", "fault", "host", "target", "text", "began", "ended"}, as in provision/agent/records/history.py; []
    for a host without a history. Raises ConnectorError.
    """
    lines = _read(connector, folder, "faults")
    return [fault | {"host": connector.host.name} for fault in faults_since(lines, since)]


def exits(connector: Connector, folder: str, since: float) -> list[Exit]:
    """List the exits on a host at ``since`` or later, oldest first. Raises ConnectorError.

    A full disk counts as the cause of all exits while it lasts.
    """
    found: list[Exit] = []
    for line in _read(connector, folder, "exits").splitlines():
        with suppress(ValueError):  # a full disk may have cut the line short
            found.append({"host": connector.host.name} | json.loads(line))
    found = [one for one in found if one["at"] >= since]
    faults = history(connector, folder, since - FULL_SECONDS) if found else []
    full = [
        (fault["began"] - FULL_SECONDS, (fault["ended"] or math.inf) + FULL_SECONDS)
        for fault in faults
        if fault["fault"] == "fill-disk"
    ]
    return [one for one in found if not any(begin <= one["at"] <= end for begin, end in full)]


def _read(connector: Connector, folder: str, name: str) -> str:
    # As `python -m faults.host history`, but without the start of Python, which takes longest.
    command = f"cd {folder}/run && cat {name}.history.1 {name}.history 2>/dev/null || :"
    return connector.run(command, timeout=ANSWER_SECONDS).stdout
