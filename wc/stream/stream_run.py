"""The driver's job loop (wc/driver/job_loop.py), extended for streams."""

from __future__ import annotations

from wc.crdt.compaction import compact
from wc.crdt.status import ReplicaJobStatus
from wc.driver.job_context import JobContext
from wc.driver.job_loop import JobRun
from wc.driver.mid_job_compaction import RETRY_SECONDS, MidJobCompaction
from wc.driver.queueing.outbox import Outbox
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import other_rules_note
from wc.protocol.job_progress import Outcome, SplitError
from wc.stream import left_out
from wc.stream.stream_outbox import StreamOutbox
from wc.stream.windows import open_windows


class StreamCompaction(MidJobCompaction):
    """Compacts every origin on this host's replica, rather than sharing the work.

    Each host then archives all the deltas, which it needs in order to add up a time window.
    """

    # A stream can run indefinitely, and every checkpoint has to save all of its deltas.
    byte_limit = 2 << 20
    base_fraction = 1.0  # every host rebuilds every base, so rewriting one costs more
    idle_seconds = RETRY_SECONDS

    def _awaits_first_base(self, _: ReplicaJobStatus) -> bool:
        return False

    def _fold(self, status: ReplicaJobStatus, limits: dict[str, int]) -> int | None:
        """Compact every origin as soon as one of them has reached its limit."""
        deltas = {name: origin.applied - origin.through for name, origin in status.origins.items()}
        if all(deltas[name] < limit for name, limit in limits.items()):
            return None

        job = self._job
        compacted = compact(job.counter, job.host, job.origins, fills_gaps=True)
        return 0 if compacted is None else compacted


class StreamRun(JobRun):
    """Sends a stream's splits when they are due, closes its time windows, and ends it."""

    is_batch = False
    compaction_class = StreamCompaction

    def __init__(self, job: JobContext) -> None:
        super().__init__(job)
        self._windows = open_windows(job)
        self._waits_for_senders = False  # the stream is ending, but other hosts are still sending
        if job.spec.other_rules and self._is_still_sending():
            job.folder.end_stream()  # every further split would fail

    def _is_still_sending(self) -> bool:
        """Return True if it is certain that the stream has not finished."""
        stream = self.job.spec.stream
        manifest = self.outbox.manifest
        if not stream or not isinstance(manifest, StreamManifest) or manifest.is_truncated:
            return False
        # A stream that ran out of input has no final manifest, and may only be publishing again.
        return bool(stream.watch) or not self.job.folder.has_ever_ended()

    def _create_outbox(self, origin: str, manifest: Manifest) -> Outbox:
        if self.job.spec.stream and isinstance(manifest, StreamManifest):
            return StreamOutbox(self.job, origin, manifest, self.job.spec.stream)
        return super()._create_outbox(origin, manifest)  # it was revised after it ended (ended.py)

    def _turn(self) -> bool:
        self._waits_for_senders = False
        if isinstance(self.outbox, StreamOutbox):
            self._end_if_due(self.outbox)
        return super()._turn()

    def _end_if_due(self, outbox: StreamOutbox) -> None:
        """Store the stream's final manifest if its time is up, or the user has ended it."""
        should_end = outbox.has_ended or self.job.folder.is_ending()
        if not should_end:
            if outbox.manifest.is_truncated:  # the final manifest has already been stored
                self._adoption.stop_stream()
            return

        self._adoption.stop_stream()
        final_manifest = outbox.finish()
        if final_manifest is None:
            self._waits_for_senders = True
            return

        if self.job.spec.other_rules:
            self._note_rest_as_skipped(final_manifest, planned_splits=outbox.manifest.total)
        self.job.folder.replace_manifest(final_manifest)

    def _note_rest_as_skipped(self, final_manifest: StreamManifest, planned_splits: int) -> None:
        """Keep a stream that had to end early from looking complete."""
        spec = self.job.spec
        watches_folder = bool(spec.stream and spec.stream.watch)
        if watches_folder or final_manifest.total < planned_splits:
            folder = self.job.folder.path
            left_out.LeftOut(folder).note("the rest of the input", other_rules_note(spec.name))
            final_manifest.skipped = left_out.read(folder)

    def _may_finish(self, status: ReplicaJobStatus, away: set[str]) -> bool:
        """Close the time windows that have ended. The leader cannot finish until all are closed."""
        if self._windows and self.publisher.leadership.is_leader():
            are_all_closed = self._windows.close(status, away)
            if not are_all_closed:
                return False
        return not self._waits_for_senders

    def _outcome(
        self, status: ReplicaJobStatus, away: set[str], dead: dict[str, SplitError]
    ) -> Outcome:
        """Describe the finished stream, including the inputs that it skipped or dropped."""
        manifest = self.outbox.manifest
        is_revised = not isinstance(manifest, StreamManifest)  # after it ended (ended.py)
        if is_revised and not self.job.spec.other_rules:  # an update has counted the skipped files
            left_out.clear(self.job.folder.path)

        skipped = left_out.as_dead(self.job.folder.path, self.job.host)
        outcome = super()._outcome(status, away, dead | skipped)
        if not isinstance(manifest, StreamManifest):
            return outcome

        shed = self.outbox.figures()["shed"]
        if shed:
            outcome.complete = False

        # The manifest includes the dropped splits, so report what was counted instead.
        outcome.files = self._report.progress.inputs
        outcome.bytes = self._report.progress.counted
        outcome.shed = shed
        outcome.unsent = manifest.unsent
        return outcome
