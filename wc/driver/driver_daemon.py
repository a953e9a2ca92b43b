"""The driver daemon, which runs the jobs submitted to its host.

Each job is a directory on the host's disk (wc/jobs/job_folder.py). The driver runs every job that
has no outcome yet, such as one that `fab start-job` has just created, in a thread of its own
(wc/driver/job_loop.py).

It also audits finished jobs periodically, because Redis may have lost the published counts in a
crash, or the user may have asked to retry failed splits. In either case it resumes the job. Splits
that another replica or the saved result still has are copied rather than recounted. Another thread
saves the results (wc/transfer/saver.py).

If the host loses its disk, the driver restores its jobs from the other replicas. Finished jobs are
compacted once they have been idle for a while (wc/driver/final_compaction.py).
"""

from __future__ import annotations

import logging
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from faultline_common.wording import plural
from wc import plugins
from wc.backends.replica_set import ReplicaSet
from wc.counts import kernel
from wc.counts.delta import DeltaError
from wc.crdt.compaction import BaseChanged, BaseTooLarge
from wc.driver.final_compaction import compact_finished_job
from wc.driver.job_context import JobContext
from wc.driver.job_loop import JobRun
from wc.driver.publisher import publish_earlier_jobs
from wc.driver.resumed_jobs import ResumedJobs
from wc.errors import Unavailable
from wc.host.config import Config
from wc.jobs import tombstones, wakeup_pipe
from wc.jobs.job_folder import JobFolder, folders
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.replication.checkpoints import CheckpointLoop
from wc.replication.job_deletion import JobDeletion, distinct_jobs, known_jobs
from wc.transfer.saved_result import summary_of
from wc.transfer.saver import Saver

log = logging.getLogger(__name__)

#: How often to scan for new jobs (unless woken up sooner) and to audit finished jobs.
POLL_SECONDS, AUDIT_SECONDS = 0.5, 1.0
#: Maximum number of finished jobs to check per audit.
AUDIT_JOBS = 20
#: The fraction of CPU time that scans and audits may each use. Both get slower as jobs accumulate.
CPU_FRACTION = 0.02


@dataclass
class EndedJob:
    """The driver's record of a finished job."""

    spec: JobSpec
    state: str  # the published digest
    revision: int
    written: int  # the manifest's mtime in nanoseconds
    since: float  # the monotonic time at which the job became idle
    seen: tuple[Any, ...] | None = None  # the replica's change marker at the last successful audit
    compacted: bool = False


