"""Track splits that were committed but have since been lost from every replica.

When Redis is killed, it rolls back to its last checkpoint. Repair copies the splits that other
replicas still have, and workers recount the rest. Workers cannot report these losses, because a
lost split looks just like a new one in the queue.

The driver therefore remembers which splits have been applied, and checks periodically that they
still exist. It ignores retracted splits, which are never recounted. A loss goes unnoticed if the
split is lost before the driver first sees it, or is restored before the next check.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from cgroups.common.wording import plural
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.crdt.status import OriginStatus
from wc.jobs import losses
from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import Manifest

log = logging.getLogger(__name__)


class LostSplitCounter:
    """Counts lost splits for one revision of a job's manifest."""

    def __init__(
        self, replicas: ReplicaSet, folder: JobFolder, origin: str, manifest: Manifest
    ) -> None:
        self._replicas = replicas
        self._folder = folder
        self._origin = origin
        self._seen = _applied_at_end(folder, origin, manifest)

    def add_applied(self, applied: bytes) -> None:
        """Start tracking the splits in the bitmap ``applied``, which must exclude retractions."""
        self._seen = bitmap.union([self._seen, applied])

    def forget(self, seqs: Iterable[int]) -> None:
        """Stop tracking these splits so that a deliberate recount is not reported as a loss."""
        marks = bytearray()
        for seq in seqs:
            bitmap.add(marks, seq)
        self._seen = bitmap.difference(self._seen, marks)

    def update(self, status: OriginStatus, away: set[str]) -> None:
        """Check for lost splits if the local replica holds fewer splits than before.

        An unresponsive replica may still hold the missing splits. No loss is recorded until every
        replica has either responded or been listed as unreachable in ``away``.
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
    """Return a bitmap of the splits that had been applied when the job last finished.

    The bitmap is empty if this host has no recorded outcome for the current manifest revision.
    """
    ended = folder.earlier_outcome(manifest.revision)
    if ended is None or "dead" not in ended:
        return b""
    excluded = bytearray()
    dots = (dot.rpartition("/") for dot in ended["dead"])
    for seq in [*manifest.retracted(), *(int(seq) for name, _, seq in dots if name == origin)]:
        bitmap.add(excluded, seq)
    return bitmap.difference(bitmap.bits_up_to(manifest.total), excluded)
