"""ResultStore on Redis: typed calls of the functions in lua/."""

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

#: HSETNX stores deltas of LARGE_BYTES or more, because Lua would copy them as arguments. The
#: function then gets only their first HEAD_BYTES, with version and checksum (docs/formats.md).
LARGE_BYTES, HEAD_BYTES = 1 << 16, 20
#: Folded deltas that one call removes.
TRIM_DOTS = 200
#: Deltas whose checksums one call reads. Redis copies each delta whole for that.
CHECKSUMS = 100
#: Deltas whose memory Redis measures to estimate the memory of all.
SAMPLES = 50


class ResultStore:
    """One job's results on one replica."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        self._redis: Any = client
        self.keys = JobKeys(job)

    def commit(self, origin: str, commits: Iterable[Commit], *, settle: bool) -> list[bool]:
        """Apply dots. Return one bool a dot: True if it was new here, False for a duplicate.

        ``settle``, for the replica whose queue they came from, also ends their leases in the same
        step.
        """
        *contents, call = self._commit_commands(origin, commits, settle)
        if contents:
            # Large deltas first, then the function that applies them, in one transaction.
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
        """Return one command for each large delta, then the call of the function."""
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
        """Apply dots like ``commit``, but add the counts of each new dot to the sorted set in the
        same step, and store an empty delta for the dot. One call a dot."""
        return increments.commit(self._redis, self.keys, origin, commits, settle=settle)

    def increment(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add to the counts of the sorted set, in one round trip. This is the only call that is
        neither atomic nor repeatable: a repetition adds the counts again."""
        increments.add(self._redis, self.keys, counts)

    def apply(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> list[bool]:
        """Apply dots (seq, delta) of another replica. Return one bool a dot, like ``commit``."""
        return [bool(new) for new in self._call("wc_apply", origin, deltas)]

    def retract(self, origin: str, marks: Iterable[tuple[int, bytes]]) -> list[int]:
        """Retract dots: (seq, delta), or (seq, b"") for a dot that is not inside the base.

        Return one number a dot: 1 for a new retraction, 0 if it was retracted before, -1 if it is
        refused, because the dot is inside the base and the call has no delta for it.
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
        """Make ``base`` the origin's base. Return False if the present base covers as many dots.

        ``base`` is the sum of dots 1..through without the ``excluded`` ones (a bitmap), and
        ``digest`` the digest of dots 1..through. ``contained`` has the (seq, delta) of dots that
        are retracted here and that ``base`` still contains. Raises Rejected with BEHIND if the
        delta of such a dot is neither in ``contained`` nor on this replica.
        """
        staged = self.keys.staged(origin)
        names = [*self.keys.results(origin), staged]
        args = [origin, through, excluded, digest]
        for seq, delta in contained:
            args += (seq, delta)
        try:
            # The base is stored first, because Lua copies large arguments. One transaction, so that
            # no other client's base comes between.
            pipe = self._redis.pipeline(transaction=True)
            pipe.set(staged, base)
            pipe.fcall("wc_rebase", len(names), *names, *args)
            return bool(pipe.execute()[1])
        except (Rejected, redis.ResponseError):
            with suppress(Unavailable):
                self._redis.unlink(staged)
            raise

    def digest(self, origin: str) -> tuple[DotSets, str]:
        """Return ``dot_sets`` and the digest of these dots. Both are read in one transaction."""
        dots, (digest,) = self._read_dots(origin, ("HGET", self.keys.digest, origin))
        return dots, digest.decode() if digest else NO_DIGEST

    def archived(self, origin: str) -> tuple[int, str]:
        """Return the n up to which this replica's host needs the origin's deltas no more, and the
        digest of dots 1..n: as ``note_archived`` said, or the base's if that goes further."""
        notes = (self._redis.hget(key, origin) for key in (self.keys.archived, self.keys.bases))
        return max(map(_through, notes))

    def note_archived(self, origin: str, through: int, digest: str) -> None:
        """Record that this replica's host has archived dots 1..``through``, with this digest."""
        self._redis.hset(self.keys.archived, origin, f"{through} {digest}")

    def forget_archived(self, origin: str) -> None:
        """Have the replica's host archive the origin's deltas above the base again."""
        self._redis.hdel(self.keys.archived, origin)

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        """Return the checksum of each dot's delta; b"" if the replica has no separate delta."""
        key, checksums = self.keys.deltas(origin), []
        for start in range(0, len(seqs), CHECKSUMS):
            batch = seqs[start : start + CHECKSUMS]
            checksums += self._redis.fcall_ro("wc_checksums", 1, key, *batch)
        return checksums

    def unapply(self, origin: str, seqs: Sequence[int]) -> int:
        """Unapply disputed dots, so that they are counted again. Return their number. Dots inside
        the base stay."""
        names = [*self.keys.results(origin), self.keys.stats]
        return int(self._redis.fcall("wc_forget", len(names), *names, origin, *seqs))

    def recheck(self, origin: str) -> int:
        """Unapply dots whose counts the replica has lost, and compute the digest anew. Return the
        number of these dots."""
        names = self.keys.results(origin)
        return int(self._redis.fcall("wc_recheck", len(names), *names, origin))

    def discard(
        self, origin: str, deltas: Sequence[int], negatives: Sequence[int], *, base: bool
    ) -> None:
        """Remove damaged counts: of these dots, and the ``base``. Call ``recheck`` afterwards."""
        pipe = self._redis.pipeline(transaction=True)
        if deltas:
            pipe.hdel(self.keys.deltas(origin), *deltas)
        if negatives:
            pipe.hdel(self.keys.negatives(origin), *negatives)
        if base:
            pipe.unlink(self.keys.base(origin))
        pipe.execute()

    def delta_seqs(self, origin: str) -> list[int]:
        """Return the dots with a separate delta here, ascending. The base may cover some."""
        return sorted(map(int, self._redis.hkeys(self.keys.deltas(origin))))

    def trim(self, origin: str, seqs: Sequence[int]) -> None:
        """Remove the deltas of those of these dots that the base covers."""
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
        """Declare a revision of the origin's manifest complete: ``total`` splits, ``retracted`` of
        them retracted. Raises Rejected if that revision is sealed with another total."""
        args = [origin, revision, total, retracted]
        self._redis.fcall("wc_seal", 1, self.keys.manifest, *args)

    def keep_manifest(self, origin: str, revision: int, packed: bytes) -> None:
        """Store a copy of the origin's manifest, unless this or a later revision is stored."""
        self._redis.fcall("wc_keep", 1, self.keys.files, origin, revision, packed)

    def mark_dead(self, origin: str, dead: dict[int, Any]) -> None:
        """Mark splits as dead that were given up elsewhere, {seq: error}, unless they are settled
        here."""
        keys = self.keys
        args: list[Any] = [origin]
        for seq, error in dead.items():
            args += (seq, json.dumps(error))
        names = [keys.dead, keys.applied(origin), keys.retracted(origin), keys.manifest]
        self._redis.fcall("wc_bury", len(names), *names, *args)

    def retry_dead(self, origin: str, attempt: int) -> int:
        """Remove the origin's dead splits of earlier attempts, with their errors. Return their
        number. Later reports of these deaths are ignored. JobStatus has the latest attempt."""
        names = [self.keys.manifest, self.keys.dead, self.keys.errors]
        return int(self._redis.fcall("wc_revive", len(names), *names, origin, attempt))

    def keep_window(self, number: int, window: str) -> None:
        """Store the counts of a stream's window (wc/stream/windows.py), as JSON."""
        self._redis.hset(self.keys.windows, number, window)

    def windows(self) -> dict[int, Any]:
        """Return the stored windows, by number."""
        raw = self._redis.hgetall(self.keys.windows)
        return {int(number): json.loads(window) for number, window in raw.items()}

    def window_numbers(self) -> set[int]:
        """Return the numbers of the stored windows."""
        return set(map(int, self._redis.hkeys(self.keys.windows)))

    def packed_windows(self, numbers: Sequence[int]) -> list[bytes | None]:
        """Return these windows as they are stored, None for a missing one."""
        return self._hmget(self.keys.windows, numbers)

    def note_stopped(self) -> None:
        """Mark that the driver of this replica's host sends no more splits of the stream."""
        self._redis.hset(self.keys.stats, "stopped", 1)

    def note_waste(self, seconds: float) -> None:
        """Add to the time spent on duplicates: splits that another worker had committed first."""
        self._redis.hincrby(self.keys.stats, "wasted_ms", round(seconds * 1000))

    def status(self, origins: Sequence[str]) -> JobStatus:
        """Return the job's totals, digests and statistics on this replica."""
        return status.parse(self._redis.fcall_ro(*self.status_call(origins)))

    def status_call(self, origins: Sequence[str]) -> tuple[Any, ...]:
        """Return the arguments of the call that reads ``status``."""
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
        """Return the origin's dots on this replica: applied, retracted, and inside the base."""
        return self._read_dots(origin)[0]

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        """Return ``dot_sets`` and the base, packed as a delta. Both are read in one transaction, so
        that the dot sets tell exactly which dots the base contains."""
        dots, base = self._read_dots(origin, ("GET", self.keys.base(origin)))
        return dots, base[0]

    def base_part(self, origin: str, start: int, end: int) -> bytes:
        """Return the base's bytes from ``start`` up to but not including ``end``, or up to its end
        if that comes first."""
        # GETRANGE includes the last index, and takes -1 for the end of the value.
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
        """Return (applied here, retracted here) for each dot."""
        # Splits that are claimed together are neighbours: read only a piece of each bitmap.
        first, last = min(seqs) // 8, max(seqs) // 8
        pipe = self._redis.pipeline(transaction=False)
        for key in (self.keys.applied(origin), self.keys.retracted(origin)):
            pipe.getrange(key, first, last)
        pieces = pipe.execute()
        bits = [seq - 8 * first for seq in seqs]
        applied, retracted = ([bitmap.contains(piece, bit) for bit in bits] for piece in pieces)
        return list(zip(applied, retracted, strict=True))

    def deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each dot's delta; None if it is not here, or only inside the base."""
        return [stored and compressed.expand(stored) for stored in self.stored_deltas(origin, seqs)]

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return what ``deltas`` does, but leave compressed deltas as they are."""
        return self._hmget(self.keys.deltas(origin), seqs)

    def negatives(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each retracted dot's delta if the base contains the dot, else None."""
        found = self._hmget(self.keys.negatives(origin), seqs)
        return [stored and compressed.expand(stored) for stored in found]

    def contents(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each dot's delta from ``negatives``, else from ``deltas``."""
        pairs = zip(self.negatives(origin, seqs), self.deltas(origin, seqs), strict=True)
        return [inside if inside is not None else outside for inside, outside in pairs]

    def _hmget(self, key: str, seqs: Sequence[int]) -> list[bytes | None]:
        return list(self._redis.hmget(key, seqs)) if seqs else []

    def base_bytes(self, origin: str) -> int:
        """Return the size of the origin's base, in bytes."""
        return int(self._redis.strlen(self.keys.base(origin)))

    def delta_bytes(self, origins: Sequence[str]) -> dict[str, int]:
        """Estimate the memory of each origin's separate deltas, in bytes."""
        pipe = self._redis.pipeline(transaction=False)
        for origin in origins:
            pipe.memory_usage(self.keys.deltas(origin), samples=SAMPLES)
        return {origin: size or 0 for origin, size in zip(origins, pipe.execute(), strict=True)}

    def manifest_copy(self, origin: str) -> tuple[int, bytes] | None:
        """Return the revision and the packed copy of the origin's manifest; None without a copy."""
        packed, revision = self._redis.hmget(self.keys.files, [origin, f"{origin}/revision"])
        return None if packed is None else (int(revision), packed)

    def dead(self) -> dict[str, Any]:
        """Return {ORIGIN/seq: error} of the dead splits."""
        raw = self._redis.hgetall(self.keys.dead)
        return {dot.decode(): json.loads(error) for dot, error in raw.items()}

    def latencies(self) -> list[float]:
        """Return the latencies, from enqueue to commit, of the latest splits of this host's queues,
        in seconds."""
        return [float(value) for value in self._redis.lrange(self.keys.latency, 0, -1)]

    def publish(
        self, publisher: str, tally: Tally, state: str, limit: int = 0, distinct: int | None = None
    ) -> Extent:
        """Replace the sorted set by the tally's ``limit`` most frequent words (0: all), and store
        its extent and ``state``, the digest of the tally's dots. Readers see the old or new set.

        ``publisher`` is a name. ``distinct`` is the number of all words, if the tally has only the
        most frequent ones.
        """
        return publication.publish(self._redis, self.keys, publisher, tally, state, limit, distinct)

    def note_published(self, state: str) -> Extent:
        """Record that the sorted set, filled by commits, has all words of the dots with the digest
        ``state``."""
        return publication.note(self._redis, self.keys, state)

    def extent(self) -> Extent | None:
        """Return the publication's extent; None if there is no publication, or an earlier version
        wrote it."""
        return self.published_counts([])[0]

    def published_counts(self, words: Sequence[str]) -> tuple[Extent | None, list[int | None]]:
        """Return ``extent`` and the published count of each word, None for an absent one. All are
        read in one transaction."""
        return publication.counts(self._redis, self.keys, words)

    def is_publishing(self, publisher: str) -> bool:
        """Return True while ``publisher`` fills the next sorted set."""
        return bool(self._redis.exists(self.keys.publishing(publisher)))

    def published_top(self, limit: int) -> list[tuple[str, int]]:
        """Return the ``limit`` most frequent published words (0: all), in descending order."""
        rows = self._redis.zrevrange(self.keys.counts, 0, limit - 1, withscores=True)
        return [(word.decode(), int(count)) for word, count in rows]

    def published(self) -> Iterator[tuple[str, int | float]]:
        """Yield all published words, read in slices. A score that is no whole number is a float."""
        return publication.read(self._redis, self.keys)

    def offer_sum(self, state: str, packed: bytes, distinct: int) -> None:
        """Offer the packed sum of the dots with the digest ``state``, or its most frequent words.

        ``distinct`` is the number of all words. The offer expires after a minute, also if the
        driver that made it dies.
        """
        sum_offer.write(self._redis, self.keys.sum, state, packed, distinct)

    def offered_sum(self, state: str) -> tuple[bytes, int] | None:
        """Return the packed sum offered for exactly this ``state``, and the number of distinct
        words; None without an offer."""
        return sum_offer.read(self._redis, self.keys.sum, state)

    def note_summing(self) -> None:
        """Show the other drivers that the one of this replica's host still works on the sum."""
        sum_offer.beat(self._redis, self.keys.sum)

    def summing_beats(self) -> int:
        """Return a number that grows with each ``note_summing``."""
        return int(self._redis.hget(self.keys.sum, "beats") or 0)

    def withdraw_sum(self) -> None:
        """Let the offer expire in one second, so that drivers that are reading it can finish."""
        sum_offer.withdraw(self._redis, self.keys.sum)


def _through(note: bytes | None) -> tuple[int, str]:
    """Parse "THROUGH DIGEST": the last of the dots 1..through, and their digest."""
    through, digest = note.decode().split() if note else ("0", NO_DIGEST)
    return int(through), digest