class Driver:
    """Runs each unfinished job in a separate thread."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.stop = threading.Event()
        self.replicas = ReplicaSet(config, "driver")
        self.replicas.watch("driver")
        self._own = self.replicas.by_name[config.host]
        self._deletion = JobDeletion(self.replicas)
        self._running: dict[str, tuple[threading.Thread, JobRun]] = {}
        self._resumed = ResumedJobs()
        self._saver = Saver(config, self.replicas, self._running)
        self._ended: dict[str, EndedJob] = {}
        self._refused: dict[str, str] = {}  # job -> reason, as logged
        #: The local replica's change marker at the last call to publish_earlier_jobs.
        self._published_at: tuple[Any, ...] | None = None

    def end(self) -> None:
        """Ask ``serve`` to shut down."""
        self.stop.set()
        self._saver.end()
        wakeup_pipe.notify(self.config.jobs)

    def serve(self) -> None:
        if self.config.checkpoint_seconds > 0:
            CheckpointLoop(self.config, self.stop, self._is_publishing).start()
        threading.Thread(target=self._saver.serve, name="saver", daemon=True).start()
        wakeup = wakeup_pipe.WakeupPipe(self.config.jobs)
        search_at, audit_at = 0.0, time.monotonic() + AUDIT_SECONDS
        notified = False
        while not self.stop.is_set():
            begun = time.thread_time()
            if notified or self._resumed.has_backlog or time.monotonic() >= search_at:
                self._start_jobs()
                search_at = _next_time(begun, POLL_SECONDS)
            if time.monotonic() >= audit_at:
                begun = time.thread_time()
                begun += self._audit()  # a compaction does not delay the next audit
                self._delete()
                self._restore_jobs()
                self._publish_earlier_jobs()
                audit_at = _next_time(begun, AUDIT_SECONDS)
            notified = wakeup.wait(POLL_SECONDS)
        wakeup.close()
        for thread, _ in list(self._running.values()):  # copy, because threads remove themselves
            thread.join()
        self.replicas.close()

    def _start_jobs(self) -> None:
        resumed: dict[str, JobSpec] = {}
        for folder in folders(self.config.jobs):
            with self._reporting_errors(folder):
                if (spec := self._unfinished_job(folder)) is None:
                    continue
                if folder.is_resumed():
                    resumed[folder.name] = spec
                else:
                    self._start(folder, spec)

        for name in self._resumed.admit(resumed, self._running):
            folder = JobFolder(self.config.jobs / name)
            with self._reporting_errors(folder):
                self._start(folder, resumed[name])

    def _unfinished_job(self, folder: JobFolder) -> JobSpec | None:
        """Return a directory's job if it needs to start. If it has finished, remember that."""
        name = folder.name
        if name in self._running:
            return None
        written = folder.ended_mtime_ns()
        if name in self._ended and self._ended[name].written == written:
            return None

        self._ended.pop(name, None)
        spec = folder.spec()
        if spec is None or (outcome := folder.outcome()) is None:
            return spec
        now = time.monotonic()
        self._ended[name] = EndedJob(spec, outcome["state"], outcome["revision"], written, now)
        return None

    @contextmanager
    def _reporting_errors(self, folder: JobFolder) -> Iterator[None]:
        """Report why a job cannot start. The next scan tries again, as the cause may be gone."""
        try:
            yield
        except (SpecError, ManifestError, OSError, ValueError, KeyError) as error:
            if self._refused.get(folder.name) != str(error):
                self._refused[folder.name] = str(error)
                log.error("%s: %s", folder.path, error)
            with suppress(OSError):
                troubles = {f"{self.config.host}/driver": str(error)}
                folder.write_progress(
                    {"origin": self.config.host, "phase": "enqueueing", "troubles": troubles}
                )

    def _start(self, folder: JobFolder, spec: JobSpec) -> None:
        foreign = sorted(set(spec.origins) - self.replicas.by_name.keys())
        if foreign and not self._has_splits_of(spec, foreign):
            raise SpecError(
                f"Job {spec.name} has splits assigned to {', '.join(foreign)}, but this cluster "
                f"only has replicas on {', '.join(sorted(self.replicas.by_name))}. Add the missing "
                "hosts back to the inventory, or run `fab delete-job`."
            )
        run_class: type[JobRun] = plugins.load("stream run") if spec.stream else JobRun
        run = run_class(JobContext(spec, folder, self.replicas, self.config))
        manifest = run.outbox.manifest
        splits, size = plural(manifest.total, "split"), plural(manifest.total_bytes, "byte")
        log.info("%s: %s, %s", folder.name, splits, size)
        thread = threading.Thread(target=self._run, args=(run,), name=folder.name, daemon=True)
        self._running[folder.name] = thread, run
        thread.start()

    def _has_splits_of(self, spec: JobSpec, origins: list[str]) -> bool:
        """Return True if these hosts are not needed for a job, because their splits are counted."""
        if summary_of(self.config.jobs, spec.name):
            return True
        with suppress(Unavailable):
            return self._own.job(spec.name).status(origins).settled
        return False

    def _run(self, run: JobRun) -> None:
        try:
            run.run(lambda: self.stop.is_set() or self._resumed.must_yield(run.job.name))
        except Exception:
            # Log the unexpected error and let the next scan restart the job.
            log.exception("%s: interrupted", run.job.name)
            self.stop.wait(AUDIT_SECONDS)
        finally:
            self._running.pop(run.job.name, None)
            kernel.release_memory()

    def _is_publishing(self) -> bool:
        return any(run.publisher.is_publishing for _, run in list(self._running.values()))

    def _delete(self) -> None:
        """Delete the local copies of jobs that were deleted on other hosts."""
        try:
            self._deletion.run()
        except OSError as error:
            log.error("cannot remove the directory of a deleted job: %s", error)

    def _restore_jobs(self) -> None:
        """Recreate missing job directories from the replicas after a host is wiped or replaced.

        Every replica stores each job's specification and all of its manifests. If this host takes
        part in a job but has no directory for it, the driver recreates the directory from those
        copies and runs the job as usual.

        A job may also be prepared on this host but not yet active. This means that the controller
        was interrupted after activating the job on another host, so it is activated here too.
        """
        host, deleted = self.config.host, tombstones.read(self.config.jobs)
        for spec in distinct_jobs(known_jobs(self.replicas)):
            folder = JobFolder(self.config.jobs / spec.name)
            # The directory may exist but be inactive, either because it was left incomplete or
            # because a command is still preparing the job.
            if host in spec.origins and not folder.is_active() and spec.name not in deleted:
                self._restore_job(folder, spec, host)

    def _restore_job(self, folder: JobFolder, spec: JobSpec, host: str) -> None:
        with suppress(OSError, SpecError):  # this job is not prepared here
            folder.activate(spec.created)
            return
        answers = self.replicas.ask_all(lambda replica: replica.job(spec.name).manifest_copy(host))
        copies = [copy for copy in answers.values() if copy is not None]
        if not copies:
            return
        _, packed = max(copies)
        try:
            manifest = manifest_file.unpack(packed)
            folder.prepare(spec, manifest, activate=True)
            folder.write_restored(manifest.revision)
        except (ManifestError, OSError, SpecError) as error:
            log.error("%s: cannot restore the job: %s", spec.name, error)
            return
        log.warning("%s: restored the missing job directory from a replica", spec.name)

    def _publish_earlier_jobs(self) -> None:
        # On failure, retry when the marker changes, which happens at least once a minute.
        with suppress(Unavailable, DeltaError):
            if (version := self._own.version()) != self._published_at:
                self._published_at = version
                publish_earlier_jobs(self._own)

    def _audit(self) -> float:
        """Check that the published counts are still intact for a batch of finished jobs.

        Jobs that fail the check are reopened, and idle jobs are compacted. Returns the CPU time
        spent on compaction, in seconds.
        """
        try:
            version = self._own.version()
            opened = {spec.name for spec in self._own.registry.open_jobs()}
        except Unavailable:
            return 0.0  # retry in the next audit
        due = [
            name
            for name, ended in self._ended.items()
            if ended.seen != version or self._is_idle(ended)
        ]
        deadline = time.monotonic() + POLL_SECONDS  # new jobs cannot start during an audit
        compacting = 0.0
        for job in due[:AUDIT_JOBS]:
            if time.monotonic() > deadline:
                break
            folder = JobFolder(self.config.jobs / job)
            ended = self._ended.pop(job)
            if not folder.path.exists():  # deleted
                continue
            try:
                if published := self._is_published(ended):
                    if job in opened:  # another driver reopened it after it finished here
                        self._own.registry.close(job)
                    if self._is_idle(ended):
                        begun = time.thread_time()
                        self._compact(folder, ended)
                        compacting += time.thread_time() - begun
                    ended.seen = version
            except Unavailable:
                published = True
            if published:
                self._ended[job] = ended  # move it to the back, so that other jobs get a turn
            else:
                log.warning("%s: the published counts are out of date; reopening the job", job)
                folder.reopen()
        return compacting

    def _is_published(self, ended: EndedJob) -> bool:
        status = self._own.job(ended.spec.name).status(ended.spec.origins)
        if status.origins[self.config.host].copied_revision > ended.revision:
            return False  # a later backup was imported
        return status.published == status.digest == ended.state and status.settled

    def _is_idle(self, ended: EndedJob) -> bool:
        """Return True if a finished job is due to be compacted, and no other job is running."""
        is_old = time.monotonic() - ended.since > self.config.compact_after_seconds
        return is_old and not ended.compacted and not self._running

    def _compact(self, folder: JobFolder, ended: EndedJob) -> None:
        """Do the next step of a finished job's compaction. Later audits continue it."""
        job = JobContext(ended.spec, folder, self.replicas, self.config)
        waited_seconds = time.monotonic() - ended.since - self.config.compact_after_seconds
        try:
            ended.compacted = compact_finished_job(job, ended.state, waited_seconds)
        except BaseChanged:
            ended.since = time.monotonic()  # retry later
        except (OSError, sqlite3.Error, DeltaError, BaseTooLarge) as error:
            log.error("%s: compaction failed: %s", folder.path, error)
            ended.since = time.monotonic()


def _next_time(begun: float, seconds: float) -> float:
    """Return when a periodic task should next run.

    The usual delay is ``seconds``, but it is extended to keep the task's CPU use within
    CPU_FRACTION. ``begun`` is the thread's CPU time when the task started.
    """
    return time.monotonic() + max(seconds, (time.thread_time() - begun) / CPU_FRACTION)
