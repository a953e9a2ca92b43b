"""The driver's reconciliation loop for a single job.

The driver daemon (driver_daemon.py) calls ``JobRun.run``. Each iteration inspects the replicas and
performs whichever of these steps remain:

1. Register the job, and enqueue this host's splits (queueing/outbox.py) for the workers to count
   (wc/worker/step.py).
2. Wait until no splits are outstanding and the replicas agree (convergence.py).
3. Publish the counts on the local replica (publisher.py), and write the job's outcome.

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
from typing import Any

from wc.backends.backend_types import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core import hold_points
from wc.core.config import Config
from wc.core.files import atomic_file
from wc.core.flow import host_speed, pacing
from wc.counts.delta import DeltaError
from wc.crdt.status import JobStatus
from wc.driver.convergence import STALE_SECONDS, Convergence, LostSplitCounter
from wc.driver.mid_job_compaction import MidJobCompaction
from wc.driver.poll_interval import PollInterval, StallTimer
from wc.driver.progress_report import ProgressReport
from wc.driver.publisher import Publisher
from wc.driver.queueing.adoption import Adoption
from wc.driver.queueing.outbox import Outbox
from wc.driver.queueing.stream_outbox import StreamOutbox
from wc.driver.replaced_files import ReplacedFiles
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.replication.damaged_counts import remove_damaged
from wc.replication.delta_archive import Archive
from wc.stream import left_out
from wc.stream.windows import open_windows

log = logging.getLogger(__name__)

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
            replicas, self.own, spec, config.adopt_after_seconds, self._outbox, folder
        )
        self._archive = Archive(folder.path)
        self._compaction = MidJobCompaction(
            replicas, self.own, spec, self._archive, config.compact_bytes
        )
        self._started = time.time()
        self._informed: set[str] = set()  # replicas on which the job is registered
        self._interval = PollInterval(time.monotonic())
        stale = pacing.interval(STALE_SECONDS, len(replicas.all))
        self._queue_stall, self._retract_stall = StallTimer(stale), StallTimer(stale)
        self._round_at = 0.0  # monotonic time of the next round
        self._agreed: object = None  # local status and unreachable hosts at the last convergence
        self._work_seconds = 0.0  # time spent compacting and summing in this iteration
        self._report = ProgressReport(folder, replicas, self.own, spec.origins)
        self._convergence = Convergence(replicas, self.host, spec, folder, self._interval)
        self.publisher = Publisher(replicas, self.own, spec, self._interval, self._report)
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
            self.publisher.release()
            self._compaction.release()
            for outbox in (self.outbox, *self._adoption.outboxes.values()):
                outbox.close()

    def _run(self, stopping: Callable[[], bool]) -> None:
        while not stopping() and self.folder.path.exists():
            hold_points.at("before-turn")
            begun = time.monotonic()
            self._work_seconds = self.publisher.waited_seconds = 0.0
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
            worked = self._work_seconds + self.publisher.waited_seconds
            polled = time.monotonic() - begun - worked
            # Time spent on summing or compacting already gave the other drivers a turn to poll.
            pause = pacing.pause(polled, len(self.spec.origins)) - worked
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
            # Another replica may have the manifest.
            self._convergence.repair(sorted(without_manifest))
        for outbox in self._adoption.outboxes.values():
            all_sent &= self._send(outbox, status, is_round)
        self._retract_for_others(status)
        fold_seconds = self._compact_and_sum(status)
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
        is_leader = self.publisher.leadership.is_leader
        if self._windows and is_leader() and not self._windows.close(status, away):
            return False
        if is_ending or not all(settled) or self._recount_replaced():
            return False
        away &= self._adoption.away()  # hosts may have come back during a long iteration
        state = status.comparable, away
        if is_round or (status.settled and state != self._agreed):
            self._agreed = state if self._convergence.check(status, away, self.outbox) else None
        if state != self._agreed or not self.publisher.publish(status):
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
            self._losses = LostSplitCounter(self.replicas, self.folder, self.host, manifest)
            self._replaced = ReplacedFiles(self.replicas, self.spec.name, self.host, manifest)
            self._manifest_written = written
            self._informed.clear()

    def _outbox(self, origin: str, manifest: Manifest) -> Outbox:
        args = (self.replicas, self.own, self.spec.name, origin, manifest, self._archive)
        if self.spec.stream and isinstance(manifest, StreamManifest):
            return StreamOutbox(*args, spec=self.spec, stream=self.spec.stream, config=self._config)
        return Outbox(*args)

    def _status(self) -> JobStatus:
        status = self._store.status(self.spec.origins)
        self.publisher.note_recounts(status)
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
                self._convergence.repair([outbox.origin])
                outbox.requeue()
            elif stalled:
                # No worker is claiming the queued splits. Either the workers on other hosts
                # consider the job finished, or the queue has lost its consumer group.
                self._convergence.repair([outbox.origin])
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

    def _compact_and_sum(self, status: JobStatus) -> float:
        """Process the splits counted so far. Return how many seconds the summing took."""
        work_started = time.monotonic()
        self._compaction.run_if_due(status, self.publisher.leadership.is_growing)
        fold_started = time.monotonic()
        if self.publisher.leadership.is_leader() and not self._compaction.has_bases_ahead:
            self.publisher.fold()  # sum incrementally, so that little work is left at the end
            self._compaction.note_vocabulary(status, len(self.publisher.view.tally))
        self._work_seconds = time.monotonic() - work_started
        return time.monotonic() - fold_started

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

    def _recount_replaced(self) -> bool:
        """Schedule a recount of files replaced during the job. Return True if there are any."""
        seqs = self._replaced.recount() if self.spec.has_deltas and not self.spec.tasks else []
        self._losses.forget(seqs)
        return bool(seqs)

    def _end(self, status: JobStatus, away: set[str], dead: dict[str, Any]) -> None:
        manifest = self.outbox.manifest
        if not isinstance(manifest, StreamManifest):
            left_out.clear(self.folder.path)
        dead |= left_out.as_dead(self.folder.path, self.host)
        dead |= self._replaced.mixed
        shed = self.outbox.figures()["shed"]
        latencies = sorted(self._store.latencies())
        extent = self._store.extent()
        end = {"counted": self.publisher.counted_at, "ended": time.time(), "away": sorted(away)}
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
            "losses": repair_logs.total_losses(self.folder.path),
            "repairs": repair_logs.totals(self.folder.path),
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
