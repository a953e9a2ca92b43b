"""What a replica records about a job besides its counts. Most writes go through lua/job.lua."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from wc.backends.redis.keys import JobKeys


class JobMetadata:
    """The methods of ResultStore for manifests, failed splits, time windows and statistics."""

    _redis: Any
    keys: JobKeys

    # Manifests.

    def seal(self, origin: str, revision: int, total: int, retracted: int) -> None:
        """Mark a revision of a host's input file list as complete.

        ``total`` is the number of splits, and ``retracted`` is how many of them have been
        retracted. Raises Rejected if the revision was already marked complete with a different
        total.
        """
        args = [origin, revision, total, retracted]
        self._redis.fcall("wc_seal", 1, self.keys.manifest, *args)

    def keep_manifest(self, origin: str, revision: int, packed: bytes) -> None:
        """Store a copy of a host's input file list, replacing only an older revision."""
        self._redis.fcall("wc_keep", 1, self.keys.files, origin, revision, packed)

    def manifest_copy(self, origin: str) -> tuple[int, bytes] | None:
        """Return a host's input file list as (revision, packed data).

        Return None if this replica has no copy of the list.
        """
        packed, revision = self._redis.hmget(self.keys.files, [origin, f"{origin}/revision"])
        return None if packed is None else (int(revision), packed)

    # Failed splits.

    def dead(self) -> dict[str, Any]:
        """Return the error for each failed split, keyed by "ORIGIN/seq"."""
        raw = self._redis.hgetall(self.keys.dead)
        return {dot.decode(): json.loads(error) for dot, error in raw.items()}

    def mark_dead(self, origin: str, dead: dict[int, Any]) -> None:
        """Record splits that failed on another replica.

        ``dead`` maps sequence numbers to errors. A split is skipped if it has already been
        committed, retracted or marked as failed on this replica.
        """
        keys = self.keys
        args: list[Any] = [origin]
        for seq, error in dead.items():
            args += (seq, json.dumps(error))
        names = [keys.dead, keys.applied(origin), keys.retracted(origin), keys.manifest]
        self._redis.fcall("wc_bury", len(names), *names, *args)

    def retry_dead(self, origin: str, attempt: int) -> int:
        """Clear the failures recorded before ``attempt``, so that the splits can be retried.

        This affects only the splits assigned to host ``origin``. Return the number of failures
        cleared. If one of those failures is reported again later, it is ignored. See JobStatus for
        the current attempt number.
        """
        names = [self.keys.manifest, self.keys.dead, self.keys.errors]
        return int(self._redis.fcall("wc_revive", len(names), *names, origin, attempt))

    # A stream's time windows.

    def keep_window(self, number: int, window: str) -> None:
        """Store the word counts for one time window of a stream (see wc/stream/windows.py)."""
        self._redis.hset(self.keys.windows, number, window)

    def windows(self) -> dict[int, Any]:
        """Return a stream's stored time windows, keyed by window number."""
        raw = self._redis.hgetall(self.keys.windows)
        return {int(number): json.loads(window) for number, window in raw.items()}

    def window_numbers(self) -> set[int]:
        """Return the set of window numbers that have been stored."""
        return set(map(int, self._redis.hkeys(self.keys.windows)))

    def packed_windows(self, numbers: Sequence[int]) -> list[bytes | None]:
        """Return the raw JSON for each window, or None if it is missing."""
        return list(self._redis.hmget(self.keys.windows, numbers)) if numbers else []

    # Statistics.

    def note_stopped(self) -> None:
        """Record that this host's driver has stopped sending splits for the stream."""
        self._redis.hset(self.keys.stats, "stopped", 1)

    def note_waste(self, seconds: float) -> None:
        """Record time wasted on splits that another worker committed first."""
        self._redis.hincrby(self.keys.stats, "wasted_ms", round(seconds * 1000))

    def latencies(self) -> list[float]:
        """Return how long this host's recent splits took, in seconds, from queuing to commit."""
        return [float(value) for value in self._redis.lrange(self.keys.latency, 0, -1)]
