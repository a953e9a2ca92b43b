"""The driver's reconciliation loop for a single job.

The driver daemon (driver_daemon.py) calls ``JobRun.run``. Each iteration inspects the replicas and
performs whichever of these steps remain:

1. Register the job, and enqueue this host's splits (queueing/outbox.py) for the workers to count
   (wc/worker/step.py).
2. Wait until no splits are outstanding and the replicas agree (convergence.py).
3. Publish the counts on the local replica (publisher.py).
4. Save the result on disk (wc/transfer/saved_result.py), and write the job's outcome. A job is only
   complete once a host has saved it. One host is enough, so only one saves a large result here, and
   it writes most of the file during the counting. The others save theirs in the background.

The same loop can therefore start a job, resume it after a driver crash and restore data that Redis
has lost.

The driver also adopts the splits of unreachable hosts (queueing/adoption.py). The job can then
finish without those hosts, and their replicas catch up later.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from msgspec.structs import asdict

from faultline_common import host_speed
from faultline_common.files import atomic_file
from faultline_common.waiting import Deadline
from wc import hold_points, steady_clock
from wc.backends.redis.replica import Replica
from wc.counts.delta import DeltaError
from wc.crdt.compaction import Disputed
from wc.crdt.damaged_counts import remove_damaged
from wc.crdt.status import OriginSummary, ReplicaJobStatus
from wc.driver.convergence import STALE_SECONDS, Convergence, LostSplitCounter
from wc.driver.job_context import JobContext
from wc.driver.mid_job_compaction import MidJobCompaction
from wc.driver.poll_interval import PollInterval, StallTimer
from wc.driver.progress_report import ProgressReport
from wc.driver.publisher import Publisher
from wc.driver.queueing.adoption import Adoption
from wc.driver.queueing.outbox import Outbox
from wc.driver.replaced_files import ReplacedFiles
from wc.driver.replacement import delete_replaced_job
from wc.errors import Unavailable
from wc.host import pacing
from wc.jobs import incident_log, repair_logs
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.protocol.job_progress import Completion, Outcome, SplitError
from wc.replication import record_notes
from wc.transfer.saved_result import SavedResult, is_saved

log = logging.getLogger(__name__)

#: The interval between rounds. A round is an iteration that checks all replicas unconditionally.
ROUND_SECONDS = 0.5
#: The interval at which the local replica is checked between iterations, near the end of a job.
GLANCE_SECONDS = 0.01
#: Every host saves a result up to this size before its outcome, which takes a few milliseconds.
SMALL_BYTES = 1 << 20
#: The approximate size of a word and its count.
WORD_BYTES = 16


class JobRun:
    """Runs one job within a host's driver."""

    #: Whether every split can be enqueued from the start, in which case the loop hurries to do so.
    is_batch = True
    compaction_class = MidJobCompaction

    def __init__(self, job: JobContext) -> None:
        self.job = job
        self._started = time.monotonic()
        self._interval = PollInterval(time.monotonic())

        self._adoption = Adoption(job, self._create_outbox)
        self._compaction = self.compaction_class(job)
        self._report = ProgressReport(job)
        self._incidents = incident_log.IncidentLog(job.folder)
        self._convergence = Convergence(job, self._interval)
        self._saved = SavedResult(job.replicas, job.spec)
        self.publisher = Publisher(job, self._interval, self._report)

        stale_seconds = pacing.interval(STALE_SECONDS, len(job.replicas.all))
        self._queue_stall = StallTimer(stale_seconds)
        self._retract_stall = StallTimer(stale_seconds)
        self._registered_on: set[str] = set()  # the replicas that know about the job
        self._round_at = 0.0  # when to check all replicas next, in monotonic seconds
        # The local status and the unreachable hosts when the replicas last agreed.
        self._agreed: tuple[list[OriginSummary], set[str]] | None = None
        # This host's incidents, all hosts' copies and the unreachable hosts, at the last sharing.
        self._shared: tuple[list[int], dict[str, int], set[str]] | None = None
        self._work_seconds = 0.0  # time spent compacting, summing and saving in this iteration

        self.outbox: Outbox
        self._manifest_mtime_ns = 0
        self._load_manifest()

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
            self.publisher.release()
            self._compaction.release()
            self._saved.discard_draft()
            for outbox in self._all_outboxes():
                outbox.close()

    def _run(self, stopping: Callable[[], bool]) -> None:
        while not stopping() and self.job.folder.path.exists():
            hold_points.at("before-turn")
            begun = time.monotonic()
            self._work_seconds = 0.0
            self.publisher.waited_seconds = 0.0
            if self._try_turn():
                return
            self._wait(self._pause_after(time.monotonic() - begun))

    def _try_turn(self) -> bool:
        """Like ``_turn``, but return False after an error that a later iteration can get past."""
        try:
            return self._turn()
        except FileNotFoundError:
            if self.job.folder.path.exists():  # otherwise, the job has just been deleted
                raise
        except Unavailable as error:
            log.warning("%s: %s", self.job.name, error)
            self._report.write_failure(error)
            self._interval.lengthen()
        except DeltaError:
            # Once the corrupt counts are removed, their splits are copied or counted again.
            if not remove_damaged(self.job.store, self.job.origins):
                raise
        return False

    def _pause_after(self, turn_seconds: float) -> float:
        """Return how many seconds to wait after an iteration that took ``turn_seconds``."""
        work_seconds = self._work_seconds + self.publisher.waited_seconds
        poll_seconds = turn_seconds - work_seconds
        # Time spent on summing or compacting already gave the other drivers a turn to poll.
        pause = pacing.pause(poll_seconds, len(self.job.origins)) - work_seconds
        return max(host_speed.scaled(self._interval.seconds), pause)

    def _wait(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the next iteration, or less if the job can probably finish."""
        if self._interval.has_just_settled:  # the other replicas are about to settle too
            seconds = min(seconds, host_speed.scaled(GLANCE_SECONDS))
        deadline = Deadline(seconds)

        may_finish_soon = self._interval.is_near_end and self.is_batch
        if may_finish_soon and self._settles_before(deadline):
            return
        time.sleep(deadline.seconds_left)

    def _settles_before(self, deadline: Deadline) -> bool:
        """Watch the local replica, and return True as soon as it has no outstanding splits.

        This is much cheaper than an iteration. If the replica is slow, we check it less often.
        """
        pause = host_speed.scaled(GLANCE_SECONDS)
        with suppress(Unavailable):  # the next iteration reports it
            while deadline.seconds_left > pause:
                time.sleep(pause)
                asked_at = time.monotonic()
                if self.job.store.status(self.job.origins).settled:
                    return True

                reply_seconds = time.monotonic() - asked_at
                backoff = pacing.pause(reply_seconds, processes=len(self.job.origins))
                pause = max(pause, backoff)
        return False

    def _turn(self) -> bool:
        """Run one iteration of the loop. Return True if the job has finished on this host."""
        self._load_manifest()
        self._register()
        status = self._status_after_restoring()
        local_splits = status.origins[self.job.host]
        replica_has_newer_manifest = local_splits.copied_revision > self.outbox.manifest.revision
        if replica_has_newer_manifest:
            self._restore_manifest()  # the next iteration starts over with the newer manifest
            return False

        # Look for lost splits first, because workers may recount them as soon as they are sent.
        self._replaced.note_progress(local_splits)
        away = self._adoption.away()
        self._losses.update(local_splits, away)

        # Keep the workers busy, and process what they have counted.
        is_round = self._start_round_if_due()  # a round is a periodic check of all replicas
        all_sent = self._send_all(status, away, is_round)
        self._retract_for_others(status)
        sum_seconds = self._compact_and_sum(status)

        # Compacting and summing can take a while, so report progress from a fresh status.
        status = self._status()
        self._report.note(status, away)
        self._adjust_interval(status, sum_seconds, all_sent)
        self._report.write()
        self._losses.add_applied(self._report.progress.applied)
        if is_round:
            self._share_new_incidents(status, away)

        if not self._is_work_done(status, away):
            return False
        away &= self._adoption.away()  # hosts may have come back during a long iteration
        if not self._replicas_agree(status, away, is_round):
            return False
        return self._finish(status, away)

    def _start_round_if_due(self) -> bool:
        """Return True if this iteration is a round, in which case the next one is scheduled."""
        if time.monotonic() < self._round_at:
            return False
        seconds = pacing.interval(ROUND_SECONDS, len(self.job.replicas.all))
        self._round_at = time.monotonic() + seconds
        return True

    def _adjust_interval(
        self, status: ReplicaJobStatus, sum_seconds: float, all_sent: bool
    ) -> None:
        self._interval.update(status, sum_seconds, time.monotonic())
        if self.is_batch and not all_sent:
            self._interval.shorten()  # refill the queue before the workers drain it

    # Starting the job.

    def _load_manifest(self) -> None:
        """Read the manifest if it has changed, and replace everything that depends on it."""
        mtime_ns = self.job.folder.manifest_path.stat().st_mtime_ns
        if mtime_ns == self._manifest_mtime_ns:
            return
        if self._manifest_mtime_ns:  # there is no outbox before the first load
            self.outbox.close()

        manifest = self.job.folder.manifest()
        # The command that renamed the manifest may not have synced the directory yet. A power
        # cut could then roll back split numbers that the replicas have already seen.
        atomic_file.sync(self.job.folder.path)

        self.outbox = self._create_outbox(self.job.host, manifest)
        self._report.begin(self.outbox)
        self._losses = LostSplitCounter(self.job, manifest)
        self._replaced = ReplacedFiles(self.job, manifest)
        self._manifest_mtime_ns = mtime_ns
        self._registered_on.clear()  # so that every replica gets the new manifest

    def _restore_manifest(self) -> None:
        """Switch to the replica's manifest, which is newer after a later backup was imported."""
        copy = self.job.store.manifest_copy(self.job.host)
        if copy is None:
            return

        if copy.revision > manifest_file.revision(self.job.folder.manifest_path):
            self.job.folder.write_restored(copy.revision)
            self.job.folder.replace_manifest(manifest_file.unpack(copy.packed))

    def _create_outbox(self, origin: str, manifest: Manifest) -> Outbox:
        return Outbox(self.job, origin, manifest)

    def _status(self) -> ReplicaJobStatus:
        status = self.job.store.status(self.job.origins)
        self.publisher.note_recounts(status)
        self._incidents.update(status.stats)
        return status

    def _status_after_restoring(self) -> ReplicaJobStatus:
        """Return the local status, after restoring any lost counts from the saved result.

        This must happen before anything is recounted, because the input may be gone.
        """
        status = self._status()
        if self._saved.restore(status):
            return self._status()
        return status

    def _register(self) -> None:
        """Ensure that every replica knows about the job and has this host's manifest."""

        def register_on(replica: Replica) -> None:
            if self._needs_registration(replica):
                replica.registry.open(self.job.spec)

        responding = self.job.replicas.ask_all(register_on).keys()
        newcomers = responding - self._registered_on
        if newcomers:
            self._registered_on |= newcomers
            self.outbox.share()  # send them the manifest

    def _needs_registration(self, replica: Replica) -> bool:
        if replica.name not in self._registered_on:
            return True
        # The local replica is checked every time, because Redis may have lost the job.
        return replica.name == self.job.host and not replica.registry.is_open(self.job.name)

    # Sending and tracking splits.

    def _all_outboxes(self) -> list[Outbox]:
        return [self.outbox, *self._adoption.outboxes.values()]

    def _send_all(self, status: ReplicaJobStatus, away: set[str], is_round: bool) -> bool:
        """Enqueue this host's splits, and any that it adopts. Return True if none are left."""
        all_sent = self._send(self.outbox, status, is_round)

        without_manifest = self._adoption.update(away)
        if without_manifest:  # another replica may have the manifest
            self._convergence.repair(sorted(without_manifest))

        for outbox in self._adoption.outboxes.values():
            if not self._send(outbox, status, is_round):
                all_sent = False
        return all_sent

    def _send(self, outbox: Outbox, status: ReplicaJobStatus, is_round: bool) -> bool:
        """Enqueue as many splits as the queue has room for. Return True if none are left.

        After the last split is enqueued, the total number of splits is written to the replicas. The
        write is repeated periodically in case a replica loses data.
        """
        origin = status.origins[outbox.origin]
        is_sealed = origin.total is not None and origin.revision >= outbox.manifest.revision
        if not outbox.enqueue(origin.high):
            return False

        if is_round or not is_sealed:
            outbox.seal()
        return True

    def _settle(self, outbox: Outbox, status: ReplicaJobStatus, is_stalled: bool) -> bool:
        """Requeue lost splits, and return True if all of the outbox's splits are finished.

        ``status`` comes from the local replica. ``is_stalled`` means that no split has finished
        recently.
        """
        origin = status.origins[outbox.origin]
        has_pending_retractions = origin.retracted < len(outbox.manifest.retracted())
        if has_pending_retractions:
            outbox.retract()
            return False
        if origin.settled:
            return True

        all_sent = outbox.enqueue(origin.high)
        if all_sent and outbox.backlog() == 0:
            # The queue is empty, so the unfinished splits were lost. Copy them from another
            # replica if possible, and count the rest again.
            self._convergence.repair([outbox.origin])
            outbox.requeue()
        elif is_stalled:
            # No worker is claiming the queued splits. Either the workers on other hosts consider
            # the job finished, or the queue has lost its consumer group.
            self._convergence.repair([outbox.origin])
            outbox.restore()
        return False

    def _retract_for_others(self, status: ReplicaJobStatus) -> None:
        """Complete retractions that have stalled on other hosts.

        A host that has been replaced has lost its archive, but this host may still have the deltas.
        """
        if not self._retract_stall.expired(status.digest, time.monotonic()):
            return

        for name, origin in sorted(status.origins.items()):
            has_outbox = name == self.job.host or name in self._adoption.outboxes
            if not has_outbox and origin.retracted < origin.retracted_total:
                self._retract_for(name)

    def _retract_for(self, origin: str) -> None:
        copy = self.job.store.manifest_copy(origin)
        if copy is None:
            return

        with suppress(ManifestError):  # the copy is damaged; the origin has the original
            self._create_outbox(origin, manifest_file.unpack(copy.packed)).retract()

    def _compact_and_sum(self, status: ReplicaJobStatus) -> float:
        """Process the splits counted so far. Return how many seconds the summing took."""
        started = time.monotonic()
        self._compact(status)
        compacted_at = time.monotonic()
        self._update_sum(status)
        summed_at = time.monotonic()
        self._write_ahead(status)

        self._work_seconds = time.monotonic() - started
        return summed_at - compacted_at

    def _compact(self, status: ReplicaJobStatus) -> None:
        try:
            self._compaction.run_if_due(status, self.publisher.leadership.is_growing)
        except Disputed:
            # Replicas disagree about a split. Settle that now, because a stream may never end.
            self._convergence.repair_own_splits()

    def _update_sum(self, status: ReplicaJobStatus) -> None:
        """Let the leader add up the counts as they arrive, so that little is left at the end."""
        if self._compaction.has_bases_ahead:
            self.publisher.release()  # the next compaction would make the running sum useless
        elif self.publisher.leadership.is_leader():
            self.publisher.update_sum()
            self._compaction.note_vocabulary(status, words=len(self.publisher.view.tally))

    def _write_ahead(self, status: ReplicaJobStatus) -> None:
        """Let the saver write the counts as they arrive, so that little is left at the end."""
        job = self.job
        if not (job.config.saves_results and self.is_batch and job.spec.has_deltas):
            return

        if self._compaction.has_bases_ahead or not self.publisher.leadership.is_saver():
            self._saved.discard_draft()
        elif self._saved.has_draft or job.stored_delta_bytes() > SMALL_BYTES:
            self._saved.write_ahead(status)

    # Finishing the job.

    def _is_work_done(self, status: ReplicaJobStatus, away: set[str]) -> bool:
        """Requeue what is lost or out of date. Return True if this driver has nothing to send."""
        is_stalled = self._queue_stall.expired(status.digest, time.monotonic())
        # Every outbox needs its turn, so do not stop at the first one that is unfinished.
        settled = [self._settle(outbox, status, is_stalled) for outbox in self._all_outboxes()]

        if not self._may_finish(status, away) or not all(settled):
            return False
        return not self._recount_replaced()

    def _replicas_agree(self, status: ReplicaJobStatus, away: set[str], is_round: bool) -> bool:
        """Return True if all splits are counted, and the reachable replicas match ``status``.

        Asking every replica is expensive, so between rounds we rely on an earlier agreement for as
        long as nothing has changed.
        """
        state = (status.comparable, away)
        has_changed = state != self._agreed
        if is_round or (status.settled and has_changed):
            is_converged = self._convergence.check(status, away, self.outbox)
            self._agreed = state if is_converged else None
        return state == self._agreed

    def _finish(self, status: ReplicaJobStatus, away: set[str]) -> bool:
        """Publish the counts and record the outcome. Return False if that has to wait."""
        if self._saved.has_draft:  # finish it now, while the leader is still adding up the counts
            self._saved.save(status)
        if not self.publisher.publish(status):
            return False
        hold_points.at("before-outcome")

        dead = self.job.store.dead()
        # Check that nothing has changed meanwhile. If the user has just retried the failed splits,
        # `dead` no longer lists them, and the outcome would wrongly say that the job is complete.
        if self._status().comparable != status.comparable:
            return False

        self._end(status, self._outcome(status, away, dead))
        return True

    def _may_finish(self, status: ReplicaJobStatus, away: set[str]) -> bool:  # noqa: ARG002
        """Return False to keep the job running. Subclasses can do their own work here."""
        return True

    def _recount_replaced(self) -> bool:
        """Schedule a recount of files replaced during the job. Return True if there are any."""
        spec = self.job.spec
        can_recount = spec.has_deltas and not spec.tasks and not spec.other_rules
        seqs = self._replaced.recount() if can_recount else []
        self._losses.forget(seqs)
        return bool(seqs)

    def _outcome(
        self, status: ReplicaJobStatus, away: set[str], dead: dict[str, SplitError]
    ) -> Outcome:
        """Describe the finished job. ``dead`` holds the errors of its failed splits."""
        job = self.job
        manifest = self.outbox.manifest
        dead = dead | self._replaced.mixed
        # Redis measured these with its own clock. Only a step of that clock gives impossible ones.
        job_age = job.now() - job.spec.created
        latencies = sorted(seconds for seconds in job.store.latencies() if 0 <= seconds <= job_age)
        extent = job.store.extent()

        shared_stats = self._share_statistics(status)

        completion = self._completion(away)
        # A republished job finishes more than once. Its duration is based on the first time.
        earlier = job.folder.earlier_outcome(manifest.revision)
        outcome = Outcome(
            **asdict(completion),
            first=earlier.first if earlier else completion,
            revision=manifest.revision,
            job=job.name,
            origin=job.host,
            complete=not dead,
            splits=manifest.total - len(manifest.retracted()),
            files=manifest.files,
            bytes=manifest.total_bytes,
            dead=dead,
            mixed=self._replaced.mixed,
            stats=incident_log.totals(job.folder, status.stats),
            losses=repair_logs.total_losses(job.folder.path),
            shared_stats=shared_stats,
            repairs=repair_logs.totals(job.folder.path),
            notes=record_notes.total(job.spec, job.store, job.replicas),
            state=status.digest,
            published=extent._asdict() if extent else None,
            seconds=time.monotonic() - self._started,
            latency_median=latencies[len(latencies) // 2] if latencies else None,
            latency_max=latencies[-1] if latencies else None,
        )

        self._report.write()  # bring the progress figures up to date one last time
        return outcome

    def _share_new_incidents(self, status: ReplicaJobStatus, away: set[str]) -> None:
        """Copy this host's incidents to the replicas, in case the host is lost during the job."""
        job = self.job
        counts = incident_log.all_counts(job.folder, status.stats)
        # A host that replaces another inherits its incidents before it adds any.
        has_incidents = any(counts) or job.folder.is_recreated()
        if not has_incidents or len(job.replicas.all) == 1:
            return

        # Compare the copies too, because another host may have overwritten ours with older ones.
        if self._shared != (counts, incident_log.shared(status.stats), away):
            self._shared = (counts, self._share_statistics(status), away)

    def _share_statistics(self, status: ReplicaJobStatus) -> dict[str, int]:
        """Give every replica the statistics of every host, and return them."""
        job = self.job
        copies = [incident_log.shared(other.stats) for other in job.statuses().values()]
        shared_stats = incident_log.merge(job.folder, job.host, status.stats, copies)

        # Leave the other figures alone, because their hosts may have just raised them.
        outdated = {
            key: count
            for key, count in shared_stats.items()
            if any(copy.get(key) != count for copy in copies)
        }
        if outdated:
            job.counter.ask_all(lambda store: store.keep_stats(outdated))
        return shared_stats

    def _completion(self, away: set[str]) -> Completion:
        completion = Completion(
            counted=self.publisher.counted_at, ended=self.job.now(), away=sorted(away)
        )
        if self.outbox.manifest.revision:  # revision 0 began when the job was created
            revised_at = self._manifest_mtime_ns / 1e9
            completion.began = steady_clock.from_file_time(self.job.config.jobs, revised_at)
        return completion

    def _end(self, status: ReplicaJobStatus, outcome: Outcome) -> None:
        if self.job.config.saves_results:
            outcome.saved = self._save(status)
        delete_replaced_job(self.job, outcome)
        self._report.recorder.record()  # take a final sample before the job appears finished
        self.job.folder.write_outcome(outcome)
        with suppress(Unavailable):  # the driver's audit closes it later
            self.job.own.registry.close(self.job.name)
        log.info("%s: finished in %.1f s", self.job.name, outcome.seconds)

    def _save(self, status: ReplicaJobStatus) -> bool:
        """Save the result, unless that is left to another host. Return True if it is saved here."""
        job = self.job
        result_bytes = job.stored_delta_bytes() + job.stored_base_bytes()
        workers_write_totals = not job.spec.has_deltas
        if workers_write_totals and (extent := job.store.extent()):
            # Such a job stores no counts per split, so the published totals are saved instead.
            result_bytes = WORD_BYTES * extent.words
            # `status` may have been read before the totals were marked as published.
            status = replace(status, published=status.digest)

        if result_bytes <= SMALL_BYTES or self._must_save(status):
            self._saved.save(status)
        return is_saved(job.config.jobs, job.spec, status)

    def _must_save(self, status: ReplicaJobStatus) -> bool:
        """Return True if this host has yet to save a large result for the job to be complete."""
        if is_saved(self.job.config.jobs, self.job.spec, status):
            return False  # `save` would read the whole file to check it

        leadership = self.publisher.leadership
        # Only a stream's leader knows when it has closed the last time window.
        return leadership.is_saver() if self.is_batch else leadership.is_leader()
