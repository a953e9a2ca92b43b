"""An outbox for streams, which enqueues each split when it is due (wc/stream/injector.py)."""

from __future__ import annotations

import time

from wc.crdt import bitmap
from wc.crdt.status import JobStatus
from wc.driver.job_context import JobContext
from wc.driver.queueing.outbox import Outbox
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import Stream
from wc.protocol.replies import Sample
from wc.stream.arrivals import Arrivals
from wc.stream.injector import Injector
from wc.stream.windows import Windows
from wc.stream.worker_scale import WorkerDemand, WorkerScale

#: How often to adjust the number of workers and to close windows.
SCALE_SECONDS, WINDOW_SECONDS = 1.0, 0.5
#: How often to check for splits that the queue has lost.
REQUEUE_SECONDS = 2.0


class StreamOutbox(Outbox):
    """An Outbox that sends splits on a schedule."""

    manifest: StreamManifest

    def __init__(self, job: JobContext, origin: str, manifest: Manifest, stream: Stream) -> None:
        super().__init__(job, origin, manifest)
        spec, config = job.spec, job.config
        is_own = self.origin == config.host
        #: True if new files can still be added to the manifest.
        self._grows = bool(stream.watch) and not self.manifest.revision
        self._arrivals: Arrivals | None = None
        if self._grows and is_own and self.origin == spec.origins[0]:
            self._arrivals = Arrivals(stream.watch, spec.created, job.folder.path, spec.reading)
            last = bitmap.last(self._job.settled_anywhere(self.origin, self.manifest))
            self._arrivals.begin(self.manifest, last)
        self.injector = Injector(job, origin, self.manifest, stream, self._arrivals)
        self._windows: Windows | None = None
        if self._arrivals and stream.window:
            known = {self.origin: self.manifest}
            self._windows = Windows(job, stream, known, known)
        self._closed_at = 0.0
        self._workers = WorkerScale(config) if stream.policy == "scale" and is_own else None
        self._demand = WorkerDemand(config.workers_per_host, config.workers_most)
        self._running, self._scaled_at = config.workers_per_host, 0.0
        self._requeued_at, self._earlier_high = time.monotonic(), 0

    def blocked_reason(self) -> str:
        return self.injector.blocked_reason or super().blocked_reason()

    def enqueue(self, high: int) -> bool:
        if not self.injector.ident:
            self.injector.start()
        self._requeue_overdue(high)
        self._close_windows()
        if self._workers and time.monotonic() - self._scaled_at >= SCALE_SECONDS:
            self._scaled_at = time.monotonic()
            limit, (in_flight, _) = self.injector.max_inputs, self.injector.in_flight
            self._running = self._demand.decide(in_flight, limit, self._running)
            self._workers.request_workers(self._running)
        return self.injector.finished and not self._grows  # a growing manifest is not final yet

    def _requeue_overdue(self, high: int) -> None:
        """Requeue lost splits at regular intervals.

        Batch jobs look for lost splits when the queue stalls or drains, but that may never happen
        in a stream. Splits sent since the previous check are skipped because most of them are still
        in flight.
        """
        if time.monotonic() - self._requeued_at >= REQUEUE_SECONDS:
            self.requeue(min(self._earlier_high, high, self.manifest.total))
            self._requeued_at, self._earlier_high = time.monotonic(), high

    def _close_windows(self) -> None:
        """Close the completed time windows, if this host is watching a directory."""
        if self._arrivals and self._windows and time.monotonic() - self._closed_at > WINDOW_SECONDS:
            self._closed_at = time.monotonic()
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

        Another driver may have taken over this host's splits and be further along in the schedule.
        Truncating the manifest too early would leave counts with no matching input. Each driver
        therefore records on its replica that it has stopped. Once all drivers have stopped, the
        manifest is truncated after the last split that any of them sent.
        """
        if self.manifest.revision:  # already truncated
            return self.manifest
        self.injector.end()
        if self._arrivals:
            self._arrivals.take_last(self.manifest)
        if self._grows:  # keep every file that arrived, since no other driver can be ahead
            return self.manifest.truncated(self.manifest.total)
        self._job.store.note_stopped()
        statuses = self._job.counter.ask_all(lambda store: store.status(self._job.origins))
        if any(status.published for status in statuses.values()):  # already fully counted
            return self.manifest
        sending = ", ".join(name for name in self._job.origins if not _has_stopped(name, statuses))
        if sending:
            self.injector.blocked_reason = (
                f"waiting for {sending} to stop sending before the stream can finish"
            )
            return None
        sent = [status.origins[self.origin].high for status in statuses.values()]
        settled = bitmap.last(self._job.settled_anywhere(self.origin, self.manifest))
        return self.manifest.truncated(max(*sent, settled, self.injector.done))

    def close(self) -> None:
        self.injector.end()
        if self._arrivals:
            self._arrivals.end()


def _has_stopped(origin: str, statuses: dict[str, JobStatus]) -> bool:
    own = statuses.get(origin)
    return own is not None and bool(own.stats.get("stopped") or own.origins[origin].revision)
