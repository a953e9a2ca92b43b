"""WorkQueue on Redis: a stream with a consumer group for each origin; typed calls of lua/."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

import redis

from wc.backends.api import Claim, DueSplit, Latencies
from wc.backends.redis.keys import JobKeys
from wc.jobs.manifests.splits import Split, split_from_json

#: A split is a straggler when its lease has lasted for STRAGGLER_FACTOR times the median pace, and
#: at least STRAGGLER_SECONDS. Two speculative copies of a split are at least COPY_SECONDS apart.
STRAGGLER_FACTOR, STRAGGLER_SECONDS, COPY_SECONDS = 1.5, 1.0, 2.0


class WorkQueue:
    """One job's queues of splits on one replica: the queue of its host, and those of adopted
    origins.

    A claim is a lease: it lasts while the worker renews it, and another worker takes over the split
    when it expires.
    """

    def __init__(self, client: redis.Redis, job: str, home: str) -> None:
        self._redis: Any = client
        self.home = home
        self.keys = JobKeys(job)

    # The driver's side.

    def enqueue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Add the splits (seq, split) above the high-water mark, seq ascending. Return their
        number."""
        args: list[Any] = [origin]
        for seq, split in splits:
            args += (seq, split.to_json())
        names = [self.keys.tasks(origin), self.keys.manifest]
        return int(self._redis.fcall("wc_enqueue", len(names), *names, *args))

    def inject(self, origin: str, splits: Iterable[DueSplit]) -> int:
        """Enqueue splits of a stream, whose latencies are measured. Return the new ``backlog``."""
        args: list[Any] = [origin]
        for due in splits:
            args += (due.seq, due.split.to_json(), f"{due.late:.6f}", due.inputs)
        names = [self.keys.tasks(origin), self.keys.manifest, self.keys.injected(origin)]
        return int(self._redis.fcall("wc_inject", len(names), *names, *args))

    def take_latencies(self) -> Latencies:
        """Return the latencies of the inputs committed here since the last call."""
        pipe = self._redis.pipeline(transaction=True)
        pipe.hgetall(self.keys.histogram)
        pipe.unlink(self.keys.histogram)
        latencies: Latencies = {}
        for field, inputs in pipe.execute()[0].items():
            stage, microseconds = field.decode().split()
            latencies.setdefault(stage, {})[int(microseconds)] = int(inputs)
        return latencies

    def oldest(self, origin: str) -> float:
        """Return the age of the backlog's oldest split, in seconds; 0 if the backlog is empty."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.time()
        pipe.xrange(self.keys.tasks(origin), count=1)
        (seconds, microseconds), entries = pipe.execute()
        if not entries:
            return 0.0
        added = int(entries[0][0].partition(b"-")[0]) / 1e3
        return float(max(0.0, seconds + microseconds / 1e6 - added))

    def requeue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Make every entry claimable that is not leased. Put back those of the splits that are
        neither settled here nor queued, and return their number."""
        args: list[Any] = []
        for seq, split in splits:
            args += (seq, split.to_json())
        keys = self.keys
        names = [keys.tasks(origin), keys.applied(origin), keys.retracted(origin)]
        return int(self._redis.fcall("wc_requeue", len(names), *names, *args))

    def backlog(self, origin: str) -> int:
        """Return the number of splits that are enqueued and not settled."""
        return int(self._redis.xlen(self.keys.tasks(origin)))

    def high(self, origin: str) -> int:
        """Return the highest seq that was enqueued here."""
        return int(self._redis.hget(self.keys.manifest, f"{origin}/high") or 0)

    # The workers' side.

    def claim(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Lease up to ``limit`` free splits, all of one origin; return [] if there are none."""
        keys = self.keys
        names = [name for o in origins for name in (keys.tasks(o), keys.started(o))]
        reply = self._redis.fcall("wc_claim", len(names), *names, consumer, limit, *origins)
        return [self._claim(row, 1) for row in reply]

    def _claim(self, row: Sequence[bytes], deliveries: int) -> Claim:
        origin, entry = row[0].decode(), row[1].decode()
        split = split_from_json(row[3])
        return Claim(self.home, origin, entry, int(row[2]), split, deliveries)

    def takeover(
        self, consumer: str, lease_ms: int, limit: int, max_deliveries: int, origins: Sequence[str]
    ) -> list[Claim]:
        """Lease up to ``limit`` splits, all of one origin, whose lease was not renewed for
        ``lease_ms``. A split that was delivered ``max_deliveries`` times leaves the queue instead:
        it is given up, unless it is settled here."""
        keys = self.keys
        names = [keys.dead, keys.errors, keys.stats]
        names += [name for o in origins for name in (keys.tasks(o), keys.retracted(o))]
        names += [*(keys.applied(o) for o in origins), keys.manifest]
        args = [consumer, lease_ms, limit, max_deliveries, *origins]
        reply = self._redis.fcall("wc_takeover", len(names), *names, *args)
        return [self._claim(row, int(row[4])) for row in reply]

    def speculate(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Return speculative copies of up to ``limit`` stragglers of other workers, all of one
        origin. The other workers keep their leases."""
        keys = self.keys
        names = [keys.pace, keys.stats]
        for origin in origins:
            names += [keys.tasks(origin), keys.started(origin), keys.copies(origin)]
        args = [consumer, STRAGGLER_FACTOR, STRAGGLER_SECONDS, COPY_SECONDS, limit, *origins]
        reply = self._redis.fcall("wc_speculate", len(names), *names, *args)
        return [self._claim(row, 0) for row in reply]

    def renew(self, consumer: str, origin: str, entries: Sequence[str]) -> list[bool]:
        """Renew leases. Return one bool an entry: True if renewed, False if the lease is lost."""
        reply = self._redis.fcall("wc_renew", 1, self.keys.tasks(origin), consumer, *entries)
        return [bool(renewed) for renewed in reply]

    def drop(self, origin: str, claims: Iterable[Claim]) -> None:
        """End the leases of splits that need no counting."""
        keys = self.keys
        names = [keys.tasks(origin), keys.started(origin), keys.copies(origin)]
        args = [value for claim in claims for value in (claim.seq, claim.entry)]
        self._redis.fcall("wc_drop", len(names), *names, *args)

    def fail(
        self,
        claim: Claim,
        error: dict[str, Any],
        *,
        final: bool,
        max_deliveries: int,
        consumer: str = "",
        others: Sequence[str] = (),
    ) -> bool:
        """Record why a split failed. Return True if it is given up, because the error is ``final``
        or the split was delivered too often; False if it will be tried again, or is settled here.

        ``others``: hosts where the error may not occur. The split is free for them at once, and is
        given up only after all of them have failed too.
        """
        keys, origin = self.keys, claim.origin
        names = [keys.tasks(origin), keys.errors, keys.dead, keys.stats]
        names += [keys.retracted(origin), keys.applied(origin), keys.manifest]
        args = [origin, claim.seq, claim.entry, json.dumps(error), int(final), max_deliveries]
        args += [consumer, *others] if others else []
        return bool(self._redis.fcall("wc_fail", len(names), *names, *args))
