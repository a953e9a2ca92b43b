"""Read and write job results in Redis, using typed wrappers around the functions in lua/."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import redis

from wc.backends.api import Commit, Extent, Rejected, Unavailable
from wc.backends.redis import increments, publication, sum_offer
from wc.backends.redis.keys import JobKeys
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
        """Commit counted splits, returning True for each new split and False for each duplicate.

        Set ``settle`` on the replica that holds their queue to release their leases in the same
        step.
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
        """Build an HSETNX command for each large delta, followed by the wc_commit call."""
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
        """Like ``commit``, but add each new split's counts directly to the sorted set.

        This makes one atomic call per split and stores an empty delta in place of the counts.
        """
        return increments.commit(self._redis, self.keys, origin, commits, settle=settle)

    def increment(self, counts: Iterable[tuple[str, int]]) -> None:
        """Increment counts in the sorted set, using one round trip.

        Unlike every other call, this is neither atomic nor idempotent. Retrying it adds the counts
        again.
        """
        increments.add(self._redis, self.keys, counts)

    def apply(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> list[bool]:
        """Apply (seq, delta) pairs from another replica, returning whether each one was new."""
        return [bool(new) for new in self._call("wc_apply", origin, deltas)]

    def retract(self, origin: str, marks: Iterable[tuple[int, bytes]]) -> list[int]:
        """Retract dots, given as (seq, delta) pairs.

        The delta may be empty unless the base covers the dot. For each dot, return 1 if it was
        retracted, 0 if it had already been retracted, or -1 if a required delta was missing.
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
        """Install a new base for an origin. Return False if the current one is up to date.

        ``base`` is the sum of dots 1..``through``, minus the dots in the ``excluded`` bitmap.
        ``digest`` covers the whole range. ``contained`` provides (seq, delta) pairs for dots that
        this replica has retracted but the new base still includes. Raises Rejected with the code
        BEHIND if one of these deltas is neither provided nor stored on the replica.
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
        """Read an origin's dot sets and their digest in a single transaction."""
        dots, (digest,) = self._read_dots(origin, ("HGET", self.keys.digest, origin))
        return dots, digest.decode() if digest else NO_DIGEST

    def archived(self, origin: str) -> tuple[int, str]:
        """Return the last dot that this host has archived, and the digest up to that dot.

        The host no longer needs the deltas up to this point. The result comes from
        ``note_archived`` or from the base, whichever covers more dots.
        """
        notes = (self._redis.hget(key, origin) for key in (self.keys.archived, self.keys.bases))
        return max(map(_through, notes))

    def note_archived(self, origin: str, through: int, digest: str) -> None:
        """Record that this replica's host has archived dots 1..``through``, with this digest."""
        self._redis.hset(self.keys.archived, origin, f"{through} {digest}")

    def forget_archived(self, origin: str) -> None:
        """Reset the archive position so that all uncompacted deltas are archived again."""
        self._redis.hdel(self.keys.archived, origin)

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        """Return the checksum of each dot's delta, or b"" if it is missing or compacted."""
        key, checksums = self.keys.deltas(origin), []
        for start in range(0, len(seqs), CHECKSUMS):
            batch = seqs[start : start + CHECKSUMS]
            checksums += self._redis.fcall_ro("wc_checksums", 1, key, *batch)
        return checksums

    def unapply(self, origin: str, seqs: Sequence[int]) -> int:
        """Remove disputed dots so that they are recounted, and return how many were removed.

        Dots that have been compacted into the base cannot be removed.
        """
        names = [*self.keys.results(origin), self.keys.stats]
        return int(self._redis.fcall("wc_forget", len(names), *names, origin, *seqs))

    def recheck(self, origin: str) -> int:
        """Remove dots whose counts have been lost and recompute the digest.

        Return the number of dots removed.
        """
        names = self.keys.results(origin)
        return int(self._redis.fcall("wc_recheck", len(names), *names, origin))

    def discard(
        self, origin: str, deltas: Sequence[int], negatives: Sequence[int], *, base: bool
    ) -> None:
        """Delete the given deltas and negatives, and optionally the base.

        Use this to remove corrupt data, and call ``recheck`` afterwards.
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
        """List the seqs of all stored deltas in order, including any that the base covers."""
        return sorted(map(int, self._redis.hkeys(self.keys.deltas(origin))))

    def trim(self, origin: str, seqs: Sequence[int]) -> None:
        """Delete the given deltas if they have been compacted into the base."""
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
        """Mark a revision of the origin's manifest as complete.

        ``total`` is the number of splits, including the ``retracted`` ones. Raises Rejected if the
        revision was already sealed with a different total.
        """
        args = [origin, revision, total, retracted]
        self._redis.fcall("wc_seal", 1, self.keys.manifest, *args)

    def keep_manifest(self, origin: str, revision: int, packed: bytes) -> None:
        """Store a copy of the origin's manifest, unless the stored copy is at least as new."""
        self._redis.fcall("wc_keep", 1, self.keys.files, origin, revision, packed)

    def mark_dead(self, origin: str, dead: dict[int, Any]) -> None:
        """Record splits that failed on another replica, unless they are already settled here.

        ``dead`` maps sequence numbers to errors.
        """
        keys = self.keys
        args: list[Any] = [origin]
        for seq, error in dead.items():
            args += (seq, json.dumps(error))
        names = [keys.dead, keys.applied(origin), keys.retracted(origin), keys.manifest]
        self._redis.fcall("wc_bury", len(names), *names, *args)

    def retry_dead(self, origin: str, attempt: int) -> int:
        """Clear an origin's failed splits from earlier attempts, and return how many there were.

        Late reports of those failures are ignored. See JobStatus for the current attempt number.
        """
        names = [self.keys.manifest, self.keys.dead, self.keys.errors]
        return int(self._redis.fcall("wc_revive", len(names), *names, origin, attempt))

    def keep_window(self, number: int, window: str) -> None:
        """Store the counts of a stream's window (wc/stream/windows.py), as JSON."""
        self._redis.hset(self.keys.windows, number, window)

    def windows(self) -> dict[int, Any]:
        """Return the stored windows, keyed by window number."""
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
        """Return which of the origin's dots are applied, retracted and compacted here."""
        return self._read_dots(origin)[0]

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        """Return an origin's dot sets and its packed base.

        They are read in one transaction, so the dot sets describe exactly what the base contains.
        """
        dots, base = self._read_dots(origin, ("GET", self.keys.base(origin)))
        return dots, base[0]

    def base_part(self, origin: str, start: int, end: int) -> bytes:
        """Read the slice ``[start:end]`` of an origin's base."""
        # GETRANGE's end index is inclusive, and -1 means the end of the value.
        return bytes(self._redis.getrange(self.keys.base(origin), start, end - 1)) if end else b""

    def _read_dots(self, origin: str, *more: tuple[str, ...]) -> tuple[DotSets, list[bytes | None]]:
        keys = self.keys
        pipe = self._redis.pipeline(transaction=True)
        pipe.hget(keys.bases, origin)
        for key in (keys.applied(origin), keys.retracted(origin), keys.taken(origin)):
            pipe.get(key)
        for command in more:
            pipe.execute_command(*command)
        base, applied, retracted, excluded, *values = pipe.execute()
        dots = DotSets(applied or b"", retracted or b"", excluded or b"", *_through(base))
        return dots, values

    def settled(self, origin: str, seqs: Sequence[int]) -> list[tuple[bool, bool]]:
        """Return an (is applied, is retracted) pair for each dot."""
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
        """Return each dot's delta, or None if it is missing or has been compacted."""
        return [stored and compressed.expand(stored) for stored in self.stored_deltas(origin, seqs)]

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Like ``deltas``, but without decompressing them."""
        return self._hmget(self.keys.deltas(origin), seqs)

    def negatives(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each retracted dot's delta, or None if the base does not include the dot."""
        found = self._hmget(self.keys.negatives(origin), seqs)
        return [stored and compressed.expand(stored) for stored in found]

    def contents(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each dot's delta from ``negatives``, falling back to ``deltas``."""
        pairs = zip(self.negatives(origin, seqs), self.deltas(origin, seqs), strict=True)
        return [inside if inside is not None else outside for inside, outside in pairs]

    def _hmget(self, key: str, seqs: Sequence[int]) -> list[bytes | None]:
        return list(self._redis.hmget(key, seqs)) if seqs else []

    def base_bytes(self, origin: str) -> int:
        """Return the size of the origin's base, in bytes."""
        return int(self._redis.strlen(self.keys.base(origin)))

    def delta_bytes(self, origins: Sequence[str]) -> dict[str, int]:
        """Estimate how many bytes each origin's uncompacted deltas use."""
        pipe = self._redis.pipeline(transaction=False)
        for origin in origins:
            pipe.memory_usage(self.keys.deltas(origin), samples=SAMPLES)
        return {origin: size or 0 for origin, size in zip(origins, pipe.execute(), strict=True)}

    def manifest_copy(self, origin: str) -> tuple[int, bytes] | None:
        """Return the origin's manifest as (revision, packed data), or None if not stored here."""
        packed, revision = self._redis.hmget(self.keys.files, [origin, f"{origin}/revision"])
        return None if packed is None else (int(revision), packed)

    def dead(self) -> dict[str, Any]:
        """Return the error for each failed split, keyed by "ORIGIN/seq"."""
        raw = self._redis.hgetall(self.keys.dead)
        return {dot.decode(): json.loads(error) for dot, error in raw.items()}

    def latencies(self) -> list[float]:
        """Return enqueue-to-commit latencies in seconds for recent splits queued on this host."""
        return [float(value) for value in self._redis.lrange(self.keys.latency, 0, -1)]

    def publish(
        self, publisher: str, tally: Tally, state: str, limit: int = 0, distinct: int | None = None
    ) -> Extent:
        """Atomically replace the published set with the tally's most frequent words.

        ``limit`` is the number of words to publish, or 0 for all of them. ``state`` is the digest
        of the dots in the tally, and is stored along with the extent. ``publisher`` identifies the
        caller. If the tally has already been truncated, pass the original number of words as
        ``distinct``.
        """
        return publication.publish(self._redis, self.keys, publisher, tally, state, limit, distinct)

    def note_published(self, state: str) -> Extent:
        """Mark the sorted set as complete for the digest ``state``.

        This is for jobs whose commits update the sorted set directly.
        """
        return publication.note(self._redis, self.keys, state)

    def extent(self) -> Extent | None:
        """Return how much of the result is published.

        Return None if nothing has been published or if an older version published it.
        """
        return self.published_counts([])[0]

    def published_counts(self, words: Sequence[str]) -> tuple[Extent | None, list[int | None]]:
        """Read the extent and each word's published count in a single transaction.

        The count is None for words that are not in the published set.
        """
        return publication.counts(self._redis, self.keys, words)

    def is_publishing(self, publisher: str) -> bool:
        """Return True if ``publisher`` is currently building a new sorted set."""
        return bool(self._redis.exists(self.keys.publishing(publisher)))

    def published_top(self, limit: int) -> list[tuple[str, int]]:
        """Return the top ``limit`` published words in descending order, or all if it is 0."""
        rows = self._redis.zrevrange(self.keys.counts, 0, limit - 1, withscores=True)
        return [(word.decode(), int(count)) for word, count in rows]

    def published(self) -> Iterator[tuple[str, int | float]]:
        """Yield all published words and counts. Fractional scores are returned as floats."""
        return publication.read(self._redis, self.keys)

    def offer_sum(self, state: str, packed: bytes, distinct: int) -> None:
        """Make a packed sum available to the other drivers.

        ``state`` is the digest of the dots in the sum. The sum may be limited to the most frequent
        words, so ``distinct`` gives the full number. The offer expires after a minute, even if this
        driver dies.
        """
        sum_offer.write(self._redis, self.keys.sum, state, packed, distinct)

    def offered_sum(self, state: str) -> tuple[bytes, int] | None:
        """Return the shared sum and its number of distinct words.

        Return None unless a sum was offered for exactly this ``state``.
        """
        return sum_offer.read(self._redis, self.keys.sum, state)

    def note_summing(self) -> None:
        """Send a heartbeat to show that this host's driver is still computing the sum."""
        sum_offer.beat(self._redis, self.keys.sum)

    def summing_beats(self) -> int:
        """Return the heartbeat counter that ``note_summing`` increments."""
        return int(self._redis.hget(self.keys.sum, "beats") or 0)

    def withdraw_sum(self) -> None:
        """Expire the shared sum in one second, giving current readers time to finish."""
        sum_offer.withdraw(self._redis, self.keys.sum)


def _through(note: bytes | None) -> tuple[int, str]:
    """Parse a "THROUGH DIGEST" value into a sequence number and a digest."""
    through, digest = note.decode().split() if note else ("0", NO_DIGEST)
    return int(through), digest
