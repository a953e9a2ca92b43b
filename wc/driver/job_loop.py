"""The driver's reconciliation loop for a single job.

The driver registers the job and enqueues its host's splits through an outbox. It then polls until
no splits are outstanding, the replicas agree and the counts are published locally. Each iteration
inspects the replicas and performs whichever steps remain. The same loop can therefore start a job,
resume it after a driver crash and restore data that Redis has lost.

The driver also adopts the splits of unreachable hosts (queueing/adoption.py). The job can then
finish without those hosts, and their replicas catch up later.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from cgroups.common.wording import plural
from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core import hold_points, repairs
from wc.core.config import Config
from wc.core.files import atomic_file
from wc.core.flow import host_speed, pacing
from wc.counts.delta import DeltaError
from wc.crdt.status import JobStatus
from wc.driver.loss_watch import LostSplitCounter
from wc.driver.mid_job_compaction import MidJobCompaction
from wc.driver.poll_interval import PollInterval, StallTimer
from wc.driver.progress_report import ProgressReport
from wc.driver.queueing.adoption import Adoption
from wc.driver.queueing.outbox import Outbox
from wc.driver.queueing.stream_outbox import StreamOutbox
from wc.driver.replaced_files import ReplacedFiles
from wc.driver.sum_leader import Sum, SumLeadership
from wc.jobs import losses
from wc.jobs.folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.replication.bases.damaged_counts import remove_damaged
from wc.replication.bases.delta_archive import Archive
from wc.replication.merged_view import View
from wc.replication.read_repair import Repair, Report
from wc.stream import left_out
from wc.stream.windows import open_windows

log = logging.getLogger(__name__)

#: How long an incomplete replica can go without progress before it is repaired.
STALE_SECONDS = 0.75
#: The interval between rounds. A round is an iteration that checks all replicas unconditionally.
ROUND_SECONDS = 0.5


class JobRun:
    """Runs one job within a host's driver."""

    def __init__(self, folder: JobFolder, replicas: ReplicaSet, config: Config) -> None:
        spec = folder.spec()
        assert spec is not None  # the daemon runs submitted jobs only  # noqa: S101
        self.spec = spec
        self.folder = folder
        self.host, self._config = config.host, config
        self.replicas = replicas
        self.own = replicas.by_name[config.host]
        self._store = self.own.job(spec.name)
        self._adoption = Adoption(
            replicas,
            self.own,
            spec,
            config.adopt_after_seconds,
            self._outbox,
            folder,
        )
        self._archive = Archive(folder.path)
        self._compaction = MidJobCompaction(
            replicas, self.own, spec, self._archive, config.compact_bytes
        )
        self._leadership = SumLeadership(replicas, self.own, spec.name, spec.origins)
        self.publishing = False
        self._started = time.time()
        self._counted = self._started
        self._view, self._recounted = View(spec.origins), 0
        self._informed: set[str] = set()  # replicas on which the job is registered
        self._interval = PollInterval(time.monotonic())
        self._replica_stall, self._queue_stall, self._retract_stall = (
            StallTimer(pacing.interval(STALE_SECONDS, len(replicas.all))) for _ in range(3)
        )
        self._round_at = 0.0  # monotonic time of the next round
        self._agreed: object = None  # local status and unreachable hosts at the last convergence
        self._work_seconds = 0.0  # time spent compacting and getting the sum in this iteration
        self._report = ProgressReport(folder, replicas, self.own, spec.origins)
        self.outbox: Outbox
        self._manifest_written = 0
        self._load_manifest()
        self._windows = open_windows(replicas, self.own, spec, folder, self._archive)

    def run(self, stopping: Callable[[], bool]) -> None:
        """Run the job until it finishes or is deleted, retrying after failures.

        Returns early if ``stopping()`` is true.
        """
        self._report.recorder.start()
        try:
            self._run(stopping)
        finally:
            self._report.recorder.end()
            # Free the large sums now, because a reference cycle keeps this object alive.
            self._view = View(self.spec.origins)
            self._compaction.release()
            for outbox in (self.outbox, *self._adoption.outboxes.values()):
                outbox.close()

    def _run(self, stopping: Callable[[], bool]) -> None:
        while not stopping() and self.folder.path.exists():
            hold_points.at("before-turn")
            begun, self._work_seconds = time.monotonic(), 0.0
            try:
                if self._turn():
                    return
            except FileNotFoundError:
                if self.folder.path.exists():
                    raise
            except Unavailable as error:
                log.warning("%s: %s", self.spec.name, error)
                self._report.write_failure(error)
                self._interval.lengthen()
            except DeltaError:
                if not remove_damaged(self._store, self.spec.name, self.spec.origins):
                    raise
            polled = time.monotonic() - begun - self._work_seconds
            # Time spent on summing or compacting already gave the other drivers a turn to poll.
            pause = pacing.pause(polled, len(self.spec.origins)) - self._work_seconds
            time.sleep(max(host_speed.scaled(self._interval.seconds), pause))

    def _turn(self) -> bool:
        """Run one iteration of the loop. Return True if the job has finished on this host."""
        is_ending = self._end_stream()
        self._load_manifest()
        self._register()
        status = self._status()
        away = self._adoption.away()
        self._losses.update(status.origins[self.host], away)
        if is_round := time.monotonic() >= self._round_at:
            self._round_at = time.monotonic() + pacing.interval(
                ROUND_SECONDS, len(self.replicas.all)
            )
        all_sent = self._send(self.outbox, status, is_round)
        if without_manifest := self._adoption.update(away):
            self._repair(sorted(without_manifest))  # another replica may have the manifest
        for outbox in self._adoption.outboxes.values():
            all_sent &= self._send(outbox, status, is_round)
        self._retract_for_others(status)
        work_started = time.monotonic()
        self._compaction.run_if_due(status, self._leadership.is_growing)
        fold_started = time.monotonic()
        if self._leadership.is_leader() and not self._compaction.has_bases_ahead:
            self._fold()  # sum incrementally, so that little work is left at the end
            self._compaction.note_vocabulary(status, len(self._view.tally))
        fold_seconds = time.monotonic() - fold_started
        self._work_seconds = time.monotonic() - work_started
        status = self._status()
        self._report.note(status, away)
        self._interval.update(status, fold_seconds, time.monotonic())
        if not all_sent and self.spec.stream is None:
            self._interval.shorten()  # refill the queue before the workers drain it
        self._report.write()
        self._losses.add_applied(self._report.applied)
        outboxes = (self.outbox, *self._adoption.outboxes.values())
        stalled = self._queue_stall.expired(status.digest, time.monotonic())
        settled = [self._settle(outbox, status, stalled) for outbox in outboxes]
        if self._windows and self._leadership.is_leader() and not self._windows.close(status, away):
            return False
        if is_ending or not all(settled) or self._recount_replaced():
            return False
        away &= self._adoption.away()  # hosts may have come back during a long iteration
        state = status.comparable, away
        if is_round or (status.settled and state != self._agreed):
            self._agreed = state if self._converged(status, away) else None
        if state != self._agreed or not self._publish(status):
            return False
        hold_points.at("before-outcome")
        dead = self._store.dead()
        if self._status().comparable != status.comparable:
            return False  # failed splits that are being retried could look like successes
        self._end(status, away, dead)
        return True

    # Starting the job.

    def _load_manifest(self) -> None:
        """Read the manifest if it has changed."""
        written = self.folder.manifest_path.stat().st_mtime_ns
        if written != self._manifest_written:
            if self._manifest_written:
                self.outbox.close()
            manifest = self.folder.manifest()
            # The command that renamed the manifest may not have synced the directory yet. A power
            # cut could then roll back split numbers that the replicas have already seen.
            atomic_file.sync_folder(self.folder.path)
            self.outbox = self._outbox(self.host, manifest)
            self._report.begin(self.outbox)
            self._losses = LostSplitCounter(
                self.replicas, self.folder, self.host, self.outbox.manifest
            )
            self._replaced = ReplacedFiles(
                self.replicas, self.spec.name, self.host, self.outbox.manifest
            )
            self._manifest_written = written
            self._informed.clear()

    def _outbox(self, origin: str, manifest: Manifest) -> Outbox:
        args = (self.replicas, self.own, self.spec.name, origin, manifest, self._archive)
        if self.spec.stream and isinstance(manifest, StreamManifest):
            return StreamOutbox(*args, spec=self.spec, stream=self.spec.stream, config=self._config)
        return Outbox(*args)

    def _status(self) -> JobStatus:
        status = self._store.status(self.spec.origins)
        if (recounted := status.stats.get("recounted", 0)) != self._recounted:
            # The view may contain counts of disputed dots, which were removed from the replica.
            self._recounted, self._view = recounted, View(self.spec.origins)
        return status

    def _register(self) -> None:
        """Ensure that every replica knows about the job and has this host's manifest."""

        def inform(replica: Replica) -> None:
            if replica.name not in self._informed or (
                replica.name == self.host and not replica.registry.is_open(self.spec.name)
            ):
                replica.registry.open(self.spec)

        before = len(self._informed)
        self._informed.update(self.replicas.ask_all(inform))
        if len(self._informed) > before:
            self.outbox.share()

    # Sending and tracking splits.

    def _send(self, outbox: Outbox, status: JobStatus, is_round: bool) -> bool:
        """Enqueue as many splits as the queue has room for. Return True if none are left.

        After the last split is enqueued, the total number of splits is written to the replicas. The
        write is repeated periodically in case a replica loses data.
        """
        origin = status.origins[outbox.origin]
        is_sealed = origin.total is not None and origin.revision >= outbox.manifest.revision
        if (all_sent := outbox.enqueue(origin.high)) and (is_round or not is_sealed):
            outbox.seal()
        return all_sent

    def _settle(self, outbox: Outbox, own: JobStatus, stalled: bool) -> bool:
        """Requeue lost splits, and return True if all of the outbox's splits are finished.

        The result is based on ``own``, the local replica's status. ``stalled`` means that no split
        has finished recently.
        """
        status = own.origins[outbox.origin]
        if status.retracted < len(outbox.manifest.retracted()):
            outbox.retract()
            return False
        if not status.settled:
            if outbox.enqueue(status.high) and outbox.backlog() == 0:
                # The queue is empty, yet some dots are not settled.
                self._repair([outbox.origin])
                outbox.requeue()
            elif stalled:
                # No worker is claiming the queued splits. Either the workers on other hosts
                # consider the job finished, or the queue has lost its consumer group.
                self._repair([outbox.origin])
                outbox.restore()
            return False
        return True

    def _retract_for_others(self, status: JobStatus) -> None:
        """Complete retractions that have stalled on other hosts.

        Retracting a compacted split requires its original counts, which hosts keep in an archive. A
        host that has been replaced has lost its archive, but this host may still have a copy of the
        counts.
        """
        due = {n for n, o in status.origins.items() if o.retracted < o.retracted_total}
        if not self._retract_stall.expired(status.digest, time.monotonic()):
            return
        for origin in sorted(due - {self.host, *self._adoption.outboxes}):
            if (copy := self._store.manifest_copy(origin)) is not None:
                with suppress(ManifestError):  # the copy is damaged; the origin has the original
                    self._outbox(origin, manifest_file.unpack(copy[1])).retract()

    # Finishing the job.

    def _end_stream(self) -> bool:
        """Finalize the stream if it is due to end.

        Returns True if the caller must wait because other hosts are still sending splits.
        """
        if not isinstance(self.outbox, StreamOutbox):
            return False
        is_due = self.outbox.has_ended or self.folder.is_ending()
        if is_due or self.outbox.manifest.revision:
            self._adoption.stop_stream()
        if not is_due:
            return False
        manifest = self.outbox.finish()
        if manifest is not None:
            self.folder.replace_manifest(manifest)
        return manifest is None

    def _converged(self, own: JobStatus, away: set[str]) -> bool:
        """Return True if no splits are outstanding and the replicas agree.

        Each replica is compared with ``own``, the local replica's status. The replicas in ``away``
        do not have to respond or agree.

        If the replicas differ, this method also repairs them. It repairs this host's splits on
        every replica, and other hosts' splits if the local replica is out of date.
        """
        statuses = self.replicas.ask_all(
            lambda replica: replica.job(self.spec.name).status(self.spec.origins)
        )
        behind = [name for name in away if statuses.pop(name, own).digest != own.digest]
        if behind:  # these replicas respond, so find out whether they accept splits again
            self._repair(self.spec.origins)
        own_origin = [status.origins[self.host] for status in statuses.values()]
        if any(o.copied_revision < self.outbox.manifest.revision for o in own_origin):
            self.outbox.share()
        if len({o.digest for o in own_origin}) > 1 or not all(o.settled for o in own_origin):
            if disputed := self._repair([self.host]).disputed:
                self._recount(disputed)
            return False
        if self._is_stale(own, statuses):
            self._repair(self.spec.origins)
            return False
        digests = {status.digest for status in statuses.values()}
        settled = all(self._is_settled(status) for status in statuses.values())
        missing = self.replicas.by_name.keys() - statuses.keys()
        # The local replica may have gained dots since ``own`` was read.
        return settled and digests == {own.digest} and missing <= away

    def _is_settled(self, status: JobStatus) -> bool:
        revision = self.outbox.manifest.revision
        return status.settled and all(o.revision >= revision for o in status.origins.values())

    def _is_stale(self, own: JobStatus, statuses: dict[str, JobStatus]) -> bool:
        """Return True if the local replica is out of sync and is not catching up.

        Both splits and metadata are compared. Other drivers stop repairing this replica once they
        finish the job, so this driver has to detect any remaining differences.
        """
        differs = any(status.comparable != own.comparable for status in statuses.values())
        return self._replica_stall.expired((differs, own.digest), time.monotonic()) and differs

    def _recount(self, disputed: list[str]) -> None:
        """Remove splits with conflicting counts from all replicas, to force a recount."""
        log.error(
            "%s: recounting splits whose counts differ between replicas: %s",
            self.spec.name, ", ".join(disputed),
        )  # fmt: skip
        seqs = [int(dot.rpartition("/")[2]) for dot in disputed]
        self.replicas.ask_all(lambda replica: replica.job(self.spec.name).unapply(self.host, seqs))

    def _recount_replaced(self) -> bool:
        """Schedule a recount of files replaced during the job. Return True if there are any."""
        seqs = self._replaced.recount() if self.spec.has_deltas and not self.spec.tasks else []
        self._losses.forget(seqs)
        return bool(seqs)

    def _repair(self, origins: Sequence[str]) -> Report:
        job, copies = self.spec.name, not self.spec.manual_repair
        report = Repair(self.replicas, job, origins, archive=self._archive, copies=copies).run()
        if not copies:
            self._interval.lengthen()  # the job may be waiting for a manual repair
        if report.copied:
            log.info("%s: copied %s between replicas", job, plural(report.copied, "split"))
            losses.add(self.folder.path, "driver", copied=report.copied)
            repairs.note_repair(self.folder.path, "driver", report.copies)
        return report

    def _publish(self, status: JobStatus) -> bool:
        """Publish the counts. Return False if the totals are not available yet."""
        if status.published == status.digest:
            return True
        if not self.spec.has_deltas:
            self._counted = time.time()
            self._store.note_published(status.digest)
            return True
        total = self._sum(status)
        if total is None:
            return False
        self._report.write(phase="publishing")
        hold_points.at("before-publish")
        begun = time.monotonic()
        self.publishing = True
        try:
            extent = self._store.publish(
                self.host, total.tally, status.digest, self.spec.publish, total.distinct
            )
        finally:
            self.publishing = False
        self._leadership.withdraw()
        seconds = time.monotonic() - begun
        log.info(
            "%s: published %s in %.1f s", self.spec.name, plural(extent.words, "word"), seconds
        )
        return True

    def _sum(self, status: JobStatus) -> Sum | None:
        """Return the job's total word counts. Words that will not be published may be omitted.

        Returns None if another driver is still computing the totals, or if this replica has lost
        some counts.
        """
        if self._leadership.is_follower():
            begun = time.monotonic()
            offered = self._leadership.wait_for_sum(status.digest)
            self._work_seconds += time.monotonic() - begun
            if offered is not None:
                self._counted = time.time()
                log.info("%s: using the totals computed by another driver", self.spec.name)
                return offered
            if not self._leadership.is_late(status.digest):
                self._interval.shorten()
                return None
        if not self._fold():  # adds the dots applied after the last fold
            return None
        view = self._view
        self._counted = time.time()
        if self._status().digest == status.digest:  # the view matches ``status`` exactly
            with self._leadership.summing():
                return self._leadership.offer(status.digest, view.tally, self.spec.publish)
        return Sum(view.tally, len(view.tally))

    def _fold(self) -> bool:
        """Add the counts of newly applied splits to the running sum.

        Returns False if this replica has lost the counts for any splits. Those splits are marked as
        missing so that repair restores them.
        """
        with self._leadership.summing():
            self._view.refresh(self._store)
        for origin in sorted(self._view.incomplete):
            self._store.recheck(origin)
        return not self._view.incomplete

    def _end(self, status: JobStatus, away: set[str], dead: dict[str, Any]) -> None:
        manifest = self.outbox.manifest
        if not isinstance(manifest, StreamManifest):
            left_out.clear(self.folder.path)
        dead |= left_out.as_dead(self.folder.path, self.host)
        dead |= self._replaced.mixed
        shed = self.outbox.figures()["shed"]
        latencies = sorted(self._store.latencies())
        extent = self._store.extent()
        end = {"counted": self._counted, "ended": time.time(), "away": sorted(away)}
        if manifest.revision:
            end["began"] = self._manifest_written / 1e9  # otherwise, the creation time is used
        first = self.folder.first_end(manifest.revision)
        outcome: dict[str, Any] = {
            **self._report.size,
            **end,
            # A republished job finishes more than once. Its duration is based on the first time.
            "first": end if first is None else first,
            "job": self.spec.name,
            "revision": manifest.revision,
            "complete": not dead and not shed,
            "dead": dead,
            "mixed": self._replaced.mixed,
            "files": manifest.files,
            "stats": status.stats,
            "losses": losses.total(self.folder.path),
            "repairs": repairs.totals(self.folder.path),
            "state": status.digest,
            "published": extent._asdict() if extent else None,
            "seconds": time.time() - self._started,
            "latency_median": latencies[len(latencies) // 2] if latencies else None,
            "latency_max": latencies[-1] if latencies else None,
        }
        self._report.write()
        if isinstance(manifest, StreamManifest):  # exclude dropped splits
            outcome |= {**self._report.committed, "shed": shed, "unsent": manifest.unsent}
        self._report.recorder.record()  # take a final sample before the job appears finished
        self.folder.write_outcome(outcome)
        with suppress(Unavailable):  # the driver's audit closes it later
            self.own.registry.close(self.spec.name)
        log.info("%s: finished in %.1f s", self.spec.name, outcome["seconds"])
