"""Report a job's progress to the user and record samples for timelines."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from wc.backends.backend_types import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core.replies import HostProgress, Phase
from wc.crdt.status import JobStatus
from wc.driver.queueing.outbox import Outbox
from wc.jobs.job_folder import JobFolder
from wc.replication.progress_reader import ProgressReader
from wc.stream.recorder import Recorder

log = logging.getLogger(__name__)


class ProgressReport:
    """Writes one driver's progress reports for a job."""

    def __init__(
        self, folder: JobFolder, replicas: ReplicaSet, own: Replica, origins: Sequence[str]
    ) -> None:
        self._folder, self._replicas, self._host = folder, replicas, own.name
        self._store = own.job(folder.name)
        self._high = 0  # the last enqueued split
        self._unconfirmed: dict[str, str] = {}  # blocking origin -> reason
        self.recorder = Recorder(folder, own, origins, self._figures)

    def begin(self, outbox: Outbox) -> None:
        """Start reporting on a new outbox. Each manifest revision has its own outbox."""
        progress = ProgressReader(outbox.origin, outbox.manifest)
        # Read the progress now. A sample of zero would make the timeline count every file twice.
        with suppress(Unavailable):
            progress.read(self._store)
        self._outbox, self._progress = outbox, progress

    @property
    def applied(self) -> bytes:
        """A bitmap of the applied splits as of the last report, excluding retracted splits."""
        return self._progress.applied

    @property
    def size(self) -> HostProgress:
        """The host's name and the size of its input in splits and bytes."""
        return self._progress.size

    @property
    def committed(self) -> dict[str, int]:
        """The number of files and bytes counted as of the last report."""
        return {"files": self._progress.inputs, "bytes": self._progress.counted}

    def write(self, phase: Phase | None = None) -> None:
        """Update the progress file. Raises Unavailable if the local replica does not respond."""
        progress = self._progress.read(self._store)
        self._write(progress | {"phase": phase or progress["phase"]})

    def write_failure(self, error: Unavailable) -> None:
        """Report that the local replica is not responding."""
        self._write(self.size | {"phase": "unreachable"}, error)

    def _write(self, progress: HostProgress, failure: Unavailable | None = None) -> None:
        """Write the progress file, including any reasons why the driver or workers are waiting."""
        replicas = self._replicas.failure_reasons()
        if failure is not None:
            replicas.setdefault(failure.replica, failure.reason)
        troubles = {f"replica {name}": reason for name, reason in replicas.items()}
        waits = self._folder.read_waits()
        troubles |= {f"{self._host}/{process}": reason for process, reason in waits.items()}
        if reason := self._outbox.blocked_reason():
            troubles[f"{self._host}/driver"] = reason
        troubles |= self._unconfirmed
        progress |= {"troubles": troubles, "sample": self.recorder.latest}
        try:
            self._folder.write_progress(dict(progress))
        except OSError as error:  # a full disk must not stop the job
            log.warning("%s: %s", self._folder.name, error)

    def note(self, own: JobStatus, away: set[str]) -> None:
        """Record how many splits have been enqueued and which hosts are blocking the job.

        The job cannot finish until every host has confirmed the current manifest revision. An
        unreachable host that has not yet done so blocks the job, because the other hosts cannot
        tell which revision it is using.
        """
        self._high = own.origins[self._host].high
        revision, job = self._outbox.manifest.revision, self._folder.name
        reason = (
            f"unreachable, so it cannot confirm revision {revision}; if the host is permanently "
            f"lost, run `fab provision` and then `fab start-job --update --name {job}`"
        )
        unconfirmed = {
            f"origin {name}": reason
            for name in sorted(away & own.origins.keys())
            if own.origins[name].revision < revision
        }
        if new := unconfirmed.keys() - self._unconfirmed.keys():
            log.warning("%s: waiting for %s: %s", job, ", ".join(sorted(new)), reason)
        self._unconfirmed = unconfirmed

    def _figures(self) -> dict[str, Any]:
        """Return the job's current metrics for the recorder."""
        figures, committed = self._outbox.figures(), self._progress.inputs
        injected = self._outbox.manifest.inputs_until(self._high)
        in_flight = {"injected": injected, "in_flight": max(0, injected - committed)}
        row = {**in_flight, **figures, "committed": committed, "bytes": self._progress.counted}
        return row | {"injected": max(row["injected"], committed)}  # a new injector starts at 0
