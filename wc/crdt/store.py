"""Read and write a counter on one replica.

This is a thin layer over the functions in lua/. Every method is safe to retry. It raises
Unavailable if the replica does not respond, or the subclass Rejected if it returns an error.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any, NamedTuple

import redis
from redis.client import Pipeline

from wc.counts import compressed
from wc.crdt import bitmap, status
from wc.crdt.batching import slices
from wc.crdt.counter_keys import CounterKeys
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import NO_DIGEST, ReplicaJobStatus
from wc.errors import Rejected, Unavailable
from wc.protocol.job_progress import SplitError

#: The number of compacted deltas to delete per call.
TRIM_DOTS = 200
#: The number of checksums to read per call. Redis copies the whole delta to read each one.
CHECKSUMS = 100

#: What `CounterStore.retract` returns for a dot that it retracted, and for one that it cannot
#: retract without the dot's delta.
NEWLY_RETRACTED = 1
NEEDS_DELTA = -1

#: Pairs of a sequence number and that dot's delta.
Deltas = Iterable[tuple[int, bytes]]


class StoredManifest(NamedTuple):
    """A replica's copy of an origin's manifest."""

    revision: int
    packed: bytes


class CounterStore:
    """The copy of a job's counter that one replica holds."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        self._redis: Any = client
        self.job = job
        self.keys = CounterKeys(job)

    # Merging (lua/merge.lua).

    def apply(self, origin: str, deltas: Deltas) -> list[bool]:
        """Add dots to P. Return True for each new dot, and False for each duplicate."""
        reply = self._call("wc_apply", self.keys.results(origin), origin, *chain(*deltas))
        return [bool(new) for new in reply]

    def retract(self, origin: str, deltas: Deltas) -> list[int]:
        """Add dots to N. A dot's delta may be empty, unless the base covers the dot.

        For each dot, return NEWLY_RETRACTED, NEEDS_DELTA, or 0 if it was already retracted.
        """
        return list(self._call("wc_retract", self.keys.results(origin), origin, *chain(*deltas)))

    # Reading dots.

    def dot_sets(self, origin: str) -> DotSets:
        """Return an origin's applied, retracted and compacted dots."""
        dots, _ = self._read_dots(origin)
        return dots

    def digest(self, origin: str) -> tuple[DotSets, str]:
        """Return an origin's dots and their digest, as of the same moment."""
        dots, (digest,) = self._read_dots(origin, ("HGET", self.keys.digest, origin))
        return dots, digest.decode() if digest else NO_DIGEST

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        """Return an origin's dots and its base, as of the same moment."""
        dots, (base,) = self._read_dots(origin, ("GET", self.keys.base(origin)))
        return dots, base

    def snapshot(
        self, origins: Sequence[str], more: Callable[[Pipeline], None] | None = None
    ) -> tuple[ReplicaJobStatus, dict[str, DotSets], Iterator[Any]]:
        """Return the status and each origin's dots, as of the same moment.

        ``more`` can add commands to the transaction, whose replies are returned as the third item.
        """
        pipe = self._redis.pipeline(transaction=True)
        pipe.fcall_ro(*self.status_call(origins))
        for origin in origins:
            self._queue_dots(pipe, origin)
        if more:
            more(pipe)

        replies = iter(pipe.execute())
        job_status = status.parse(next(replies))
        dots = {origin: self._take_dots(replies) for origin in origins}
        return job_status, dots, replies

    def _read_dots(self, origin: str, *more: tuple[str, ...]) -> tuple[DotSets, list[Any]]:
        """Return an origin's dots, and the replies to ``more`` commands in the same transaction."""
        pipe = self._redis.pipeline(transaction=True)
        self._queue_dots(pipe, origin)
        for command in more:
            pipe.execute_command(*command)
        replies = iter(pipe.execute())
        return self._take_dots(replies), list(replies)

    def _queue_dots(self, pipe: Pipeline, origin: str) -> None:
        """Add the commands whose replies ``_take_dots`` consumes to a pipeline."""
        keys = self.keys
        pipe.hget(keys.bases, origin)
        for key in (keys.applied(origin), keys.retracted(origin), keys.taken(origin)):
            pipe.get(key)

    def _take_dots(self, replies: Iterator[Any]) -> DotSets:
        base_note, applied, retracted, excluded = islice(replies, 4)
        through, base_digest = _parse_through(base_note)
        return DotSets(applied or b"", retracted or b"", excluded or b"", through, base_digest)

    # Reading counts. The lists contain None for each delta that the replica does not have.

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return deltas as they are stored, which may be compressed."""
        return self._hmget(self.keys.deltas(origin), seqs)

    def deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return deltas, ready to be added up."""
        return expanded(self.stored_deltas(origin, seqs))

    def negatives(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return the deltas of retracted dots that must be subtracted from the base."""
        return expanded(self._hmget(self.keys.negatives(origin), seqs))

    def contents(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return deltas from either place, trying ``negatives`` first and then ``deltas``."""
        pairs = zip(self.negatives(origin, seqs), self.deltas(origin, seqs), strict=True)
        return [delta if negative is None else negative for negative, delta in pairs]

    def base_part(self, origin: str, start: int, end: int) -> bytes:
        """Return the bytes ``[start:end]`` of an origin's base."""
        if end == 0:
            return b""  # GETRANGE's end index is inclusive, and -1 would mean the end of the value
        return bytes(self._redis.getrange(self.keys.base(origin), start, end - 1))

    def base_bytes(self, origin: str) -> int:
        """Return the size of an origin's base in bytes."""
        return int(self._redis.strlen(self.keys.base(origin)))

    # Compaction (lua/compaction.lua).

    def rebase(
        self,
        origin: str,
        base: bytes,
        through: int,
        excluded: bytes,
        digest: str,
        negatives: Deltas = (),
    ) -> bool:
        """Replace an origin's base. Return False if the replica has this base, or a longer one.

        - ``base``: the summed counts of dots 1 to ``through``.
        - ``excluded``: a bitmap of the dots whose counts were left out of that sum.
        - ``digest``: the digest of dots 1 to ``through``, including the excluded dots.
        - ``negatives``: the (seq, delta) pairs to subtract from the sum. The replica needs a delta
          for each dot in the sum that it has retracted.

        Raises Rejected with the code BEHIND if a needed delta is neither passed nor already stored.
        """
        staging_key = self.keys.staged(origin)
        keys = [*self.keys.results(origin), staging_key]
        args: list[str | int | bytes] = [origin, through, excluded, digest]
        for seq, delta in negatives:
            args += [seq, delta]

        try:
            # Pass the base in a key, to avoid copying it into Lua. The transaction stops other
            # clients from overwriting the key before wc_rebase runs.
            pipe = self._redis.pipeline(transaction=True)
            pipe.set(staging_key, base)
            pipe.fcall("wc_rebase", len(keys), *keys, *args)
            _, was_replaced = pipe.execute()
            return bool(was_replaced)
        except (Rejected, redis.ResponseError):
            with suppress(Unavailable):
                self._redis.unlink(staging_key)
            raise

    def delta_seqs(self, origin: str) -> list[int]:
        """List the stored deltas in order, including any that are compacted but not yet trimmed."""
        return sorted(map(int, self._redis.hkeys(self.keys.deltas(origin))))

    def trim(self, origin: str, seqs: Sequence[int]) -> None:
        """Delete these deltas, provided that the base covers them."""
        for batch in slices(seqs, TRIM_DOTS):
            self._call("wc_trim", self.keys.results(origin), origin, *batch)

    def archived(self, origin: str) -> tuple[int, str]:
        """Return how many of an origin's dots this replica's host has archived, and their digest.

        Compacted dots count as archived, even if ``note_archived`` has not recorded them.
        """
        archived = _parse_through(self._redis.hget(self.keys.archived, origin))
        compacted = _parse_through(self._redis.hget(self.keys.bases, origin))
        return max(archived, compacted)

    def note_archived(self, origin: str, through: int, digest: str) -> None:
        """Record that this replica's host has archived dots 1 to ``through``, and their digest."""
        self._redis.hset(self.keys.archived, origin, f"{through} {digest}")

    def forget_archived(self, origin: str) -> None:
        """Forget which dots were archived, so that the uncompacted ones are archived again."""
        self._redis.hdel(self.keys.archived, origin)

    # Finding and removing bad counts (lua/removal.lua).

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        """Return the checksum of each delta, or b"" if the replica does not have it."""
        key = self.keys.deltas(origin)
        checksums = []
        for batch in slices(seqs, CHECKSUMS):
            checksums += self._redis.fcall_ro("wc_checksums", 1, key, *batch)
        return checksums

    def lost_deltas(self, origin: str) -> int:
        """Count the dots in P that are neither compacted nor stored as deltas.

        This lists every delta. ``status`` is cheaper because it only compares their number, but a
        delta that is left over from an interrupted compaction can then hide a lost one.
        """
        dots, (stored_seqs,) = self._read_dots(origin, ("HKEYS", self.keys.deltas(origin)))
        stored = bitmap.from_members(int(seq) for seq in stored_seqs)
        uncompacted = bitmap.difference(dots.applied, dots.in_base)
        return bitmap.count(bitmap.difference(uncompacted, stored))

    def unapply(self, origin: str, seqs: Sequence[int]) -> int:
        """Remove dots from P unless they are compacted, and return how many were removed."""
        names = [*self.keys.results(origin), self.keys.stats]
        return int(self._call("wc_forget", names, origin, *seqs))

    def recheck(self, origin: str) -> int:
        """Rebuild P, N and the digest from the stored counts. Return how many dots were lost."""
        return int(self._call("wc_recheck", self.keys.results(origin), origin))

    def discard(
        self,
        origin: str,
        deltas: Sequence[int] = (),
        negatives: Sequence[int] = (),
        *,
        base: bool = False,
    ) -> int:
        """Delete corrupt deltas, negatives or the base, and return the result of ``recheck``."""
        pipe = self._redis.pipeline(transaction=True)
        if deltas:
            pipe.hdel(self.keys.deltas(origin), *deltas)
        if negatives:
            pipe.hdel(self.keys.negatives(origin), *negatives)
        if base:
            pipe.unlink(self.keys.base(origin))
        pipe.execute()
        return self.recheck(origin)

    # Metadata (lua/metadata.lua).

    def status(self, origins: Sequence[str]) -> ReplicaJobStatus:
        """Return a summary of this replica, including its digests and its numbers of dots."""
        return status.parse(self._redis.fcall_ro(*self.status_call(origins)))

    def status_call(self, origins: Sequence[str]) -> tuple[str | int, ...]:
        """Build the FCALL arguments for wc_status, with the keys in the order that it expects."""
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

    def seal(self, origin: str, revision: int, total: int, retracted: int) -> None:
        """Record how many splits a revision of a manifest has, and how many of them it retracts.

        Raises Rejected if the revision was already sealed with a different total.
        """
        self._call("wc_seal", [self.keys.manifest], origin, revision, total, retracted)

    def keep_manifest(self, origin: str, revision: int, packed: bytes) -> None:
        """Store a copy of an origin's manifest, replacing only an older revision."""
        self._call("wc_keep", [self.keys.files], origin, revision, packed)

    def manifest_copy(self, origin: str) -> StoredManifest | None:
        """Return this replica's copy of an origin's manifest, or None if it has none."""
        packed, revision = self._redis.hmget(self.keys.files, [origin, f"{origin}/revision"])
        return None if packed is None else StoredManifest(int(revision), packed)

    def dead(self) -> dict[str, SplitError]:
        """Return the error for each failed split, keyed by "ORIGIN/seq"."""
        raw = self._redis.hgetall(self.keys.dead)
        return {dot.decode(): json.loads(error) for dot, error in raw.items()}

    def mark_dead(self, origin: str, dead: dict[int, SplitError]) -> None:
        """Record the errors of failed splits, unless they have been applied or retracted here."""
        keys = self.keys
        errors = chain.from_iterable((seq, json.dumps(error)) for seq, error in dead.items())
        names = [keys.dead, keys.applied(origin), keys.retracted(origin), keys.manifest]
        self._call("wc_bury", names, origin, *errors)

    def retry_dead(self, origin: str, attempt: int) -> int:
        """Clear an origin's failures from before ``attempt``, and return how many there were.

        If one of those failures is reported again later, it is ignored.
        """
        names = [self.keys.manifest, self.keys.dead, self.keys.errors]
        return int(self._call("wc_revive", names, origin, attempt))

    def _call(self, function: str, keys: Sequence[str], *args: object) -> Any:
        return self._redis.fcall(function, len(keys), *keys, *args)

    def _hmget(self, key: str, seqs: Sequence[int]) -> list[bytes | None]:
        return list(self._redis.hmget(key, seqs)) if seqs else []


def expanded(deltas: Iterable[bytes | None]) -> list[bytes | None]:
    """Decompress stored deltas, keeping the None that stands for each missing one."""
    return [None if stored is None else compressed.expand(stored) for stored in deltas]


def _parse_through(note: bytes | None) -> tuple[int, str]:
    """Parse a sequence number and a digest that are separated by a space."""
    if not note:
        return 0, NO_DIGEST
    through, digest = note.decode().split()
    return int(through), digest
