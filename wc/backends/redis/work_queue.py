"""Work queues in Redis. Each host's splits have their own stream and consumer group.

Most methods are typed wrappers around the functions in lua/.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

import redis

from wc.backends.backend_types import Argument, Claim, DueSplit, Latencies
from wc.backends.redis.keys import JobKeys
from wc.jobs.manifests.splits import Split, split_from_json
from wc.protocol.job_progress import SplitError

#: A split is a straggler once it has taken this many times as long as expected.
STRAGGLER_FACTOR = 1.5
#: The minimum time that a straggler has taken, in seconds.
STRAGGLER_SECONDS = 1.0
#: The minimum time between speculative copies of the same split, in seconds.
COPY_SECONDS = 2.0


def queued_at(entry: bytes) -> float:
    """Return the Unix time at which a queue entry was added. Its ID is MILLISECONDS-NUMBER."""
    milliseconds, _, _ = entry.partition(b"-")
    return int(milliseconds) / 1e3


class WorkQueue:
    """A job's queues on one replica, for its own host and for each origin that it has adopted.

    A worker that claims a split gets a lease, which it must keep renewing. If the lease expires,
    another worker takes over the split.
    """

    def __init__(self, client: redis.Redis, job: str, home: str) -> None:
        self._redis: Any = client  # redis-py's types do not know that our replies are bytes
        self.home = home
        self.keys = JobKeys(job)

    # The driver's side.

    def enqueue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Enqueue (sequence number, split) pairs and return how many were added.

        The pairs must be in ascending order. A split is added only if its sequence number is the
        highest so far.
        """
        key_names = [self.keys.tasks(origin), self.keys.manifest]
        return int(self._call("wc_enqueue", key_names, origin, *_as_arguments(splits)))

    def inject(self, origin: str, splits: Iterable[DueSplit]) -> int:
        """Enqueue streaming splits with latency tracking, and return the new backlog size."""
        args: list[Argument] = [origin]
        for due in splits:
            args += (due.seq, due.split.to_json(), f"{due.late:.6f}", due.inputs)
        key_names = [self.keys.tasks(origin), self.keys.manifest, self.keys.injected(origin)]
        return int(self._call("wc_inject", key_names, *args))

    def take_latencies(self) -> Latencies:
        """Return and reset this replica's latency histograms for the stream."""
        pipe = self._redis.pipeline(transaction=True)
        pipe.hgetall(self.keys.histogram)
        pipe.unlink(self.keys.histogram)
        histogram, _ = pipe.execute()

        latencies: Latencies = {}
        for field, inputs in histogram.items():  # a field looks like b"queueing 1200"
            stage, microseconds = field.decode().split()
            latencies.setdefault(stage, {})[int(microseconds)] = int(inputs)
        return latencies

    def discard_latencies(self, origins: Sequence[str]) -> None:
        """Forget the latencies that have not been taken, and do not measure the queued splits."""
        due_times = [self.keys.injected(origin) for origin in origins]
        self._redis.unlink(self.keys.histogram, *due_times)

    def time(self) -> float:
        """Return the Unix time on the server's clock, which leases and latencies go by."""
        seconds, microseconds = self._redis.time()
        return float(seconds + microseconds / 1e6)

    def oldest(self, origin: str) -> float:
        """Return the age of the oldest queued split in seconds, or 0 if the queue is empty."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.time()
        pipe.xrange(self.keys.tasks(origin), count=1)
        (seconds, microseconds), entries = pipe.execute()
        if not entries:
            return 0.0

        now: float = seconds + microseconds / 1e6
        oldest_entry, fields = entries[0]
        if queued_at(oldest_entry) <= now:
            return now - queued_at(oldest_entry)

        # Entry IDs never decrease, so they do not tell the time after the clock has stepped back.
        times = self._redis.hget(self.keys.injected(origin), fields.get(b"seq", b""))
        if times is None:
            return 0.0
        _due, enqueued, _inputs = times.split()
        return max(0.0, now - float(enqueued))

    def requeue(self, origin: str, splits: Iterable[tuple[int, Split]]) -> int:
        """Requeue lost splits and return how many were added.

        Splits that are already committed, retracted or queued are skipped. Afterward, workers can
        claim any entry in the queue that is not leased.
        """
        keys = self.keys
        key_names = [keys.tasks(origin), keys.applied(origin), keys.retracted(origin)]
        return int(self._call("wc_requeue", key_names, *_as_arguments(splits)))

    def backlog(self, origin: str) -> int:
        """Return the number of queued splits, including those that are being counted."""
        return int(self._redis.xlen(self.keys.tasks(origin)))

    def high(self, origin: str) -> int:
        """Return the highest sequence number enqueued on this replica for host ``origin``."""
        return int(self._redis.hget(self.keys.manifest, f"{origin}/high") or 0)

    # The workers' side.

    def claim(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Lease up to ``limit`` unclaimed splits, all from the same host's queue."""
        key_names = []
        for origin in origins:
            key_names += [self.keys.tasks(origin), self.keys.started(origin)]
        rows = self._call("wc_claim", key_names, consumer, limit, *origins)
        return [self._decode_claim(row, deliveries=1) for row in rows]

    def join(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Like ``claim``, but only once a worker has started on the splits of this queue's host."""
        has_begun = self._redis.exists(self.keys.started(self.home), self.keys.applied(self.home))
        return self.claim(consumer, limit, origins) if has_begun else []

    def _decode_claim(self, row: Sequence[bytes], deliveries: int) -> Claim:
        origin, entry, seq, split_json = row
        split = split_from_json(split_json)
        return Claim(self.home, origin.decode(), entry.decode(), int(seq), split, deliveries)

    def takeover(
        self, consumer: str, lease_ms: int, limit: int, max_deliveries: int, origins: Sequence[str]
    ) -> list[Claim]:
        """Take over up to ``limit`` expired leases, all from the same host's queue.

        A lease expires if it is not renewed for ``lease_ms``. If a split has already been delivered
        ``max_deliveries`` times, its worker gets one more lease instead. The split is then removed
        from the queue, and marked as failed unless it is committed or retracted on this replica.
        """
        # The keys must be in the order that lua/takeover.lua lists.
        keys = self.keys
        key_names = [keys.dead, keys.errors, keys.stats]
        for origin in origins:
            key_names += [keys.tasks(origin), keys.retracted(origin)]
        key_names += [keys.applied(origin) for origin in origins]
        key_names.append(keys.manifest)

        args: list[Argument] = [consumer, lease_ms, limit, max_deliveries, *origins]
        rows = self._call("wc_takeover", key_names, *args)
        return [self._decode_claim(row, int(deliveries)) for *row, deliveries in rows]

    def speculate(self, consumer: str, limit: int, origins: Sequence[str]) -> list[Claim]:
        """Claim up to ``limit`` slow splits for a second, speculative attempt.

        The splits all come from the same host's queue. The workers that are already counting them
        keep their leases.
        """
        keys = self.keys
        key_names = [keys.pace, keys.stats]
        for origin in origins:
            key_names += [keys.tasks(origin), keys.started(origin), keys.copies(origin)]

        thresholds = (STRAGGLER_FACTOR, STRAGGLER_SECONDS, COPY_SECONDS)
        rows = self._call("wc_speculate", key_names, consumer, *thresholds, limit, *origins)
        return [self._decode_claim(row, deliveries=0) for row in rows]

    def renew(self, consumer: str, origin: str, entries: Sequence[str]) -> list[bool]:
        """Renew leases, returning True for each one renewed and False for each one lost."""
        reply = self._call("wc_renew", [self.keys.tasks(origin)], consumer, *entries)
        return [bool(renewed) for renewed in reply]

    def drop(self, origin: str, claims: Iterable[Claim]) -> None:
        """Dequeue claimed splits that no longer need to be counted."""
        keys = self.keys
        key_names = [keys.tasks(origin), keys.started(origin), keys.copies(origin)]
        args: list[Argument] = []
        for claim in claims:
            args += (claim.seq, claim.entry)
        self._call("wc_drop", key_names, *args)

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
        keys = self.keys
        origin = claim.origin
        key_names = [keys.tasks(origin), keys.errors, keys.dead, keys.stats]
        key_names += [keys.retracted(origin), keys.applied(origin), keys.manifest]

        args: list[Argument] = [origin, claim.seq, claim.entry]
        args += [json.dumps(error), int(final), max_deliveries]
        if others:
            args += [consumer, *others]
        return bool(self._call("wc_fail", key_names, *args))

    def _call(self, function: str, key_names: Sequence[str], *args: Argument) -> Any:
        """Call one of the functions in lua/, which document their keys, arguments and replies."""
        return self._redis.fcall(function, len(key_names), *key_names, *args)


def _as_arguments(splits: Iterable[tuple[int, Split]]) -> list[Argument]:
    """Return each split's sequence number, followed by its JSON."""
    args: list[Argument] = []
    for seq, split in splits:
        args += (seq, split.to_json())
    return args
