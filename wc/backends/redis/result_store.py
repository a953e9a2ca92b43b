"""Read and write a job's results on one replica: the counts of its splits, and their metadata.

This is the last step in Python before Redis. Most writes call a function in wc/backends/lua/:

- ``commit``, from a worker (wc/worker/committer.py), calls `wc_commit` in commit.lua.
- ``apply`` and ``retract``, mostly from read repair (wc/replication/read_repair.py), call
  `wc_apply` and `wc_retract` in merge.lua.
- ``rebase`` and ``trim`` (wc/replication/compaction.py) call the functions in compaction.lua.
- Writes of metadata, such as manifests and failed splits, mostly go through job.lua.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

import redis

from wc.backends.backend_types import Commit, Extent, Rejected, Unavailable
from wc.backends.redis.job_registry import batches
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.publication import Publication
from wc.counts import compressed
from wc.counts.tally import new_tally
from wc.crdt import bitmap, status
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import NO_DIGEST, JobStatus

#: Deltas of LARGE_BYTES or more are stored with HSETNX to avoid copying them into Lua. The function
#: only receives the first HEAD_BYTES, which hold the version and checksum.
LARGE_BYTES, HEAD_BYTES = 1 << 16, 20
#: The number of compacted deltas to delete per call.
TRIM_DOTS = 200
#: The number of checksums to read per call. Redis copies the whole delta to read each one.
CHECKSUMS = 100
#: The number of deltas that Redis samples to estimate memory usage.
SAMPLES = 50


@dataclass(frozen=True)
class ReplicaReading:
    """A job's state on one replica at a single moment.

    Workers keep committing between round trips, so the replies to separate calls describe different
    sets of splits. Figures that are shown together must therefore come from one ReplicaReading.

    - ``dots``: the splits that the replica holds, by origin.
    - ``extent``: how much of the result is published (see ResultStore.extent).
    - ``published``: the published counts that were asked for. Unpublished words are left out.
    """

    status: JobStatus
    dots: dict[str, DotSets]
    extent: Extent | None
    published: dict[str, int]

    def lists_top(self, limit: int, job_limit: int) -> bool:
        """Return True if the published counts include the top ``limit`` words, or all if it is 0.

        ``job_limit`` is the number of words that the job publishes, or 0 for all of them.
        """
        if self.extent is None:  # older versions do not store an extent
            return not job_limit or 0 < limit <= job_limit
        return self.extent.complete or 0 < limit <= self.extent.words


class ResultStore(Publication):
    """One job's results on one replica. The base class covers the published counts."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        self._redis: Any = client
        self.keys = JobKeys(job)

    # Commits.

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
        names = [*keys.commit(origin), keys.injected(origin), keys.histogram]
        return [*commands, ("FCALL", "wc_commit", len(names), *names, *args)]

    def commit_increments(
        self, origin: str, commits: Iterable[Commit], *, settle: bool
    ) -> list[bool]:
        """Like ``commit``, but add each new split's counts directly to the published totals.

        This makes one atomic call per split. An empty placeholder is stored instead of the split's
        own counts. See docs/how-to/experiments.md.
        """
        names, empty = [*self.keys.commit(origin), self.keys.counts], new_tally().pack()
        new = []
        for seq, entry, delta in commits:
            tally = new_tally()
            tally.add(delta)
            args: list[Any] = [origin, seq, entry if settle else "", empty]
            for word, count in tally.items():
                args += (count, word)
            new.append(bool(self._redis.fcall("wc_commit_increments", len(names), *names, *args)))
        return new

    # Merging splits from other replicas.

    def apply(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> list[bool]:
        """Store splits copied from another replica, and return whether each one was new.

        ``deltas`` contains (sequence number, packed counts) pairs.
        """
        return [bool(new) for new in self._merge("wc_apply", origin, deltas)]

    def retract(self, origin: str, marks: Iterable[tuple[int, bytes]]) -> list[int]:
        """Subtract splits from the job's result.

        ``marks`` contains (sequence number, packed counts) pairs. The counts are required only for
        splits that have been compacted, and may otherwise be empty.

        For each split, return 1 if this call retracted it, 0 if it was already retracted, or -1 if
        its counts were required but missing.
        """
        return self._merge("wc_retract", origin, marks)

    def _merge(self, function: str, origin: str, pairs: Iterable[tuple[int, bytes]]) -> list[int]:
        names = self.keys.results(origin)
        args = [origin, *chain.from_iterable(pairs)]
        return [int(result) for result in self._redis.fcall(function, len(names), *names, *args)]

    # Compaction.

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
        args = [origin, through, excluded, digest, *chain.from_iterable(contained)]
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

    def delta_seqs(self, origin: str) -> list[int]:
        """Return the sorted sequence numbers of the splits whose individual counts are stored.

        The list can include splits that have already been compacted.
        """
        return sorted(map(int, self._redis.hkeys(self.keys.deltas(origin))))

    def trim(self, origin: str, seqs: Sequence[int]) -> None:
        """Delete the individual counts of the given splits, provided they have been compacted."""
        names = self.keys.results(origin)
        for batch in batches(seqs, TRIM_DOTS):
            self._redis.fcall("wc_trim", len(names), *names, origin, *batch)

    def archived(self, origin: str) -> tuple[int, str]:
        """Return how many of host ``origin``'s splits are archived here, and their digest.

        A result of n means that this host no longer needs the individual counts of splits 1 to n.
        Compacted splits count as archived, even if ``note_archived`` has not recorded them.
        """
        notes = (self._redis.hget(key, origin) for key in (self.keys.archived, self.keys.bases))
        return max(map(_parse_through, notes))

    def note_archived(self, origin: str, through: int, digest: str) -> None:
        """Record that this replica's host has archived splits 1 to ``through``.

        ``digest`` is the digest of those splits.
        """
        self._redis.hset(self.keys.archived, origin, f"{through} {digest}")

    def forget_archived(self, origin: str) -> None:
        """Forget which splits were archived, so that all uncompacted splits are archived again."""
        self._redis.hdel(self.keys.archived, origin)

    # Finding and removing bad counts.

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        """Return the checksum of each split's counts, or b"" for a missing or compacted split."""
        key, checksums = self.keys.deltas(origin), []
        for batch in batches(seqs, CHECKSUMS):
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

    # Reading the job's state.

    def status(self, origins: Sequence[str]) -> JobStatus:
        """Return the job's totals, digests and statistics on this replica."""
        return status.parse(self._redis.fcall_ro(*self.status_call(origins)))

    def read(
        self, origins: Sequence[str], words: Sequence[str] = (), *, top: int | None = None
    ) -> ReplicaReading:
        """Return the job's status, splits and published counts, all as of the same moment.

        Pass either the ``words`` whose published counts you need, or the number of most frequent
        words as ``top`` (0 for all of them).
        """
        pipe = self._redis.pipeline(transaction=True)
        pipe.fcall_ro(*self.status_call(origins))
        for origin in origins:
            self._queue_dots(pipe, origin)
        self._queue_extent(pipe)
        if words:
            pipe.zmscore(self.keys.counts, words)
        elif top is not None:
            pipe.zrevrange(self.keys.counts, 0, top - 1, withscores=True)
        replies = iter(pipe.execute())
        job_status = status.parse(next(replies))
        dots = {origin: _take_dots(replies) for origin in origins}
        extent = self._take_extent(replies)
        rows: list[Any] = next(replies, [])
        scores = zip(words, rows, strict=True) if words else ((w.decode(), n) for w, n in rows)
        return ReplicaReading(
            job_status, dots, extent, {w: int(n) for w, n in scores if n is not None}
        )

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

    def digest(self, origin: str) -> tuple[DotSets, str]:
        """Read the state of a host's splits, and their digest, in a single transaction."""
        dots, (digest,) = self._read_dots(origin, ("HGET", self.keys.digest, origin))
        return dots, digest.decode() if digest else NO_DIGEST

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        """Return the state of a host's splits, and the combined counts of its compacted splits.

        Both are read in one transaction, so the state shows exactly which splits the counts
        include.
        """
        dots, base = self._read_dots(origin, ("GET", self.keys.base(origin)))
        return dots, base[0]

    def _read_dots(self, origin: str, *more: tuple[str, ...]) -> tuple[DotSets, list[bytes | None]]:
        pipe = self._redis.pipeline(transaction=True)
        self._queue_dots(pipe, origin)
        for command in more:
            pipe.execute_command(*command)
        replies = iter(pipe.execute())
        return _take_dots(replies), list(replies)

    def _queue_dots(self, pipe: Any, origin: str) -> None:
        """Add the commands whose replies ``_take_dots`` consumes to a pipeline."""
        keys = self.keys
        pipe.hget(keys.bases, origin)
        for key in (keys.applied(origin), keys.retracted(origin), keys.taken(origin)):
            pipe.get(key)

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

    # Reading counts.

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

    def base_part(self, origin: str, start: int, end: int) -> bytes:
        """Read the bytes ``[start:end]`` of the compacted counts for host ``origin``."""
        # GETRANGE's end index is inclusive, and -1 means the end of the value.
        return bytes(self._redis.getrange(self.keys.base(origin), start, end - 1)) if end else b""

    def base_bytes(self, origin: str) -> int:
        """Return the size in bytes of the compacted counts for host ``origin``."""
        return int(self._redis.strlen(self.keys.base(origin)))

    def delta_bytes(self, origins: Sequence[str]) -> dict[str, int]:
        """Estimate the memory used by each host's uncompacted splits, in bytes."""
        pipe = self._redis.pipeline(transaction=False)
        for origin in origins:
            pipe.memory_usage(self.keys.deltas(origin), samples=SAMPLES)
        return {origin: size or 0 for origin, size in zip(origins, pipe.execute(), strict=True)}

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
        errors = chain.from_iterable((seq, json.dumps(error)) for seq, error in dead.items())
        names = [keys.dead, keys.applied(origin), keys.retracted(origin), keys.manifest]
        self._redis.fcall("wc_bury", len(names), *names, origin, *errors)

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
        return self._hmget(self.keys.windows, numbers)

    # Notes about records (wc/replication/record_notes.py).

    def keep_notes(self, notes: dict[str, bytes]) -> None:
        """Store the encoded notes of some splits, keyed by "ORIGIN/seq"."""
        self._redis.hset(self.keys.notes, mapping=notes)

    def notes(self) -> dict[str, bytes]:
        """Return the encoded notes that this replica has, keyed by "ORIGIN/seq"."""
        return {dot.decode(): one for dot, one in self._redis.hgetall(self.keys.notes).items()}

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


def _take_dots(replies: Iterator[Any]) -> DotSets:
    base, applied, retracted, excluded = islice(replies, 4)
    return DotSets(applied or b"", retracted or b"", excluded or b"", *_parse_through(base))


def _parse_through(note: bytes | None) -> tuple[int, str]:
    """Parse a sequence number and a digest that are separated by a space."""
    through, digest = note.decode().split() if note else ("0", NO_DIGEST)
    return int(through), digest
