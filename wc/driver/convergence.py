"""Make a running job's replicas agree, and count the splits that they have all lost.

When Redis is killed, it rolls back to its last checkpoint. Repair (wc/crdt/read_repair.py)
copies the splits that other replicas still have, and workers recount the rest. The job loop
(job_loop.py) publishes the counts only after the replicas have converged.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Sequence

from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.crdt.read_repair import Repairer, Report
from wc.crdt.status import ReplicaJobStatus
from wc.driver.job_context import JobContext
from wc.driver.poll_interval import PollInterval, StallTimer
from wc.driver.queueing.outbox import Outbox
from wc.host import pacing
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import Manifest
from wc.protocol.host_state import OriginFacts

log = logging.getLogger(__name__)

#: How long an incomplete replica can go without progress before it is repaired.
STALE_SECONDS = 0.75


class Convergence:
    """Compares and repairs a job's replicas on behalf of this host's driver."""

    def __init__(self, job: JobContext, interval: PollInterval) -> None:
        self._job = job
        self._interval = interval
        self._stall = StallTimer(pacing.interval(STALE_SECONDS, len(job.replicas.all)))

    def check(self, local: ReplicaJobStatus, away: set[str], outbox: Outbox) -> bool:
        """Return True if no splits are outstanding and the replicas agree.

        Each replica is compared with ``local``, the local replica's status. The replicas in
        ``away`` do not have to respond or agree. ``outbox`` holds this host's own splits.

        If the replicas differ, this method also repairs them. It repairs this host's splits on
        every replica, and other hosts' splits if the local replica is out of date.
        """
        responses = self._job.statuses()
        self._repair_returning_replicas(local, responses, away)

        statuses = {name: status for name, status in responses.items() if name not in away}
        if not self._reconcile_own_splits(statuses, outbox):
            return False
        if self._is_stale(local, statuses):
            self.repair(self._job.origins)
            return False

        revision = outbox.manifest.revision
        all_settled = all(_is_settled(status, revision) for status in statuses.values())
        # `statuses` includes the local replica, which may have changed since `local` was read.
        digests = {status.digest for status in statuses.values()}
        all_match = digests == {local.digest}
        silent_replicas = self._job.replicas.by_name.keys() - responses.keys() - away
        return all_settled and all_match and not silent_replicas

    def _repair_returning_replicas(
        self, local: ReplicaJobStatus, responses: dict[str, ReplicaJobStatus], away: set[str]
    ) -> None:
        """Run a repair if a replica in ``away`` has responded, and differs from the local one.

        Such a replica has been rejecting writes. Repairing it shows whether it accepts them again.
        """
        digests = [status.digest for name, status in responses.items() if name in away]
        if any(digest != local.digest for digest in digests):
            self.repair(self._job.origins)

    def _reconcile_own_splits(self, statuses: dict[str, ReplicaJobStatus], outbox: Outbox) -> bool:
        """Return True if every replica has all of this host's splits. Otherwise, repair them."""
        own_statuses = [status.origins[self._job.host] for status in statuses.values()]
        if any(status.copied_revision < outbox.manifest.revision for status in own_statuses):
            outbox.share()  # some replica lacks the current manifest

        digests = {status.digest for status in own_statuses}
        replicas_agree = len(digests) <= 1
        if replicas_agree and all(status.settled for status in own_statuses):
            return True
        self.repair_own_splits()
        return False

    def repair(self, origins: Sequence[str]) -> Report:
        """Copy the splits of the given hosts to every replica that is missing them."""
        job = self._job
        report = Repairer(job.counter, origins, copies=not job.spec.manual_repair).run()
        if job.spec.manual_repair:
            self._interval.lengthen()  # the job may be waiting for the user

        if report.copied:
            log.info("%s: copied %s between replicas", job.name, plural(report.copied, "split"))
            repair_logs.note_losses(job.folder.path, "driver", copied=report.copied)
            repair_logs.note_repair(job.folder.path, "driver", report.copies)
        return report

    def repair_own_splits(self) -> None:
        """Copy this host's splits to every replica, and recount any that they disagree on."""
        if disputed := self.repair([self._job.host]).disputed:
            self._recount(disputed)

    def _is_stale(self, local: ReplicaJobStatus, statuses: dict[str, ReplicaJobStatus]) -> bool:
        """Return True if the local replica is out of sync and is not catching up.

        Both splits and metadata are compared. Other drivers stop repairing this replica once they
        finish the job, so this driver has to detect any remaining differences.
        """
        differs = any(status.comparable != local.comparable for status in statuses.values())
        is_stalled = self._stall.expired((differs, local.digest), time.monotonic())
        return differs and is_stalled

    def _recount(self, disputed: list[str]) -> None:
        """Remove splits with conflicting counts from all replicas, to force a recount."""
        log.error(
            "%s: recounting splits whose counts differ between replicas: %s",
            self._job.name, ", ".join(disputed),
        )  # fmt: skip
        seqs = [_seq_of(dot) for dot in disputed]
        self._job.counter.ask_all(lambda store: store.unapply(self._job.host, seqs))


