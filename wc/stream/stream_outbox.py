"""An outbox for streams, which enqueues each split when it is due (wc/stream/injector.py)."""

from __future__ import annotations

import time

from wc.crdt import bitmap
from wc.crdt.status import ReplicaJobStatus
from wc.driver.job_context import JobContext
from wc.driver.queueing.outbox import Outbox
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import Stream
from wc.protocol.job_progress import Sample
from wc.stream import left_out
from wc.stream.arrivals import Arrivals, replay_logs
from wc.stream.injector import Injector
from wc.stream.windows import Windows
from wc.stream.worker_scale import WorkerDemand, WorkerScale

#: How often to adjust the number of workers.
SCALE_SECONDS = 1.0
#: How often to close windows.
WINDOW_SECONDS = 0.5
#: How often to check for splits that the queue has lost.
REQUEUE_SECONDS = 2.0


class StreamOutbox(Outbox):
    """An Outbox that sends splits on a schedule."""

    manifest: StreamManifest

    def __init__(self, job: JobContext, origin: str, manifest: Manifest, stream: Stream) -> None:
        super().__init__(job, origin, manifest)
        is_local = origin == job.host
        #: True if new files can still be added to the manifest.
        self._grows = bool(stream.watch) and not self.manifest.is_truncated

        self._arrivals: Arrivals | None = None
        self._windows: Windows | None = None
        self._windows_closed_at = 0.0
        is_watcher = is_local and origin == job.origins[0]  # only the first host watches
        if self._grows and is_watcher and job.spec.other_rules:
            # A file that has been rewritten would lose its counts, and could not get new ones.
            replay_logs(job.folder.path, self.manifest)
        elif self._grows and is_watcher:
            self._start_watching(stream)
        elif is_watcher:
            self._restore_skipped()
        self.injector = Injector(job, origin, self.manifest, stream, self._arrivals)

        config = job.config
        self._scale = WorkerScale(config) if stream.policy == "scale" and is_local else None
        self._demand = WorkerDemand(config.workers_per_host, config.workers_most)
        self._worker_count = config.workers_per_host
        self._scaled_at = 0.0

        self._requeued_at = time.monotonic()
        self._high_at_last_requeue = 0

    def _start_watching(self, stream: Stream) -> None:
        """Add the watched directory's files to the manifest, and track their time windows."""
        job = self._job
        self._arrivals = Arrivals(stream.watch, job.spec.created, job.folder.path, job.spec.reading)
        self._arrivals.begin(self.manifest, self._last_settled())
        if stream.window:
            self._windows = Windows(job, stream, [self.origin], {self.origin: self.manifest})

    def _restore_skipped(self) -> None:
        """Keep an incomplete stream incomplete, even if this host has lost its disk since."""
        skipped = left_out.LeftOut(self._job.folder.path)
        for path, reason in self.manifest.skipped.items():
            skipped.note(path, reason)

    def _last_settled(self) -> int:
        return bitmap.last(self._job.settled_anywhere(self.origin, self.manifest))

    def blocked_reason(self) -> str:
        return self.injector.blocked_reason or super().blocked_reason()

    def enqueue(self, high: int) -> bool:
        """Start the injector and do the stream's upkeep. Return True once everything is sent."""
        has_started = self.injector.ident is not None
        if not has_started:
            self.injector.start()

        self._requeue_overdue(high)
        self._close_windows()
        self._scale_workers()
        return self.injector.finished and not self._grows  # a growing manifest is not final yet

    def _scale_workers(self) -> None:
        if self._scale is None or time.monotonic() - self._scaled_at < SCALE_SECONDS:
            return

        self._scaled_at = time.monotonic()
        self._worker_count = self._demand.decide(
            self.injector.in_flight.inputs, self.injector.max_inputs, self._worker_count
        )
        self._scale.request_workers(self._worker_count)

    def _requeue_overdue(self, high: int) -> None:
        """Requeue lost splits at regular intervals.

        Batch jobs look for lost splits when the queue stalls or drains, but that may never happen
        in a stream. Splits sent since the previous check are skipped because most of them are still
        in flight.
        """
        if time.monotonic() - self._requeued_at >= REQUEUE_SECONDS:
            self.requeue(min(self._high_at_last_requeue, high, self.manifest.total))
            self._requeued_at = time.monotonic()
            self._high_at_last_requeue = high

    def _close_windows(self) -> None:
        """Close the completed time windows, if this host is watching a directory."""
        if self._arrivals is None or self._windows is None:
            return

        if time.monotonic() - self._windows_closed_at > WINDOW_SECONDS:
            self._windows_closed_at = time.monotonic()
            status = self._job.store.status(self._job.origins)
            self._windows.close_until(status, self._arrivals.complete_until)

    def figures(self) -> Sample:
        return self.injector.figures()

    def retracted(self) -> int:
        """Return the number of dropped splits. Raises Unavailable if Redis does not respond."""
        return self._job.store.status([self.origin]).origins[self.origin].retracted

    @property
    def has_ended(self) -> bool:
        """True if the job is watching a directory and has reached its time limit."""
        return self._grows and self.injector.finished

    def finish(self) -> StreamManifest | None:
        """Stop sending splits and return the final manifest.

        Returns None if other hosts may still be sending. The caller must first close any outboxes
        that it runs on behalf of other hosts.
        """
        if self.manifest.is_truncated:
            return self.manifest

        self.injector.end()
        if self._arrivals:
            self._arrivals.take_last(self.manifest)
        if self._grows:
            # No other driver can be further along in a watched directory, so keep every file.
            final_manifest = self.manifest.truncated(self.manifest.total)
            final_manifest.skipped = left_out.read(self._job.folder.path)
            return final_manifest
        return self._truncate_once_all_have_stopped()

    def _truncate_once_all_have_stopped(self) -> StreamManifest | None:
        """Cut the manifest after the last split that was sent, or return None if it is too early.

        Another driver may have taken over this host's splits and be further along in the schedule.
        Truncating the manifest too early would leave counts with no matching input. Each driver
        therefore records on its replica that it has stopped, and waits for the others.
        """
        self._job.store.note_stopped()
        statuses = self._job.statuses()
        if any(status.published for status in statuses.values()):  # already fully counted
            return self.manifest

        still_sending = [name for name in self._job.origins if not _has_stopped(name, statuses)]
        if still_sending:
            names = ", ".join(still_sending)
            self.injector.blocked_reason = (
                f"waiting for {names} to stop sending before the stream can finish"
            )
            return None

        last_queued = [status.origins[self.origin].high for status in statuses.values()]
        last_sent = max(*last_queued, self._last_settled(), self.injector.done)
        return self.manifest.truncated(last_sent)

    def close(self) -> None:
        self.injector.end()
        if self._arrivals:
            self._arrivals.end()


def _has_stopped(origin: str, statuses: dict[str, ReplicaJobStatus]) -> bool:
    """Return True if a host's replica says that its driver has stopped sending."""
    status = statuses.get(origin)
    if status is None:
        return False

    has_final_manifest = status.origins[origin].revision > 0
    return bool(status.stats.get("stopped")) or has_final_manifest
