"""Background repair statistics, stored on each replica and shown by `fab status`.

They are saved in a Redis hash field as a JSON object. The keys "rounds", "compared", "missing",
"copied", "dropped", "bytes" and "seconds" hold totals since the daemon started. "at" is the Unix
timestamp of the last saved round, and "last" holds the figures for that round.

Any write causes Redis to save its entire dataset at the next checkpoint. A round that finds nothing
missing therefore does not trigger a write. Its figures are included the next time the statistics
are saved.
"""

from __future__ import annotations

import json
import time
from typing import Any

from wc.backends.redis.job_registry import JobRegistry
from wc.replication.read_repair import Report

#: The Report fields to accumulate.
COUNTS = ("compared", "missing", "copied", "dropped", "bytes")


class RepairStats:
    """Running totals for a host's background repair rounds."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._rounds = 0
        self._seconds = 0.0
        self._totals = dict.fromkeys(COUNTS, 0)
        self._text = ""

    def add(self, reports: list[Report], seconds: float) -> dict[str, Any]:
        """Add a repair round to the running totals, and return the statistics for that round."""
        counts = {name: sum(getattr(report, name) for report in reports) for name in COUNTS}
        self._rounds += 1
        self._seconds += seconds
        for name, count in counts.items():
            self._totals[name] += count
        if counts["missing"] or not self._text:
            self._text = json.dumps(
                {
                    "at": round(time.time(), 3),
                    "rounds": self._rounds,
                    **self._totals,
                    "seconds": round(self._seconds, 3),
                    "last": counts | {"seconds": round(seconds, 3)},
                }
            )
        return counts

    def write(self, registry: JobRegistry) -> None:
        """Save the totals if the stored copy is out of date, for example after a rollback."""
        registry.store_repair_stats(self._host, self._text)
