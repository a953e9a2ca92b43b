"""A job's results on one replica: its counter (wc/crdt/store.py), and what a cluster adds to it.

``commit``, from a worker (wc/worker/committer.py), calls `wc_commit` in wc/backends/lua/commit.lua.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import redis
from redis.client import Pipeline

from wc.backends.backend_types import Argument, Command, Commit, Extent
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.publication import Publication
from wc.counts.tally import new_tally, tally_of
from wc.crdt import bitmap
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import ReplicaJobStatus
from wc.protocol.replies import Window

#: Deltas of this size or more are stored with HSETNX, to avoid copying them into Lua.
LARGE_BYTES = 1 << 16
#: The function only receives this much of a large delta, which covers its version and checksum.
HEAD_BYTES = 20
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

    status: ReplicaJobStatus
    dots: dict[str, DotSets]
    extent: Extent | None
    published: dict[str, int]

    def lists_all(self, job_limit: int) -> bool:
        """Return True if every word is published.

        ``job_limit`` is the number of words that the job publishes, or 0 for all of them.
        """
        if self.extent is None:  # a job without deltas updates its totals before it has one
            return job_limit == 0
        return self.extent.complete

    def lists_top(self, limit: int, job_limit: int) -> bool:
        """Like ``lists_all``, but only for the top ``limit`` words, unless ``limit`` is 0."""
        published_words = job_limit if self.extent is None else self.extent.words
        return self.lists_all(job_limit) or 0 < limit <= published_words


class ResultStore(Publication):
    """One job's results on one replica."""

    def __init__(self, client: redis.Redis, job: str) -> None:
        super().__init__(client, job)
        self.keys = JobKeys(job)

    # Commits.

    def commit(self, origin: str, commits: Iterable[Commit], *, settle: bool) -> list[bool]:
        """Commit counted splits. Return True for each new split and False for each duplicate.

        Pass ``settle=True`` if the splits were claimed from this replica's queue. Their leases are
        then released as part of the commit.
        """
        keys = self.keys
        commands: list[Command] = []
        args: list[Argument] = [origin]
        for commit in commits:
            inline_delta = commit.delta
            if len(commit.delta) >= LARGE_BYTES:
                # Copying a large delta into Lua is slow. Store it directly, and pass only its
                # header, which has the version and checksum.
                commands.append(("HSETNX", keys.deltas(origin), commit.seq, commit.delta))
                inline_delta = commit.delta[:HEAD_BYTES]
            entry_to_release = commit.entry if settle else ""
            args += (commit.seq, entry_to_release, inline_delta)

        key_names = [*keys.commit(origin), keys.injected(origin), keys.histogram]
        commands.append(("FCALL", "wc_commit", len(key_names), *key_names, *args))
        return [bool(is_new) for is_new in self._send_commit(commands)]

    def _send_commit(self, commands: list[Command]) -> list[int]:
        """Run a commit's commands atomically, and return the last reply."""
        if len(commands) == 1:
            return list(self._redis.execute_command(*commands[0]))

        pipe = self._redis.pipeline(transaction=True)
        for command in commands:
            pipe.execute_command(*command)
        return list(pipe.execute()[-1])

    def commit_increments(
        self, origin: str, commits: Iterable[Commit], *, settle: bool
    ) -> list[bool]:
        """Like ``commit``, but add each new split's counts directly to the published totals.

        This makes one atomic call per split. An empty placeholder is stored instead of the split's
        own counts. See docs/how-to/experiments.md.
        """
        key_names = [*self.keys.commit(origin), self.keys.counts]
        placeholder = new_tally().pack()

        results = []
        for commit in commits:
            entry_to_release = commit.entry if settle else ""
            args: list[Argument] = [origin, commit.seq, entry_to_release, placeholder]
            for word, count in tally_of(commit.delta).items():
                args += (count, word)
            is_new = self._call("wc_commit_increments", key_names, *args)
            results.append(bool(is_new))
        return results

    # Reading the job's state.

    def read(
        self, origins: Sequence[str], words: Sequence[str] = (), *, top: int | None = None
    ) -> ReplicaReading:
        """Return the job's status, splits and published counts, all as of the same moment.

        Pass either the ``words`` whose published counts you need, or the number of most frequent
        words as ``top`` (0 for all of them).
        """

        def queue_published(pipe: Pipeline) -> None:
            self._queue_extent(pipe)
            if words:
                pipe.zmscore(self.keys.counts, list(words))
            elif top is not None:
                last_rank = top - 1  # if top is 0, Redis takes -1 to mean the last word
                pipe.zrevrange(self.keys.counts, 0, last_rank, withscores=True)

        job_status, dots, replies = self.snapshot(origins, queue_published)
        extent = self._take_extent(replies)

        published = {}
        if words:
            scores = zip(words, next(replies), strict=True)
            published = {word: int(score) for word, score in scores if score is not None}
        elif top is not None:
            published = {word.decode(): int(score) for word, score in next(replies)}
        return ReplicaReading(job_status, dots, extent, published)

    def settled(self, origin: str, seqs: Sequence[int]) -> list[tuple[bool, bool]]:
        """Return a pair of booleans, (applied, retracted), for each split."""
        # The two bitmaps have one bit for each split. Splits that were claimed together are
        # adjacent, so read only the bytes that cover these splits.
        first_byte = min(seqs) // 8
        last_byte = max(seqs) // 8
        pipe = self._redis.pipeline(transaction=False)
        pipe.getrange(self.keys.applied(origin), first_byte, last_byte)
        pipe.getrange(self.keys.retracted(origin), first_byte, last_byte)
        applied, retracted = pipe.execute()

        first_bit = 8 * first_byte
        offsets = [seq - first_bit for seq in seqs]
        return [
            (bitmap.contains(applied, offset), bitmap.contains(retracted, offset))
            for offset in offsets
        ]

    def delta_bytes(self, origins: Sequence[str]) -> dict[str, int]:
        """Estimate the memory used by each host's uncompacted splits, in bytes."""
        pipe = self._redis.pipeline(transaction=False)
        for origin in origins:
            pipe.memory_usage(self.keys.deltas(origin), samples=SAMPLES)
        return {origin: size or 0 for origin, size in zip(origins, pipe.execute(), strict=True)}

    # A stream's time windows.

    def keep_window(self, number: int, window: str) -> None:
        """Store the word counts for one time window of a stream (see wc/stream/windows.py)."""
        self._redis.hset(self.keys.windows, number, window)

    def windows(self) -> dict[int, Window]:
        """Return a stream's stored time windows, keyed by window number."""
        raw = self._redis.hgetall(self.keys.windows)
        return {int(number): json.loads(window) for number, window in raw.items()}

    def window_numbers(self) -> set[int]:
        """Return the set of window numbers that have been stored."""
        return set(map(int, self._redis.hkeys(self.keys.windows)))

    def packed_windows(self, numbers: Sequence[int]) -> list[bytes | None]:
        """Return the raw JSON for each window, or None if it is missing."""
        return self._hmget(self.keys.windows, numbers)

    # Replacing another job (wc/driver/replacement.py).

    def confirm(self, digest: str, names: Iterable[str]) -> None:
        """Record who has confirmed the result with this digest."""
        self._redis.sadd(self.keys.confirmed, *(f"{digest}/{name}" for name in names))

    def confirmations(self, digest: str) -> set[str]:
        members = (member.decode() for member in self._redis.smembers(self.keys.confirmed))
        return {member.partition("/")[2] for member in members if member.startswith(f"{digest}/")}

    # Notes about records (wc/replication/record_notes.py).

    def keep_notes(self, notes: dict[str, bytes]) -> None:
        """Store the encoded notes of some splits, keyed by "ORIGIN/seq"."""
        self._redis.hset(self.keys.notes, mapping=notes)

    def notes(self) -> dict[str, bytes]:
        """Return the encoded notes that this replica has, keyed by "ORIGIN/seq"."""
        raw = self._redis.hgetall(self.keys.notes)
        return {dot.decode(): note for dot, note in raw.items()}

    # Statistics.

    def note_stopped(self) -> None:
        """Record that this host's driver has stopped sending splits for the stream."""
        self._redis.hset(self.keys.stats, "stopped", 1)

    def keep_stats(self, stats: Mapping[str, int]) -> None:
        """Store a copy of the hosts' statistics (wc/jobs/incident_log.py)."""
        self._redis.hset(self.keys.stats, mapping=dict(stats))

    def note_waste(self, seconds: float) -> None:
        """Record time wasted on splits that another worker committed first."""
        self._redis.hincrby(self.keys.stats, "wasted_ms", round(seconds * 1000))

    def latencies(self) -> list[float]:
        """Return how long this host's recent splits took, in seconds, from queuing to commit."""
        return [float(value) for value in self._redis.lrange(self.keys.latency, 0, -1)]
