"""Keep a job's takeovers, duplicates and other incidents when Redis or a whole host is lost.

Workers count incidents in Redis, which a wipe or a rollback resets. The driver therefore keeps the
totals in the job directory, along with the values in Redis that they already include.

Each driver also copies its totals and its losses (repair_logs.py) to every replica, under names
such as "h2/stats/takeovers". These only grow, so the highest copy is right.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress

from faultline_common.files import checked_json
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder
from wc.protocol.job_progress import INCIDENTS

#: The file has {incident: [total, the value that Redis had at the time]}.
NAME = "incidents.json"


class IncidentLog:
    """Keeps the file up to date. Only the job's driver may write to it."""

    def __init__(self, folder: JobFolder) -> None:
        self._folder = folder
        self._noted: list[int] | None = None

    def update(self, stats: Mapping[str, int]) -> None:
        """Take note of the statistics that Redis has now."""
        current = [stats.get(name, 0) for name in INCIDENTS]
        if current == self._noted:
            return

        total = totals(self._folder, stats)
        record = {name: [total[name], stats.get(name, 0)] for name in INCIDENTS if total.get(name)}
        with suppress(OSError):  # a full disk must not stop the job
            if record:
                checked_json.write(self._folder.path / NAME, record)
            self._noted = current


def totals(folder: JobFolder, stats: Mapping[str, int]) -> dict[str, int]:
    """Return the statistics that Redis has now, plus the incidents that it has forgotten."""
    record = checked_json.read(folder.path / NAME, default={})
    all_stats = {name: count for name, count in stats.items() if "/" not in name}
    for name, (total, included) in record.items():
        all_stats[name] = total + max(0, stats.get(name, 0) - included)
    return all_stats


def all_counts(folder: JobFolder, stats: Mapping[str, int]) -> list[int]:
    """Return the totals of this host's incidents and losses, in a fixed order."""
    incidents = totals(folder, stats)
    losses = repair_logs.total_losses(folder.path)
    return [*(incidents.get(name, 0) for name in INCIDENTS), *losses.values()]


def shared(stats: Mapping[str, int]) -> dict[str, int]:
    """Return the copies of the hosts' statistics among those that Redis has."""
    return {name: count for name, count in stats.items() if "/" in name}


def merge(
    folder: JobFolder, host: str, stats: Mapping[str, int], copies: Iterable[Mapping[str, int]]
) -> dict[str, int]:
    """Combine this host's statistics with the replicas' copies, and return what they should have.

    If this host has replaced another, it takes over its totals, so that new incidents add to them.
    """
    highest = Counter[str]()
    for copy in copies:
        highest |= Counter(copy)

    def inherit(group: str, own: Mapping[str, int]) -> Counter[str]:
        """Add this host's figures to `highest`, and return by how much the copies exceed them."""
        excess = Counter[str]()
        for name, count in own.items():
            key = f"{host}/{group}/{name}"
            excess[name] = highest[key] - count
            highest[key] = max(highest[key], count)
        return +excess

    own_totals = totals(folder, stats)
    if incidents := inherit("stats", {name: own_totals.get(name, 0) for name in INCIDENTS}):
        _add(folder, incidents)
    losses = inherit("losses", repair_logs.total_losses(folder.path))
    repair_logs.note_losses(folder.path, "predecessor", **losses)
    return {key: count for key, count in highest.items() if count}


def _add(folder: JobFolder, incidents: Mapping[str, int]) -> None:
    record = checked_json.read(folder.path / NAME, default={})
    for name, count in incidents.items():
        total, included = record.get(name, (0, 0))
        record[name] = [total + count, included]
    with suppress(OSError):
        checked_json.write(folder.path / NAME, record)
