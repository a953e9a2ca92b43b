"""The driver daemon, which runs the jobs submitted to its host.

Each job is a directory on the host's disk (wc/jobs/job_folder.py). The driver runs every job that
has no outcome yet, such as one that `fab start-job` has just created, in a thread of its own
(wc/driver/job_loop.py).

It also audits finished jobs periodically, because Redis may have lost the published counts in a
crash, or the user may have asked to retry failed splits. In either case it resumes the job. Splits
that another replica or the saved result still has are copied rather than recounted. Another thread
saves the results (wc/transfer/saver.py).

If the host loses its disk, the driver restores its jobs from the other replicas. It also repairs
damaged files (wc/driver/file_repair.py and archive_repair.py). Finished jobs are compacted once
they have been idle for a while (wc/driver/final_compaction.py).
"""

from __future__ import annotations

import logging
import sqlite3
import threading
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from faultline_common.waiting import Deadline
from faultline_common.wording import plural
from wc import plugins
from wc.backends.replica_set import ReplicaSet
from wc.counts import kernel
from wc.counts.delta import DeltaError
from wc.crdt.compaction import BaseChanged, BaseTooLarge
from wc.driver.archive_repair import ArchiveRepair
from wc.driver.file_repair import FileRepair
from wc.driver.final_compaction import compact_finished_job
from wc.driver.job_context import JobContext
from wc.driver.job_loop import JobRun
from wc.driver.publisher import publish_earlier_jobs
from wc.driver.replacement import delete_replaced_job
from wc.driver.resumed_jobs import ResumedJobs
from wc.errors import Unavailable
from wc.host.config import Config
from wc.jobs import tombstones, wakeup_pipe
from wc.jobs.job_folder import JobFolder, folders
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.protocol.job_progress import HostProgress
from wc.replication.checkpoints import CheckpointLoop
from wc.replication.job_deletion import JobDeletion, distinct_jobs, known_jobs
from wc.transfer.saved_result import summary_of
from wc.transfer.saver import Saver

log = logging.getLogger(__name__)

#: How often to scan for new jobs, unless woken up sooner.
POLL_SECONDS = 0.5
#: How often to check for the next batch while a host is refilling an archive.
TRANSFER_POLL_SECONDS = 0.05
#: How often to audit finished jobs.
AUDIT_SECONDS = 1.0
#: Maximum number of finished jobs to check per audit.
AUDIT_JOBS = 20
#: The fraction of CPU time that scans and audits may each use. Both get slower as jobs accumulate.
CPU_FRACTION = 0.02


@dataclass
class EndedJob:
    """The driver's record of a finished job."""

    spec: JobSpec
    digest: str  # of the published counts
    revision: int
    manifest_mtime_ns: int
    idle_since: float  # monotonic seconds
    audited_version: Hashable = None  # the replica's version at the last successful audit
    is_compacted: bool = False


