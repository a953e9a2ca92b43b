"""Requests that read this host's logs of faults and of unexpected exits (see history.py)."""

from typing import Any

from provision.agent import history
from provision.agent.faults.engine import CheckFaults
from provision.agent.protocol import Request

#: A line of either log, with whichever keys it was stored with.
Entry = dict[str, Any]


class ReadFaultLog(Request[list[Entry]]):
    """List the faults that should have been active at or after the Unix time `since`.

    The log alone is not enough, because a host that goes down cannot log the end of its faults.
    Any that appear to be active are therefore checked, and gain their counters, such as `packets`.
    If the check fails, the request only does so if `must_check` is set.
    """

    since: float
    must_check: bool = False

    def run(self, folder: str) -> list[Entry]:
        faults = self._read(folder)
        if all(fault["ended"] for fault in faults):
            return faults

        try:
            counters_by_id = CheckFaults().run(folder)
        except OSError:  # such as a damaged record
            if self.must_check:
                raise
            return faults
        return [{**counters_by_id.get(fault["id"], {}), **fault} for fault in self._read(folder)]

    def _read(self, folder: str) -> list[Entry]:
        return [dict(fault) for fault in history.since(history.read(folder), self.since)]


class ReadExitLog(Request[list[Entry]]):
    """List the unexpected program exits at or after the Unix time `since`."""

    since: float

    def run(self, folder: str) -> list[Entry]:
        entries = history.parse(history.read(folder, "exits"))
        return [entry for entry in entries if entry["at"] >= self.since]
