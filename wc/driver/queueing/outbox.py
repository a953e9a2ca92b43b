"""The durable outbox of one origin: it enqueues the splits of a manifest until all are settled.

The origin's own driver has an outbox. While the origin is away, the driver that adopted it has
another one, with the same dots, for a queue on its own Redis. Each step compares the replicas and
does what is missing, so it may be repeated or interrupted.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.core.messages import plural
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.splits import Split
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.delta_search import search_deltas

log = logging.getLogger(__name__)

#: Maximum number of splits in an enqueue call, and of files in them (a shared split has several);
#: for backpressure, the maximum number of files in the queue.
ENQUEUE_SPLITS, ENQUEUE_FILES, BACKLOG_FILES = 500, 5_000, 20_000
#: Maximum number of dots that one call retracts.
RETRACT_DOTS = 500


class Outbox:
    """Sends the splits of ``origin`` to the queue on the replica ``home``. Raises Unavailable."""

    def __init__(
        self,
        replicas: ReplicaSet,
        home: Replica,
        job: str,
        origin: str,
        manifest: Manifest,
        archive: Archive,
    ) -> None:
        self.origin = origin
        self.manifest = manifest
        self._replicas = replicas
        self._home = home
        self._queue = home.queue(job)
        self._job = job
        self._archive = archive
        self._refused: dict[str, int] = {}  # replica -> splits that it refused to retract last time

    def blocked_reason(self) -> str:
        """Return why splits cannot be retracted yet; "" if nothing blocks them."""
        lost = max(self._refused.values(), default=0)
        return (
            f"{plural(lost, 'compacted split')} from {self.origin} cannot be retracted yet because "
            "the original counts are not on any replica or in this host's archive"
            if lost
            else ""
        )

    def enqueue(self, high: int) -> bool:
        """Enqueue the splits above the high-water mark, as far as there is room. Return True if all
        are enqueued; else a later call enqueues the rest."""
        if high >= self.manifest.total:
            return True
        queued = self.backlog()
        if queued > BACKLOG_FILES:
            return False
        settled = self._settled_anywhere()
        total = self.manifest.total
        # Repair copies the dots that some replica has. The last split is always enqueued, so that
        # the high-water mark shows that all splits are.
        missing = (
            (seq, split)
            for seq, split in self.manifest.splits(high + 1, total)
            if seq == total or not bitmap.contains(settled, seq)
        )
        for splits, files_per_split in _calls(missing):
            if queued * files_per_split > BACKLOG_FILES:
                return False
            queued += len(splits)
            self._queue.enqueue(self.origin, splits)
            self._home.registry.wake(self._job)
        return True

    def backlog(self) -> int:
        """Return the number of splits that are queued and not settled."""
        return self._queue.backlog(self.origin)

    def requeue(self, high: int | None = None) -> None:
        """Put back lost splits, which are neither queued nor settled on any replica: the first of
        them, up to the seq ``high`` or to the manifest's end."""
        sent = bitmap.bits_up_to(self.manifest.total if high is None else high)
        unsettled = bitmap.members(bitmap.difference(sent, self._settled_anywhere()))
        dead = self._home.job(self._job).dead()
        seqs = (seq for seq in unsettled if f"{self.origin}/{seq}" not in dead)
        splits, _ = next(_calls((seq, self.manifest.split(seq)) for seq in seqs), ([], 0))
        if added := self._queue.requeue(self.origin, splits):
            log.warning(
                "%s: requeued %s from %s", self._job, plural(added, "lost split"), self.origin
            )

    def restore(self) -> None:
        """Make every queued split claimable that is not leased, whatever another client has done to
        the queue's consumer group."""
        self._queue.requeue(self.origin, [])

    def seal(self) -> None:
        """Seal the manifest: record its number of splits on all replicas."""
        manifest, retracted = self.manifest, self.retracted()
        self._replicas.ask_all(
            lambda replica: replica.job(self._job).seal(
                self.origin, manifest.revision, manifest.total, retracted
            )
        )

    def figures(self) -> dict[str, Any]:
        """Return the outbox's figures for a recorder (wc/stream/recorder.py)."""
        return {
            "due": self.manifest.total,
            "shed": 0,
            "waited": 0.0,
            "trouble": self.blocked_reason(),
        }

    def retracted(self) -> int:
        """Return the number of splits that the manifest's revision retracts."""
        return len(self.manifest.retracted())

    @property
    def has_ended(self) -> bool:
        """True if this is a stream that watches a folder, and the requested time is over."""
        return False

    def close(self) -> None:
        """Stop sending splits."""

    def share(self) -> None:
        """Copy the manifest to every replica that has none, or an earlier revision."""
        revision = self.manifest.revision
        packed = b""

        def keep(replica: Replica) -> None:
            nonlocal packed
            store = replica.job(self._job)
            if store.status([self.origin]).origins[self.origin].copied_revision < revision:
                packed = packed or manifest_file.pack(self.manifest)
                store.keep_manifest(self.origin, revision, packed)

        self._replicas.ask_all(keep)

    def retract(self) -> None:
        """Retract, on every replica, the dots that the manifest says are retracted."""
        retracted = self.manifest.retracted()
        if not retracted:
            return
        marks = bytearray()
        for seq in retracted:
            bitmap.add(marks, seq)
        answers = self._replicas.ask_all(
            lambda replica: replica.job(self._job).dot_sets(self.origin)
        )
        for name, dots in answers.items():
            lacks = list(bitmap.members(bitmap.difference(marks, dots.retracted)))
            for start in range(0, len(lacks), RETRACT_DOTS):
                batch = lacks[start : start + RETRACT_DOTS]
                self._mark(self._replicas.by_name[name], batch, dots.through)

    def _mark(self, replica: Replica, seqs: list[int], through: int) -> None:
        inside = [seq for seq in seqs if seq <= through]
        available = self._replicas.available()
        deltas = search_deltas(available, self._job, self.origin, inside, self._archive)
        marks = [(seq, deltas.get(seq, b"")) for seq in seqs]
        with suppress(Unavailable):
            refused = replica.job(self._job).retract(self.origin, marks).count(-1)
            if refused and refused != self._refused.get(replica.name):
                log.warning(
                    "%s: %s from %s cannot be retracted on %s yet because the original counts are "
                    "not on any replica or in this host's archive (another host may have them)",
                    self._job,
                    plural(refused, "compacted split"),
                    self.origin,
                    replica.name,
                )
            self._refused[replica.name] = refused

    def _settled_anywhere(self) -> bytes:
        """Return the dots that need no counting, as a bitmap: applied on some replica, or
        retracted."""
        answers = self._replicas.ask_all(
            lambda replica: replica.job(self._job).dot_sets(self.origin)
        )
        settled = bytearray()
        for seq in self.manifest.retracted():
            bitmap.add(settled, seq)
        bitmaps = [bits for dots in answers.values() for bits in (dots.applied, dots.retracted)]
        return bitmap.union([*bitmaps, settled])


def _calls(
    splits: Iterable[tuple[int, Split]],
) -> Iterator[tuple[list[tuple[int, Split]], int]]:
    """Yield the splits of each enqueue call, and the largest number of files in one of them."""
    batch: list[tuple[int, Split]] = []
    files = max_files = 0
    for seq, split in splits:
        batch.append((seq, split))
        files += split.file_count
        max_files = max(max_files, split.file_count)
        if len(batch) == ENQUEUE_SPLITS or files >= ENQUEUE_FILES:
            yield batch, max_files
            batch, files, max_files = [], 0, 0
    if batch:
        yield batch, max_files