class Driver:
    """Runs each unfinished job in a separate thread."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.stop = threading.Event()
        self.replicas = ReplicaSet(config, "driver")
        self.replicas.watch("driver")
        self._own = self.replicas.by_name[config.host]
        self._deletion = JobDeletion(self.replicas)
        self._file_repair = FileRepair(self.replicas, config.host)
        self._archive_repair = ArchiveRepair(self.replicas, config.host)
        self._running: dict[str, tuple[threading.Thread, JobRun]] = {}
        self._resumed = ResumedJobs()
        self._saver = Saver(config, self.replicas, self._running)
        self._ended: dict[str, EndedJob] = {}
        self._refused: dict[str, str] = {}  # job -> reason, as logged
        #: The local replica's version at the last call to publish_earlier_jobs.
        self._published_version: Hashable = None
        #: The CPU time that the current audit has spent on compaction, in seconds.
        self._compaction_seconds = 0.0

    def end(self) -> None:
        """Ask ``serve`` to shut down."""
        self.stop.set()
        self._saver.end()
        wakeup_pipe.notify(self.config.jobs)

    def serve(self) -> None:
        """Start new jobs and look after finished ones, until ``end`` is called."""
        if self.config.checkpoint_seconds > 0:
            CheckpointLoop(self.config, self.stop, self._is_publishing).start()
        threading.Thread(target=self._saver.serve, name="saver", daemon=True).start()

        wakeup = wakeup_pipe.WakeupPipe(self.config.jobs)
        self._serve_until_stopped(wakeup)
        wakeup.close()

        for thread, _ in list(self._running.values()):  # copy, because threads remove themselves
            thread.join()
        self.replicas.close()

    def _serve_until_stopped(self, wakeup: wakeup_pipe.WakeupPipe) -> None:
        next_scan = 0.0
        next_audit = time.monotonic() + AUDIT_SECONDS
        was_notified = False
        while not self.stop.is_set():
            may_have_jobs = was_notified or self._resumed.has_backlog
            if may_have_jobs or time.monotonic() >= next_scan:
                cpu_before = time.thread_time()
                self._start_jobs()
                next_scan = _next_time(POLL_SECONDS, time.thread_time() - cpu_before)

            if time.monotonic() >= next_audit:
                cpu_seconds = self._do_housekeeping()
                next_audit = _next_time(AUDIT_SECONDS, cpu_seconds)

            if self._archive_repair.is_transferring:
                self._repair_archives()
                was_notified = wakeup.wait(TRANSFER_POLL_SECONDS)
            else:
                was_notified = wakeup.wait(POLL_SECONDS)

    def _do_housekeeping(self) -> float:
        """Audit finished jobs, and catch up with the other hosts. Return the CPU seconds used.

        The result leaves out compaction, which should not delay the next audit.
        """
        cpu_before = time.thread_time()
        self._compaction_seconds = 0.0

        self._audit()
        self._delete()
        self._restore_jobs()
        self._file_repair.step()
        self._repair_archives()
        self._publish_earlier_jobs()

        return time.thread_time() - cpu_before - self._compaction_seconds

    def _repair_archives(self) -> None:
        finished = [ended.spec for ended in self._ended.values()]
        running = [run.job.spec for _, run in list(self._running.values())]
        self._archive_repair.step(finished, running)

    def _start_jobs(self) -> None:
        """Start every new job, and as many of the resumed jobs as there are slots for."""
        resumed: dict[str, JobSpec] = {}
        for folder in folders(self.config.jobs):
            with self._reporting_errors(folder):
                spec = self._unfinished_job(folder)
                if spec is None:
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
        """Return the job in ``folder`` if it needs to be started, or else None.

        A finished job is recorded in ``_ended``, so that later scans do not read its files again.
        """
        name = folder.name
        if name in self._running:
            return None
        mtime_ns = folder.ended_mtime_ns()
        if name in self._ended and self._ended[name].manifest_mtime_ns == mtime_ns:
            return None  # it has finished, and has not been reopened or revised since

        self._ended.pop(name, None)
        spec = folder.spec()
        if spec is None:
            return None
        outcome = folder.outcome()
        if outcome is None:
            return spec

        self._ended[name] = EndedJob(
            spec, outcome.state, outcome.revision, mtime_ns, idle_since=time.monotonic()
        )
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
                    HostProgress(phase="enqueueing", origin=self.config.host, troubles=troubles)
                )

    def _start(self, folder: JobFolder, spec: JobSpec) -> None:
        """Run a job in a new thread."""
        self._require_replicas(spec)
        # The code for streams is only imported when it is needed.
        run_class: type[JobRun] = plugins.load("stream run") if spec.stream else JobRun
        run = run_class(JobContext(spec, folder, self.replicas, self.config))

        manifest = run.outbox.manifest
        splits = plural(manifest.total, "split")
        log.info("%s: %s, %s", folder.name, splits, plural(manifest.total_bytes, "byte"))

        thread = threading.Thread(target=self._run, args=(run,), name=folder.name, daemon=True)
        self._running[folder.name] = (thread, run)
        thread.start()

    def _require_replicas(self, spec: JobSpec) -> None:
        """Raise SpecError if a job needs hosts that have left the cluster."""
        missing = sorted(set(spec.origins) - self.replicas.by_name.keys())
        if missing and not self._has_splits_of(spec, missing):
            raise SpecError(
                f"Job {spec.name} has splits assigned to {', '.join(missing)}, but this cluster "
                f"only has replicas on {', '.join(sorted(self.replicas.by_name))}. Add the missing "
                "hosts back to the inventory, or run `fab delete-job`."
            )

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
        The same goes for a revision.
        """
        deleted = tombstones.read(self.config.jobs)
        for spec in distinct_jobs(known_jobs(self.replicas)):
            if self.config.host not in spec.origins or spec.name in deleted:
                continue
            # The directory may exist but be inactive, either because it was left incomplete or
            # because a command is still preparing the job.
            folder = JobFolder(self.config.jobs / spec.name)
            if not folder.is_active():
                self._restore_job(folder, spec)
            elif folder.has_prepared_revision():
                self._follow_owner(folder, spec)

    def _follow_owner(self, folder: JobFolder, spec: JobSpec) -> None:
        """Activate the prepared revision if the job's owner, its first origin, has done so."""
        # The job can be deleted or revised at any time. If the replica is down, we try again later.
        with suppress(Unavailable, OSError, ValueError, ManifestError):
            prepared = folder.revisions().prepared
            origins = self._own.job(spec.name).status(spec.origins).origins
            is_decided = origins[spec.origins[0]].copied_revision == prepared
            is_imported = origins[self.config.host].copied_revision >= prepared
            if is_decided and not is_imported:
                folder.activate_revision(prepared)

    def _restore_job(self, folder: JobFolder, spec: JobSpec) -> None:
        """Activate a job if it is prepared on this host, or else recreate its directory."""
        with suppress(OSError, SpecError):  # raised if the job is not prepared here
            folder.activate(spec.created)
            return
        self._recreate_folder(folder, spec)

    def _recreate_folder(self, folder: JobFolder, spec: JobSpec) -> None:
        """Recreate a job's directory from the newest manifest that any replica has."""
        host = self.config.host
        answers = self.replicas.ask_all(lambda replica: replica.job(spec.name).manifest_copy(host))
        copies = [copy for copy in answers.values() if copy is not None]
        if not copies:
            return
        newest = max(copies)  # they are ordered by revision

        try:
            folder.recreate(spec, manifest_file.unpack(newest.packed))
        except (ManifestError, OSError, SpecError) as error:
            log.error("%s: cannot restore the job: %s", spec.name, error)
            return
        log.warning("%s: restored the missing job directory from a replica", spec.name)

    def _publish_earlier_jobs(self) -> None:
        # On failure, retry when the version changes, which happens at least once a minute.
        with suppress(Unavailable, DeltaError):
            version = self._own.version()
            if version != self._published_version:
                self._published_version = version
                publish_earlier_jobs(self._own)

    def _audit(self) -> None:
        """Audit a batch of the finished jobs that may have changed or are due for compaction."""
        try:
            version = self._own.version()
            open_jobs = {spec.name for spec in self._own.registry.open_jobs()}
        except Unavailable:
            return  # retry in the next audit

        due = [
            name
            for name, ended in self._ended.items()
            if ended.audited_version != version or self._is_due_for_compaction(ended)
        ]
        deadline = Deadline(POLL_SECONDS)  # new jobs cannot start during an audit
        for name in due[:AUDIT_JOBS]:
            if deadline.has_passed:
                break
            self._audit_job(name, version, is_open=name in open_jobs)

    def _audit_job(self, name: str, version: Hashable, *, is_open: bool) -> None:
        """Reopen a finished job if its published counts are not intact. Otherwise, tidy it up."""
        folder = JobFolder(self.config.jobs / name)
        ended = self._ended.pop(name)
        if not folder.path.exists():  # deleted
            return

        with suppress(Unavailable):  # retry in a later audit
            if not self._is_published(ended):
                log.warning("%s: the published counts are out of date; reopening the job", name)
                folder.reopen()
                return
            if is_open:  # another driver reopened it after it finished here
                self._own.registry.close(name)
            if ended.spec.replaces:
                self._finish_replacement(folder, ended)
            if self._is_due_for_compaction(ended):
                cpu_before = time.thread_time()
                self._compact(folder, ended)
                self._compaction_seconds += time.thread_time() - cpu_before
            ended.audited_version = version

        self._ended[name] = ended  # it is now at the back, so that other jobs get a turn

    def _finish_replacement(self, folder: JobFolder, ended: EndedJob) -> None:
        """Delete the job that this one replaces, if that was not possible when it finished."""
        job = JobContext(ended.spec, folder, self.replicas, self.config)
        if outcome := folder.outcome():
            delete_replaced_job(job, outcome)

    def _is_published(self, ended: EndedJob) -> bool:
        status = self._own.job(ended.spec.name).status(ended.spec.origins)
        local_splits = status.origins[self.config.host]
        if local_splits.copied_revision > ended.revision:
            return False  # a later backup was imported
        if local_splits.revision < ended.revision:
            # The replica has lost the revision. The digest does not show this if the revision
            # changed no counts, but the other hosts cannot finish without it.
            return False
        return status.is_published and status.settled and status.digest == ended.digest

    def _is_due_for_compaction(self, ended: EndedJob) -> bool:
        """Return True if a finished job has been idle for long enough, and no job is running."""
        if ended.is_compacted or self._running:
            return False
        return time.monotonic() - ended.idle_since > self.config.compact_after_seconds

    def _compact(self, folder: JobFolder, ended: EndedJob) -> None:
        """Do the next step of a finished job's compaction. Later audits continue it."""
        job = JobContext(ended.spec, folder, self.replicas, self.config)
        waited_seconds = time.monotonic() - ended.idle_since - self.config.compact_after_seconds
        try:
            ended.is_compacted = compact_finished_job(job, ended.digest, waited_seconds)
        except BaseChanged:
            ended.idle_since = time.monotonic()  # retry later
        except (OSError, sqlite3.Error, DeltaError, BaseTooLarge) as error:
            log.error("%s: compaction failed: %s", folder.path, error)
            ended.idle_since = time.monotonic()


def _next_time(interval: float, cpu_seconds: float) -> float:
    """Return when a periodic task that has just used ``cpu_seconds`` should next run.

    The usual delay is ``interval``, but it is extended to keep the task within CPU_FRACTION.
    """
    return time.monotonic() + max(interval, cpu_seconds / CPU_FRACTION)
