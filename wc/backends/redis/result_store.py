"""Read and write job results in Redis, using typed wrappers around the functions in lua/."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import redis

from wc.backends.api import Commit, Extent, Rejected, Unavailable
from wc.backends.redis import increments, publication, reading, sum_offer
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.reading import Reading
from wc.core import bitmap
from wc.counts import compressed
from wc.counts.kernel import Tally
from wc.crdt import status
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import NO_DIGEST, JobStatus

#: Deltas of LARGE_BYTES or more are stored with HSETNX to avoid copying them into Lua. The function
#: only receives the first HEAD_BYTES, which hold the version and checksum (docs/formats.md).
LARGE_BYTES, HEAD_BYTES = 1 << 16, 20
#: The number of compacted deltas to delete per call.
TRIM_DOTS = 200
#: The number of checksums to read per call. Redis copies the whole delta to read each one.
CHECKSUMS = 100
#: The number of deltas that Redis samples to estimate memory usage.
SAMPLES = 50


class ResultStore:
    """One job's results on one replica."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        self._redis: Any = client
        self.keys = JobKeys(job)

    def commit(self, origin: str, commits: Iterable[Commit], *, settle: bool) -> list[bool]:
        """Commit counted splits. Return True for each new split and False for each duplicate.

        Pass ``settle=True`` if the splits were claimed from this replica's queue. Their leases are
        then released as part of the commit.
        """
        *contents, call = self._commit_commands(origin, commits, settle)
        if contents:
            # Store the large deltas and apply them in a single transaction.
            pipe = self._redis.pipeline(transaction=True)
            for command in (*contents, call):
                pipe.execute_command(*command)
            reply = pipe.execute()[-1]
        else:
            reply = self._redis.execute_command(*call)
        return [bool(applied) for applied in reply]

    def _commit_commands(
        self, origin: str, commits: Iterable[Commit], settle: bool
    ) -> list[tuple[Any, ...]]:
        """Build the Redis commands that commit a batch of splits.

        Large deltas are stored with separate HSETNX commands before ``wc_commit`` is called.
        """
        keys = self.keys
        args: list[Any] = [origin]
        commands: list[tuple[Any, ...]] = []
        for seq, entry, delta in commits:
            large = len(delta) >= LARGE_BYTES
            if large:
                commands.append(("HSETNX", keys.deltas(origin), seq, delta))
            args += (seq, entry if settle else "", delta[:HEAD_BYTES] if large else delta)
        names = [*keys.results(origin), keys.tasks(origin), keys.started(origin)]
        names += [keys.copies(origin), keys.pace, keys.latency, keys.stats]
        names += [keys.injected(origin), keys.histogram]
        return [*commands, ("FCALL", "wc_commit", len(names), *names, *args)]

    def commit_increments(
        self, origin: str, commits: Iterable[Commit], *, settle: bool
    ) -> list[bool]:
        """Like ``commit``, but add each new split's counts directly to the published totals.

        This makes one atomic call per split. An empty placeholder is stored instead of the split's
        own counts.
        """
        return increments.commit(self._redis, self.keys, origin, commits, settle=settle)

    def increment(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add ``counts`` to the published totals in one round trip.

        Unlike the other methods, this is neither atomic nor idempotent. Retrying it adds the counts
        again.
        """
        increments.add(self._redis, self.keys, counts)

    def apply(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> list[bool]:
        """Store splits copied from another replica, and return whether each one was new.

        ``deltas`` contains (sequence number, packed counts) pairs.
        """
        return [bool(new) for new in self._call("wc_apply", origin, deltas)]

    def retract(self, origin: str, marks: Iterable[tuple[int, bytes]]) -> list[int]:
        """Subtract splits from the job's result.

        ``marks`` contains (sequence number, packed counts) pairs. The counts are required only for
        splits that have been compacted, and may otherwise be empty.

        For each split, return 1 if this call retracted it, 0 if it was already retracted, or -1 if
        its counts were required but missing.
        """
        return self._call("wc_retract", origin, marks)

    def rebase(
        self,
        origin: str,
        base: bytes,
        through: int,
        excluded: bytes,
        digest: str,
        contained: Iterable[tuple[int, bytes]] = (),
    ) -> bool:
        """Replace the compacted counts for the splits assigned to host ``origin``.

        ``base`` holds the combined counts of splits 1 to ``through``, except for the splits in the
        ``excluded`` bitmap. ``digest`` covers that whole range. Return False if the replica's
        compacted counts are already up to date.

        ``base`` may include splits that this replica has retracted. Pass them in ``contained`` as
        (sequence number, packed counts) pairs, so that they can be subtracted. Raises Rejected with
        the code BEHIND if such a split's counts are neither provided nor stored on the replica.
        """
        staged = self.keys.staged(origin)
        names = [*self.keys.results(origin), staged]
        args = [origin, through, excluded, digest]
        for seq, delta in contained:
            args += (seq, delta)
        try:
            # Stage the base in a key to avoid copying it into Lua. The transaction prevents another
            # client from overwriting it before it is installed.
            pipe = self._redis.pipeline(transaction=True)
            pipe.set(staged, base)
            pipe.fcall("wc_rebase", len(names), *names, *args)
            return bool(pipe.execute()[1])
        except (Rejected, redis.ResponseError):
            with suppress(Unavailable):
                self._redis.unlink(staged)
            raise

    def digest(self, origin: str) -> tuple[DotSets, str]:
        """Read the state of a host's splits, and their digest, in a single transaction."""
        dots, (digest,) = self._read_dots(origin, ("HGET", self.keys.digest, origin))
        return dots, digest.decode() if digest else NO_DIGEST

    def archived(self, origin: str) -> tuple[int, str]:
        """Return how many of host ``origin``'s splits are archived here, and their digest.

        A result of n means that this host no longer needs the individual counts of splits 1 to n.
        Compacted splits count as archived, even if ``note_archived`` has not recorded them.
        """
        notes = (self._redis.hget(key, origin) for key in (self.keys.archived, self.keys.bases))
        return max(map(reading.parse_through, notes))

    def note_archived(self, origin: str, through: int, digest: str) -> None:
        """Record that this replica's host has archived splits 1 to ``through``.

        ``digest`` is the digest of those splits.
        """
        self._redis.hset(self.keys.archived, origin, f"{through} {digest}")

    def forget_archived(self, origin: str) -> None:
        """Forget which splits were archived, so that all uncompacted splits are archived again."""
        self._redis.hdel(self.keys.archived, origin)

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        """Return the checksum of each split's counts, or b"" for a missing or compacted split."""
        key, checksums = self.keys.deltas(origin), []
        for start in range(0, len(seqs), CHECKSUMS):
            batch = seqs[start : start + CHECKSUMS]
            checksums += self._redis.fcall_ro("wc_checksums", 1, key, *batch)
        return checksums

    def unapply(self, origin: str, seqs: Sequence[int]) -> int:
        """Remove splits that the replicas disagree on, so that they are counted again.

        Return the number of splits removed. Splits that have been compacted cannot be removed.
        """
        names = [*self.keys.results(origin), self.keys.stats]
        return int(self._redis.fcall("wc_forget", len(names), *names, origin, *seqs))

    def recheck(self, origin: str) -> int:
        """Remove splits whose counts have been lost, and recompute the digest.

        Return the number of splits removed.
        """
        names = self.keys.results(origin)
        return int(self._redis.fcall("wc_recheck", len(names), *names, origin))

    def discard(
        self, origin: str, deltas: Sequence[int], negatives: Sequence[int], *, base: bool
    ) -> None:
        """Delete corrupt counts from the replica. Call ``recheck`` afterwards.

        ``deltas`` lists the splits whose individual counts should be deleted. ``negatives`` does
        the same for retracted splits whose counts are kept for subtraction. If ``base`` is true,
        the compacted counts are deleted too.
        """
        pipe = self._redis.pipeline(transaction=True)
        if deltas:
            pipe.hdel(self.keys.deltas(origin), *deltas)
        if negatives:
            pipe.hdel(self.keys.negatives(origin), *negatives)
        if base:
            pipe.unlink(self.keys.base(origin))
        pipe.execute()

    def delta_seqs(self, origin: str) -> list[int]:
        """Return the sorted sequence numbers of the splits whose individual counts are stored.

        The list can include splits that have already been compacted.
        """
        return sorted(map(int, self._redis.hkeys(self.keys.deltas(origin))))

    def trim(self, origin: str, seqs: Sequence[int]) -> None:
        """Delete the individual counts of the given splits, provided they have been compacted."""
        names = self.keys.results(origin)
        for start in range(0, len(seqs), TRIM_DOTS):
            batch = seqs[start : start + TRIM_DOTS]
            self._redis.fcall("wc_trim", len(names), *names, origin, *batch)

    def _call(self, function: str, origin: str, pairs: Iterable[tuple[int, bytes]]) -> list[int]:
        names = self.keys.results(origin)
        args: list[Any] = [origin]
        for seq, delta in pairs:
            args += (seq, delta)
        return [int(result) for result in self._redis.fcall(function, len(names), *names, *args)]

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
        return self._hmget(self.keys.windows, numbers)

    def note_stopped(self) -> None:
        """Record that this host's driver has stopped sending splits for the stream."""
        self._redis.hset(self.keys.stats, "stopped", 1)

    def note_waste(self, seconds: float) -> None:
        """Record time wasted on splits that another worker committed first."""
        self._redis.hincrby(self.keys.stats, "wasted_ms", round(seconds * 1000))

    def status(self, origins: Sequence[str]) -> JobStatus:
        """Return the job's totals, digests and statistics on this replica."""
        return status.parse(self._redis.fcall_ro(*self.status_call(origins)))

    def read(
        self, origins: Sequence[str], words: Sequence[str] = (), *, top: int | None = None
    ) -> Reading:
        """Return the job's status, splits and published counts, all as of the same moment.

        Pass either the ``words`` whose published counts you need, or the number of most frequent
        words as ``top`` (0 for all of them).
        """
        pipe = self._redis.pipeline(transaction=True)
        pipe.fcall_ro(*self.status_call(origins))
        return reading.read(pipe, self.keys, origins, words, top)

    def status_call(self, origins: Sequence[str]) -> tuple[Any, ...]:
        """Build the FCALL arguments for wc_status."""
        keys = self.keys
        names = [keys.manifest, keys.files, keys.digest, keys.dead, keys.stats, keys.published]
        names += [keys.voids, keys.bases]
        for origin in origins:
            names += [keys.applied(origin), keys.retracted(origin)]
        for origin in origins:
            names += [keys.deltas(origin), keys.negatives(origin)]
            names += [keys.taken(origin), keys.base(origin)]
        names += [keys.counts, keys.extent]
        return "wc_status", len(names), *names, *origins

    def dot_sets(self, origin: str) -> DotSets:
        """Return the sets of applied, retracted and compacted splits for host ``origin``."""
        return self._read_dots(origin)[0]

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        """Return the state of a host's splits, and the combined counts of its compacted splits.

        Both are read in one transaction, so the state shows exactly which splits the counts
        include.
        """
        dots, base = self._read_dots(origin, ("GET", self.keys.base(origin)))
        return dots, base[0]

    def base_part(self, origin: str, start: int, end: int) -> bytes:
        """Read the bytes ``[start:end]`` of the compacted counts for host ``origin``."""
        # GETRANGE's end index is inclusive, and -1 means the end of the value.
        return bytes(self._redis.getrange(self.keys.base(origin), start, end - 1)) if end else b""

    def _read_dots(self, origin: str, *more: tuple[str, ...]) -> tuple[DotSets, list[bytes | None]]:
        pipe = self._redis.pipeline(transaction=True)
        reading.queue_dots(pipe, self.keys, origin)
        for command in more:
            pipe.execute_command(*command)
        replies = iter(pipe.execute())
        return reading.take_dots(replies), list(replies)

    def settled(self, origin: str, seqs: Sequence[int]) -> list[tuple[bool, bool]]:
        """Return a pair of booleans, (applied, retracted), for each split."""
        # Splits claimed together are adjacent, so only a small part of each bitmap is needed.
        first, last = min(seqs) // 8, max(seqs) // 8
        pipe = self._redis.pipeline(transaction=False)
        for key in (self.keys.applied(origin), self.keys.retracted(origin)):
            pipe.getrange(key, first, last)
        pieces = pipe.execute()
        bits = [seq - 8 * first for seq in seqs]
        applied, retracted = ([bitmap.contains(piece, bit) for bit in bits] for piece in pieces)
        return list(zip(applied, retracted, strict=True))

    def deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each split's packed counts, or None for a missing or compacted split."""
        return [stored and compressed.expand(stored) for stored in self.stored_deltas(origin, seqs)]

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Like ``deltas``, but return the counts as stored, without decompressing them."""
        return self._hmget(self.keys.deltas(origin), seqs)

    def negatives(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return the packed counts of retracted splits that the compacted totals still include.

        These counts must be subtracted from the totals. The list contains None for any other split
        in ``seqs``.
        """
        found = self._hmget(self.keys.negatives(origin), seqs)
        return [stored and compressed.expand(stored) for stored in found]

    def contents(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each split's packed counts, trying ``negatives`` first and then ``deltas``."""
        pairs = zip(self.negatives(origin, seqs), self.deltas(origin, seqs), strict=True)
        return [inside if inside is not None else outside for inside, outside in pairs]

    def _hmget(self, key: str, seqs: Sequence[int]) -> list[bytes | None]:
        return list(self._redis.hmget(key, seqs)) if seqs else []

    def base_bytes(self, origin: str) -> int:
        """Return the size in bytes of the compacted counts for host ``origin``."""
        return int(self._redis.strlen(self.keys.base(origin)))

    def delta_bytes(self, origins: Sequence[str]) -> dict[str, int]:
        """Estimate the memory used by each host's uncompacted splits, in bytes."""
        pipe = self._redis.pipeline(transaction=False)
        for origin in origins:
            pipe.memory_usage(self.keys.deltas(origin), samples=SAMPLES)
        return {origin: size or 0 for origin, size in zip(origins, pipe.execute(), strict=True)}

    def manifest_copy(self, origin: str) -> tuple[int, bytes] | None:
        """Return a host's input file list as (revision, packed data).

        Return None if this replica has no copy of the list.
        """
        packed, revision = self._redis.hmget(self.keys.files, [origin, f"{origin}/revision"])
        return None if packed is None else (int(revision), packed)

    def dead(self) -> dict[str, Any]:
        """Return the error for each failed split, keyed by "ORIGIN/seq"."""
        raw = self._redis.hgetall(self.keys.dead)
        return {dot.decode(): json.loads(error) for dot, error in raw.items()}

    def latencies(self) -> list[float]:
        """Return how long this host's recent splits took, in seconds, from queuing to commit."""
        return [float(value) for value in self._redis.lrange(self.keys.latency, 0, -1)]

    def publish(
        self, publisher: str, tally: Tally, state: str, limit: int = 0, distinct: int | None = None
    ) -> Extent:
        """Atomically replace the published counts with the most frequent words in ``tally``.

        ``limit`` is the number of words to publish, or 0 for all of them. ``state`` is the digest
        of the splits in the tally, and ``publisher`` identifies the caller. If the tally has
        already been truncated, pass the original number of words as ``distinct``.
        """
        return publication.publish(self._redis, self.keys, publisher, tally, state, limit, distinct)

    def note_published(self, state: str) -> Extent:
        """Mark the published counts as up to date with the digest ``state``.

        This is for jobs whose commits update the published counts directly.
        """
        return publication.note(self._redis, self.keys, state)

    def extent(self) -> Extent | None:
        """Return how much of the job's result has been published.

        Return None if the result is unpublished or was published by an older version of faultline.
        """
        pipe = self._redis.pipeline(transaction=True)
        reading.queue_extent(pipe, self.keys)
        return reading.take_extent(iter(pipe.execute()))

    def is_publishing(self, publisher: str) -> bool:
        """Return True if ``publisher`` is currently building a new sorted set."""
        return bool(self._redis.exists(self.keys.publishing(publisher)))

    def published_top(self, limit: int, skip: int = 0) -> list[tuple[str, int]]:
        """Return the ``limit`` most frequent published words, highest count first.

        If ``limit`` is 0, return all published words. The first ``skip`` of them are left out.
        """
        rows = self._redis.zrevrange(self.keys.counts, skip, limit - 1, withscores=True)
        return [(word.decode(), int(count)) for word, count in rows]

    def published(self) -> Iterator[tuple[str, int | float]]:
        """Yield every published word and its count. A non-integer count is yielded as a float."""
        return publication.read(self._redis, self.keys)

    def offer_sum(self, state: str, packed: bytes, distinct: int) -> None:
        """Share the job's total word counts with the other drivers.

        ``state`` is the digest of the splits that were added up. ``packed`` may hold only the most
        frequent words, so ``distinct`` gives the number of distinct words in the full result. The
        shared counts expire after a minute, even if this driver dies.
        """
        sum_offer.write(self._redis, self.keys.sum, state, packed, distinct)

    def offered_sum(self, state: str) -> tuple[bytes, int] | None:
        """Return the word counts shared by ``offer_sum``, and the number of distinct words.

        Return None if no counts were shared, or if their digest does not match ``state``.
        """
        return sum_offer.read(self._redis, self.keys.sum, state)

    def note_summing(self) -> None:
        """Send a heartbeat to show that this host's driver is still adding up the counts."""
        sum_offer.beat(self._redis, self.keys.sum)

    def summing_beats(self) -> int:
        """Return the heartbeat counter that ``note_summing`` increments."""
        return int(self._redis.hget(self.keys.sum, "beats") or 0)

    def note_growing(self, is_growing: bool) -> None:
        """Tell the other drivers whether the vocabulary grows too fast for compaction to help."""
        sum_offer.note_growing(self._redis, self.keys.sum, is_growing)

    def is_growing(self) -> bool:
        """Return the value passed to ``note_growing``, or False if it has expired."""
        return bool(self._redis.hget(self.keys.sum, "growing") == b"1")

    def withdraw_sum(self) -> None:
        """Make the counts shared by ``offer_sum`` expire in one second.

        The delay gives current readers time to finish.
        """
        sum_offer.withdraw(self._redis, self.keys.sum)
