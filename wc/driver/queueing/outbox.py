"""A durable outbox that keeps enqueuing a manifest's splits until all are finished.

Each driver has an outbox for its own splits. A driver that takes over from another host creates a
second outbox. That outbox sends the other host's splits, with their original IDs, to a queue on the
local Redis server. Every step checks the replicas first, so it is safe to repeat or interrupt.

The job loop (wc/driver/job_loop.py) calls ``Outbox.enqueue``, which adds splits to the queue
(wc/backends/redis/work_queue.py) and wakes the workers that claim them (wc/worker/step.py).
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from functools import cache

from faultline_common.wording import plural
from wc import hold_points
from wc.backends.redis.result_store import ResultStore
from wc.crdt import bitmap
from wc.driver.job_context import JobContext
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.splits import Split
from wc.protocol.job_progress import Sample

log = logging.getLogger(__name__)

#: The maximum numbers of splits and files per enqueue call. A shared split contains several files.
ENQUEUE_SPLITS = 500
ENQUEUE_FILES = 5_000
#: The number of queued files at which backpressure starts.
BACKLOG_FILES = 20_000

#: A split and its sequence number.
NumberedSplit = tuple[int, Split]


class Outbox:
    """Sends one origin's splits to the local replica's queue. Methods may raise Unavailable."""

    def __init__(self, job: JobContext, origin: str, manifest: Manifest) -> None:
        self._job = job
        self.origin = origin
        self.manifest = manifest
        self._queue = job.own.queue(job.name)
        self._refused: dict[str, int] = {}  # replica -> retractions rejected in the last attempt

    def blocked_reason(self) -> str:
        """Explain why some splits cannot be retracted, or return "" if nothing is blocked."""
        count = max(self._refused.values(), default=0)
        if not count:
            return ""
        return (
            f"{plural(count, 'compacted split')} from {self.origin} cannot be retracted yet "
            "because the original counts are not on any replica or in this host's archive; if no "
            "other host supplies them, run "
            f"`fab start-job --replace --name {self._job.name}` with the original input and options"
        )

    def enqueue(self, high: int) -> bool:
        """Add splits to the queue until it is full. Return True if all have been enqueued.

        ``high`` is the number of the last split that was enqueued earlier.
        """
        if high >= self.manifest.total:
            return True
        queued_splits = self.backlog()
        if queued_splits > BACKLOG_FILES:  # full, even if each split has only one file
            return False

        for batch in _batches(self._unsettled_after(high)):
            # The queue's limit is in files. Assume that the queued splits resemble this batch.
            files_per_split = max(split.file_count for _, split in batch)
            queued_files = queued_splits * files_per_split
            if queued_files > BACKLOG_FILES:
                return False

            self._queue.enqueue(self.origin, batch)
            queued_splits += len(batch)
            self._wake_workers(queued_splits)
            hold_points.at("after-enqueue")
        return True

    def _unsettled_after(self, high: int) -> Iterator[NumberedSplit]:
        """Yield the splits after seq ``high``, except those that repair can copy from a replica.

        The last split is always included, so that the queue's high-water mark reaches the end of
        the manifest.
        """
        settled = self._job.settled_anywhere(self.origin, self.manifest)
        last = self.manifest.total
        for seq, split in self.manifest.splits(high + 1, last):
            if seq == last or not bitmap.contains(settled, seq):
                yield seq, split

    def _wake_workers(self, queued: int) -> None:
        """Wake this host's workers, and also the other hosts' workers if they may be needed.

        A needless search for work would delay a small job. Workers that are not woken still find
        the job within a second.
        """
        job = self._job
        job.own.registry.wake(job.name)
        if not job.spec.shared:
            return

        has_chosen_workers = bool(job.spec.workers)  # they may all be on other hosts
        if has_chosen_workers or queued > job.config.current_workers_per_host():
            others = [replica for replica in job.replicas.available() if replica is not job.own]
            job.replicas.ask_all(lambda replica: replica.registry.wake(job.name), others)

    def backlog(self) -> int:
        """Return the number of splits that are queued but not yet finished."""
        return self._queue.backlog(self.origin)

    def requeue(self, high: int | None = None) -> None:
        """Requeue one batch of lost splits.

        A split is lost if it is not in the queue and no replica has recorded it as finished. If
        ``high`` is given, only splits up to that sequence number are considered.
        """
        sent = bitmap.bits_up_to(self.manifest.total if high is None else high)
        settled = self._job.settled_anywhere(self.origin, self.manifest)
        unsettled = bitmap.members(bitmap.difference(sent, settled))
        dead = self._job.store.dead()
        lost = (
            (seq, self.manifest.split(seq))
            for seq in unsettled
            if f"{self.origin}/{seq}" not in dead
        )

        first_batch = next(_batches(lost), [])
        added = self._queue.requeue(self.origin, first_batch)  # skips those that are still queued
        if added:
            self._wake_workers(added)
            log.warning(
                "%s: requeued %s from %s", self._job.name, plural(added, "lost split"), self.origin
            )

    def restore(self) -> None:
        """Make all queued splits available to workers again, except splits that are leased.

        This works even if another Redis client has modified the queue's consumer group.
        """
        self._queue.requeue(self.origin, [])

    def seal(self) -> None:
        """Mark the manifest as fully enqueued by recording its split count on all replicas."""
        revision = self.manifest.revision
        total = self.manifest.total
        retracted = self.retracted()
        self._job.counter.ask_all(lambda store: store.seal(self.origin, revision, total, retracted))

    def figures(self) -> Sample:
        """Return the outbox's metrics for the recorder (wc/driver/recorder.py)."""
        return {
            "due": self.manifest.total,
            "shed": 0,
            "waited": 0.0,
            "trouble": self.blocked_reason(),
        }

    def retracted(self) -> int:
        """Return the number of retracted splits in the manifest."""
        return len(self.manifest.retracted())

    def close(self) -> None:
        """Stop sending splits."""

    def share(self) -> None:
        """Copy the manifest to every replica where it is missing or out of date."""
        revision = self.manifest.revision
        pack = cache(manifest_file.pack)  # compress it at most once, and only if it is needed

        def update_copy(store: ResultStore) -> None:
            stored = store.status([self.origin]).origins[self.origin]
            if stored.copied_revision < revision:
                store.keep_manifest(self.origin, revision, pack(self.manifest))

        self._job.counter.ask_all(update_copy)

    def retract(self) -> None:
        """Apply the manifest's retractions to every replica."""
        retracted = self.manifest.retracted()
        if not retracted:
            return

        refusals = self._job.counter.retract(self.origin, retracted)
        for name, refused_count in refusals.items():
            has_changed = refused_count != self._refused.get(name)
            if refused_count and has_changed:
                log.warning(
                    "%s: %s from %s cannot be retracted on %s yet because the original counts are "
                    "not on any replica or in this host's archive (another host may have them)",
                    self._job.name,
                    plural(refused_count, "compacted split"),
                    self.origin,
                    name,
                )
            self._refused[name] = refused_count


def _batches(splits: Iterable[NumberedSplit]) -> Iterator[list[NumberedSplit]]:
    """Divide splits into batches that are small enough for one enqueue call."""
    batch: list[NumberedSplit] = []
    files = 0
    for seq, split in splits:
        batch.append((seq, split))
        files += split.file_count
        if len(batch) == ENQUEUE_SPLITS or files >= ENQUEUE_FILES:
            yield batch
            batch = []
            files = 0
    if batch:
        yield batch
