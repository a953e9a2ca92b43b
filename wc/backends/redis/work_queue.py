"""Work queues in Redis. Each host's splits have their own stream and consumer group.

Most methods are typed wrappers around the functions in lua/.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

import redis

from wc.backends.backend_types import Claim, DueSplit, Latencies
from wc.backends.redis.keys import JobKeys
from wc.jobs.manifests.splits import Split, split_from_json
from wc.protocol.replies import SplitError

#: A split is a straggler once it has taken STRAGGLER_FACTOR times as long as expected, and at least
#: STRAGGLER_SECONDS. Speculative copies of the same split start at least COPY_SECONDS apart.
STRAGGLER_FACTOR, STRAGGLER_SECONDS, COPY_SECONDS = 1.5, 1.0, 2.0


class WorkQueue:
    """A job's queues on one replica, for its own host and for each origin that it has adopted.

    A worker that claims a split gets a lease, which it must keep renewing. If the lease expires,
    another worker takes over the split.
    """

    def __init__(self, client: redis.Redis, job: str, home: str) -> None:
        self._redis: Any = client
        self.home = home
        self.keys = JobKeys(job)

    # The driver's side.

    def enqueue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Enqueue (sequence number, split) pairs and return how many were added.

        The pairs must be in ascending order. A split is added only if its sequence number is the
        highest so far.
        """
        args = chain.from_iterable((seq, split.to_json()) for seq, split in splits)
        names = [self.keys.tasks(origin), self.keys.manifest]
        return int(self._redis.fcall("wc_enqueue", len(names), *names, origin, *args))

    def inject(self, origin: str, splits: Iterable[DueSplit]) -> int:
        """Enqueue streaming splits with latency tracking, and return the new backlog size."""
        args: list[Any] = [origin]
        for due in splits:
            args += (due.seq, due.split.to_json(), f"{due.late:.6f}", due.inputs)
        names = [self.keys.tasks(origin), self.keys.manifest, self.keys.injected(origin)]
        return int(self._redis.fcall("wc_inject", len(names), *names, *args))

    def take_latencies(self) -> Latencies:
        """Return and reset this replica's latency histograms for the stream."""
        pipe = self._redis.pipeline(transaction=True)
        pipe.hgetall(self.keys.histogram)
        pipe.unlink(self.keys.histogram)
        latencies: Latencies = {}
        for field, inputs in pipe.execute()[0].items():
            stage, microseconds = field.decode().split()
            latencies.setdefault(stage, {})[int(microseconds)] = int(inputs)
        return latencies

    def oldest(self, origin: str) -> float:
        """Return the age of the oldest queued split in seconds, or 0 if the queue is empty."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.time()
        pipe.xrange(self.keys.tasks(origin), count=1)
        (seconds, microseconds), entries = pipe.execute()
        if not entries:
            return 0.0
        added = int(entries[0][0].partition(b"-")[0]) / 1e3
        return float(max(0.0, seconds + microseconds / 1e6 - added))

    def requeue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Requeue lost splits and return how many were added.

        Splits that are already committed, retracted or queued are skipped. Afterward, workers can
        claim any entry in the queue that is not leased.
        """
        args = chain.from_iterable((seq, split.to_json()) for seq, split in splits)
        keys = self.keys
        names = [keys.tasks(origin), keys.applied(origin), keys.retracted(origin)]
        return int(self._redis.fcall("wc_requeue", len(names), *names, *args))

    def backlog(self, origin: str) -> int:
        """Return the number of queued splits, including those that are being counted."""
        return int(self._redis.xlen(self.keys.tasks(origin)))

    def high(self, origin: str) -> int:
        """Return the highest sequence number enqueued on this replica for host ``origin``."""
        return int(self._redis.hget(self.keys.manifest, f"{origin}/high") or 0)

    # The workers' side.

    def claim(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Lease up to ``limit`` unclaimed splits, all from the same host's queue."""
        keys = self.keys
        names = [name for o in origins for name in (keys.tasks(o), keys.started(o))]
        reply = self._redis.fcall("wc_claim", len(names), *names, consumer, limit, *origins)
        return [self._claim(row, 1) for row in reply]

    def join(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Like ``claim``, but only once a worker has started on the splits of this queue's host."""
        has_begun = self._redis.exists(self.keys.started(self.home), self.keys.applied(self.home))
        return self.claim(consumer, limit, origins) if has_begun else []

    def _claim(self, row: Sequence[bytes], deliveries: int) -> Claim:
        origin, entry = row[0].decode(), row[1].decode()
        split = split_from_json(row[3])
        return Claim(self.home, origin, entry, int(row[2]), split, deliveries)

    def takeover(
        self, consumer: str, lease_ms: int, limit: int, max_deliveries: int, origins: Sequence[str]
    ) -> list[Claim]:
        """Take over up to ``limit`` expired leases, all from the same host's queue.

        A lease expires if it is not renewed for ``lease_ms``. If a split has already been delivered
        ``max_deliveries`` times, it is removed from the queue instead. It is also marked as failed,
        unless it has been committed or retracted on this replica.
        """
        keys = self.keys
        names = [keys.dead, keys.errors, keys.stats]
        names += [name for o in origins for name in (keys.tasks(o), keys.retracted(o))]
        names += [*(keys.applied(o) for o in origins), keys.manifest]
        args = [consumer, lease_ms, limit, max_deliveries, *origins]
        reply = self._redis.fcall("wc_takeover", len(names), *names, *args)
        return [self._claim(row, int(row[4])) for row in reply]

    def speculate(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Claim up to ``limit`` slow splits for a second, speculative attempt.

        The splits all come from the same host's queue. The workers that are already counting them
        keep their leases.
        """
        keys = self.keys
        names = [keys.pace, keys.stats]
        for origin in origins:
            names += [keys.tasks(origin), keys.started(origin), keys.copies(origin)]
        args = [consumer, STRAGGLER_FACTOR, STRAGGLER_SECONDS, COPY_SECONDS, limit, *origins]
        reply = self._redis.fcall("wc_speculate", len(names), *names, *args)
        return [self._claim(row, 0) for row in reply]

    def renew(self, consumer: str, origin: str, entries: Sequence[str]) -> list[bool]:
        """Renew leases, returning True for each one renewed and False for each one lost."""
        reply = self._redis.fcall("wc_renew", 1, self.keys.tasks(origin), consumer, *entries)
        return [bool(renewed) for renewed in reply]

    def drop(self, origin: str, claims: Iterable[Claim]) -> None:
        """Dequeue claimed splits that no longer need to be counted."""
        keys = self.keys
        names = [keys.tasks(origin), keys.started(origin), keys.copies(origin)]
        args = [value for claim in claims for value in (claim.seq, claim.entry)]
        self._redis.fcall("wc_drop", len(names), *names, *args)

    def fail(
        self,
        claim: Claim,
        error: SplitError,
        *,
        final: bool,
        max_deliveries: int,
        consumer: str = "",
        others: Sequence[str] = (),
    ) -> bool:
        """Record why a split failed, and return True if the failure is permanent.

        A failure is permanent if ``final`` is set or the split has been delivered
        ``max_deliveries`` times. Return False if the split will be retried or no longer needs to be
        counted.

        ``others`` lists hosts where the split might still succeed. Those hosts can claim it
        immediately, and the failure becomes permanent only after the split has failed on all of
        them.
        """
        keys, origin = self.keys, claim.origin
        names = [keys.tasks(origin), keys.errors, keys.dead, keys.stats]
        names += [keys.retracted(origin), keys.applied(origin), keys.manifest]
        args = [origin, claim.seq, claim.entry, json.dumps(error), int(final), max_deliveries]
        args += [consumer, *others] if others else []
        return bool(self._redis.fcall("wc_fail", len(names), *names, *args))