def _is_settled(status: ReplicaJobStatus, revision: int) -> bool:
    is_current = all(origin.revision >= revision for origin in status.origins.values())
    return status.settled and is_current


def _seqs_from(origin: str, dots: Iterable[str]) -> list[int]:
    """Return the sequence numbers of an origin's splits, given split IDs such as "h1/42"."""
    seqs = []
    for dot in dots:
        dot_origin, _, seq = dot.rpartition("/")
        if dot_origin == origin:
            seqs.append(int(seq))
    return seqs


def _seq_of(dot: str) -> int:
    """Return the sequence number in a split ID of the form "ORIGIN/seq"."""
    _origin, _, seq = dot.rpartition("/")
    return int(seq)


class LostSplitCounter:
    """Counts the committed splits that every replica has lost, for one revision of a manifest.

    Workers cannot report these losses, because a lost split looks just like a new one in the queue.
    The driver therefore remembers which splits have been applied, and checks periodically that they
    still exist. It ignores retracted splits, which are never recounted. A loss goes unnoticed if
    the split is lost before the driver first sees it, or is restored before the next check.
    """

    def __init__(self, job: JobContext, manifest: Manifest) -> None:
        self._job = job
        self._seen = _applied_at_end(job.folder, job.host, manifest)

    def add_applied(self, applied: bytes) -> None:
        """Start tracking the splits in the bitmap ``applied``, which must exclude retractions."""
        self._seen = bitmap.union([self._seen, applied])

    def forget(self, seqs: Iterable[int]) -> None:
        """Stop tracking these splits so that a deliberate recount is not reported as a loss."""
        self._seen = bitmap.difference(self._seen, bitmap.from_members(seqs))

    def update(self, status: OriginFacts, away: set[str]) -> None:
        """Check for lost splits if the local replica holds fewer splits than before.

        An unresponsive replica may still hold the missing splits. No loss is recorded until every
        replica has either responded or been listed as unreachable in ``away``.
        """
        if status.live_applied >= bitmap.count(self._seen):
            return

        job = self._job
        dot_sets = job.counter.dot_sets(job.host)
        silent_replicas = job.replicas.by_name.keys() - dot_sets.keys() - away
        if silent_replicas:
            return

        applied_anywhere = bitmap.union([dots.applied for dots in dot_sets.values()])
        lost = bitmap.difference(self._seen, applied_anywhere)
        if lost_count := bitmap.count(lost):
            log.warning("%s: lost %s from %s", job.name, plural(lost_count, "split"), job.host)
            repair_logs.note_losses(job.folder.path, "driver", recounted=lost_count)
            self._seen = bitmap.difference(self._seen, lost)


def _applied_at_end(folder: JobFolder, origin: str, manifest: Manifest) -> bytes:
    """Return a bitmap of the splits that had been applied when the job last finished.

    The bitmap is empty if this host has no recorded outcome for the current manifest revision.
    """
    outcome = folder.earlier_outcome(manifest.revision)
    if outcome is None or not outcome.ended:  # a restored job has only a placeholder
        return b""

    failed = _seqs_from(origin, outcome.dead)
    not_applied = bitmap.from_members(manifest.retracted() + failed)
    return bitmap.difference(bitmap.bits_up_to(manifest.total), not_applied)
