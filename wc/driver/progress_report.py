"""Report a job's progress to the user and record samples for timelines."""

from __future__ import annotations

import logging
from contextlib import suppress

from wc.crdt.status import ReplicaJobStatus
from wc.driver.job_context import JobContext
from wc.driver.queueing.outbox import Outbox
from wc.driver.recorder import Recorder
from wc.errors import Unavailable
from wc.protocol.job_progress import HostProgress, Phase, Sample
from wc.replication.progress_reader import ProgressReader

log = logging.getLogger(__name__)


class ProgressReport:
    """Writes one driver's progress reports for a job. ``progress`` holds the latest figures."""

    def __init__(self, job: JobContext) -> None:
        self._job = job
        self._high = 0  # the last enqueued split
        self._unconfirmed: dict[str, str] = {}  # blocking origin -> reason
        self.recorder = Recorder(job, self._figures)

    def begin(self, outbox: Outbox) -> None:
        """Start reporting on a new outbox. Each manifest revision has its own outbox."""
        progress = ProgressReader(outbox.origin, outbox.manifest)
        # Read the progress now. A sample of zero would make the timeline count every file twice.
        with suppress(Unavailable):
            progress.read(self._job.store)
        self._outbox = outbox
        self.progress = progress

    def write(self, phase: Phase | None = None) -> None:
        """Update the progress file. Raises Unavailable if the local replica does not respond."""
        progress = self.progress.read(self._job.store)
        if phase is not None:
            progress.phase = phase
        self._write(progress)

    def write_failure(self, error: Unavailable) -> None:
        """Report that the local replica is not responding."""
        self._write(self.progress.without_replica(), error)

    def _write(self, progress: HostProgress, failure: Unavailable | None = None) -> None:
        progress.troubles = self._troubles(failure)
        progress.sample = self.recorder.latest
        try:
            self._job.folder.write_progress(progress)
        except OSError as error:  # a full disk must not stop the job
            log.warning("%s: %s", self._job.folder.name, error)

    def _troubles(self, failure: Unavailable | None) -> dict[str, str]:
        """Return the reasons why the driver or workers are waiting, by replica or process."""
        host = self._job.host
        failing_replicas = self._job.replicas.failure_reasons()
        if failure is not None:
            failing_replicas.setdefault(failure.replica, failure.reason)

        troubles = {f"replica {name}": reason for name, reason in failing_replicas.items()}
        for worker, reason in self._job.folder.read_waits().items():
            troubles[f"{host}/{worker}"] = reason
        if reason := self._outbox.blocked_reason():
            troubles[f"{host}/driver"] = reason
        return troubles | self._unconfirmed

    def note(self, status: ReplicaJobStatus, away: set[str]) -> None:
        """Record how many splits have been enqueued and which hosts are blocking the job.

        The job cannot finish until every host has confirmed the current manifest revision. An
        unreachable host that has not yet done so blocks the job, because the other hosts cannot
        tell which revision it is using.
        """
        self._high = status.origins[self._job.host].high

        job = self._job.folder.name
        revision = self._outbox.manifest.revision
        reason = (
            f"unreachable, so it cannot confirm revision {revision}; if the host is permanently "
            f"lost, run `fab provision` and then `fab start-job --update --name {job}`"
        )
        unconfirmed = {
            f"origin {name}": reason
            for name in sorted(away & status.origins.keys())
            if status.origins[name].revision < revision
        }

        if newly_blocking := unconfirmed.keys() - self._unconfirmed.keys():
            log.warning("%s: waiting for %s: %s", job, ", ".join(sorted(newly_blocking)), reason)
        self._unconfirmed = unconfirmed

    def _figures(self) -> Sample:
        """Return the job's current metrics for the recorder."""
        outbox_figures = self._outbox.figures()
        committed = self.progress.inputs
        enqueued = self._outbox.manifest.inputs_until(self._high)

        # These are estimates. A stream's outbox has better values, which replace them.
        figures: Sample = {"injected": enqueued, "in_flight": max(0, enqueued - committed)}
        figures |= outbox_figures

        # A restarted injector begins at 0, but whatever is committed must have been injected.
        figures["injected"] = max(figures["injected"], committed)
        figures["committed"] = committed
        figures["bytes"] = self.progress.counted
        return figures
