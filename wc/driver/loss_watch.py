"""Counts the lost splits of one origin: those that were applied and are on no replica any more.

A Redis that is killed returns to its last checkpoint. Repair copies the dots that other replicas
have; workers count the other splits again. A worker cannot know that such a split was counted
before: the queue may have returned to the checkpoint too, or the driver enqueues the split as if it
were new. So the driver remembers the applied dots that it saw, without retracted ones, which are
never counted again. It misses a split that is applied and lost between two updates, or applied
again before the next update.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.core.messages import plural
from wc.crdt.status import OriginStatus
from wc.jobs import losses
from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import Manifest

log = logging.getLogger(__name__)


class LostSplitCounter:
    """Counts the lost splits of one revision of a job's manifest."""

    def __init__(
        self, replicas: ReplicaSet, folder: JobFolder, origin: str, manifest: Manifest
    ) -> None:
        self._replicas = replicas
        self._folder = folder
        self._origin = origin
        self._seen = _applied_at_end(folder, origin, manifest)

    def add_applied(self, applied: bytes) -> None:
        """Remember applied dots, a bitmap without retracted ones."""
        self._seen = bitmap.union([self._seen, applied])

    def forget(self, seqs: Iterable[int]) -> None:
        """Do not take these splits for lost, which are counted again on purpose."""
        marks = bytearray()
        for seq in seqs:
            bitmap.add(marks, seq)
        self._seen = bitmap.difference(self._seen, marks)

    def update(self, status: OriginStatus, away: set[str]) -> None:
        """Record lost splits, if the own replica has fewer dots than it had.

        Splits do not count as lost while a replica does not answer that may have them, unless it is
        ``away``.
        """
        if status.live_applied >= bitmap.count(self._seen):
            return
        job = self._folder.name
        answers = self._replicas.ask_all(lambda replica: replica.job(job).dot_sets(self._origin))
        if self._replicas.by_name.keys() - answers.keys() - away:
            return
        lost = bitmap.difference(self._seen, bitmap.union([d.applied for d in answers.values()]))
        if number := bitmap.count(lost):
            log.warning("%s: lost %s from %s", job, plural(number, "split"), self._origin)
            losses.add(self._folder.path, "driver", recounted=number)
            self._seen = bitmap.difference(self._seen, lost)


def _applied_at_end(folder: JobFolder, origin: str, manifest: Manifest) -> bytes:
    """Return the dots that were applied when the job last ended here; none if it never has."""
    ended = folder.earlier_outcome(manifest.revision)
    if ended is None or "dead" not in ended:
        return b""
    excluded = bytearray()
    dots = (dot.rpartition("/") for dot in ended["dead"])
    for seq in [*manifest.retracted(), *(int(seq) for name, _, seq in dots if name == origin)]:
        bitmap.add(excluded, seq)
    return bitmap.difference(bitmap.bits_up_to(manifest.total), excluded)
