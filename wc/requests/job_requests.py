"""Requests that start, follow, revise and delete jobs."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from msgspec import Struct

from wc.protocol.host_state import HostState, ListedJob, Work
from wc.protocol.job_progress import HostProgress
from wc.requests.input_requests import Row
from wc.requests.word_count_request import Job, JobOrLatest, Stdin, WordCountRequest

if TYPE_CHECKING:
    from wc.jobs.manifests.manifest import InputFile, Manifest
    from wc.requests.local_host import LocalHost


class JobReply(Struct):
    job: str


class PrepareReply(JobReply):
    """The size of the host's share of the job."""

    splits: int
    bytes: int


class PrepareJob(
    WordCountRequest[PrepareReply], command="prepare", many_files=True, writes="required"
):
    """Store a job on this host. Reads {spec, files} from stdin (see wc/jobs/submission.py)."""

    submission: Annotated[str, Stdin.TEXT]
    activate: Annotated[bool, "Also start the job."] = False

    def run(self, host: "LocalHost") -> PrepareReply:
        from wc.jobs import submission

        spec, share, peers = submission.read(self.submission)
        manifest = submission.first_manifest(share, spec, host.name)

        folder = host.folder(spec.name)
        folder.prepare(spec, manifest, peers, activate=self.activate, listed=share.get("listed", 0))
        if spec.stream and spec.stream.watch and host.name == spec.origins[0]:
            from wc.stream import earlier_files

            with suppress(OSError):  # the driver reports a directory that it cannot read
                earlier_files.record(spec.stream.watch, folder.path)
        return PrepareReply(spec.name, splits=manifest.total, bytes=manifest.total_bytes)


class ActivateJob(WordCountRequest[JobReply], command="activate", writes="required"):
    """Start a prepared job or revision. The driver finds it in the jobs directory."""

    job: Job
    revision: Annotated[int | None, "Revision to activate."] = None
    created: Annotated[float | None, "Fail unless the job was created at this Unix time."] = None

    def run(self, host: "LocalHost") -> JobReply:
        if self.revision is None:
            host.folder(self.job).activate(self.created)
        else:
            host.folder(self.job).activate_revision(self.revision)
        return JobReply(self.job)


class WatchJob(WordCountRequest[Iterator[HostProgress]], command="watch"):
    """Report a job's progress, one line at a time, until it finishes on this host."""

    job: Job

    def run(self, host: "LocalHost") -> Iterator[HostProgress]:
        from wc.queries.job_watch import watch

        return watch(host.config, self.job)


class ReadProgress(WordCountRequest[HostProgress], command="progress", timeout=10):
    """Report how many of another host's splits have been counted."""

    job: Job
    origin: Annotated[str, "The host that queues the splits."]

    def run(self, host: "LocalHost") -> HostProgress:
        from wc.jobs.manifests import manifest_file
        from wc.replication.progress_reader import ProgressReader

        store = host.replica.job(self.job)
        copy = store.manifest_copy(self.origin)
        if copy is None:
            raise ValueError(f"This host has no copy of {self.origin}'s manifest.")

        manifest = manifest_file.unpack(copy.packed)
        return ProgressReader(self.origin, manifest).read(store)


class ReadState(WordCountRequest[HostState], command="state"):
    """Report the status of this host's replica and of a job."""

    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> HostState:
        from wc.queries.host_status import status

        return status(host.config, host.replica, self.job)


class ObserveReplica(WordCountRequest[HostState]):
    """Like `ReadState`, but also report the workers' activity and the count of a word."""

    job: JobOrLatest = ""
    word: str | None = None

    def run(self, host: "LocalHost") -> HostState:
        from wc.queries import observation

        if self.word is None:
            return observation.observe(host.config, host.replica, self.job)
        return observation.watcher(self.word).observe(host.config)


class WorkReply(TypedDict):
    """What a host has measured during a job.

    - ``work``: each worker's totals.
    - ``memory``: each running worker's memory in bytes.
    - ``recorded``: the files in ``recorded_files``, joined with newlines.
    """

    work: dict[str, Work]
    memory: dict[str, int]
    recorded: str


def recorded_files(job: str) -> list[str]:
    """Return the files with a job's checkpoints, repairs and samples, within the jobs directory.

    They are written by wc/replication/checkpoints.py, wc/jobs/repair_logs.py and
    wc/driver/recorder.py.
    """
    return [".checkpoints.json", f"{job}/repairs.jsonl", f"{job}/samples.jsonl"]


class ReadWork(WordCountRequest[WorkReply], command="work", timeout=10):
    """Report how much of a job each worker on this host has counted, and the job's samples."""

    job: Job

    def run(self, host: "LocalHost") -> WorkReply:
        from wc.host import work_log, worker_files

        pids = worker_files.live_workers(host.config.jobs)
        memory = {worker: worker_files.resident_bytes(pid) for worker, pid in pids.items()}

        # The files are sent as a single text, and the controller verifies each line's checksum.
        recorded = ""
        for file_name in recorded_files(self.job):
            with suppress(OSError):
                recorded += (host.config.jobs / file_name).read_bytes().decode(errors="replace")
            recorded += "\n"

        work = work_log.of_job(host.config.jobs, self.job)
        return {"work": dict(work), "memory": memory, "recorded": recorded}


class ReadSpec(WordCountRequest[dict[str, Any]], command="job"):
    """Return a job's specification as JSON data, or {} if there is no such job."""

    job: JobOrLatest = ""
    replacement: Annotated[bool, "Return the job that is meant to replace it instead."] = False

    def run(self, host: "LocalHost") -> dict[str, Any]:
        from wc.requests.local_host import NoSuchJob

        if self.replacement:
            replacement = host.replacement_of(self.job)
            return dict(json.loads(replacement.to_json())) if replacement else {}

        # Check the disk first, because the driver may not have registered the job in Redis yet.
        spec = host.folder(self.job).spec() if self.job else None
        if spec is None:
            try:
                _, spec = host.job(self.job)
            except NoSuchJob:
                return {}
        return dict(json.loads(spec.to_json()))


class NamesReply(Struct):
    """The names of the existing jobs, oldest first, and of the deleted jobs."""

    jobs: list[str]
    deleted: list[str]


class ListJobNames(WordCountRequest[NamesReply], command="names"):
    """List the names of all jobs, including deleted jobs."""

    def run(self, host: "LocalHost") -> NamesReply:
        from wc.jobs import job_folder

        jobs = job_folder.current_jobs(host.config.jobs, host.ready_replica.registry.jobs())
        return NamesReply([spec.name for spec in jobs], deleted=host.deleted_jobs())


class JobsReply(Struct):
    host: str
    jobs: list[ListedJob]
    deleted: list[str]


class ListJobs(WordCountRequest[JobsReply], command="jobs"):
    """List each job's file count, word count, memory use and outcome."""

    def run(self, host: "LocalHost") -> JobsReply:
        from wc.queries.host_status import list_jobs

        jobs = list_jobs(host.config, host.ready_replica)
        return JobsReply(host.name, jobs, deleted=host.deleted_jobs())


class DeleteReply(Struct):
    """If ``replica`` is not empty, it says why the driver will have to finish the deletion."""

    host: str
    replica: str


class DeleteJobs(WordCountRequest[DeleteReply], command="delete", writes="required"):
    """Delete jobs on this host. Reads {job: origins} from stdin."""

    origins: Annotated[dict[str, list[str]], Stdin.JSON]

    def run(self, host: "LocalHost") -> DeleteReply:
        from wc.errors import Unavailable
        from wc.jobs.spec import SpecError
        from wc.replication.job_deletion import delete

        # A map-reduce job also has temporary files outside its directory.
        for job in self.origins:  # a dict of each job's origins
            with suppress(SpecError):
                spec = host.folder(job).spec()
                if spec and spec.tasks:
                    spec.tasks.remove_files()

        try:
            delete(host.replica, host.config.jobs, self.origins)
        except Unavailable as error:
            return DeleteReply(host.name, replica=str(error))
        return DeleteReply(host.name, replica="")


class RetryReply(JobReply):
    revived: int


class RetryFailedSplits(WordCountRequest[RetryReply], command="retry-dead", writes="required"):
    """Reset this host's failed splits, so that the driver enqueues them again."""

    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> RetryReply:
        from wc.errors import Unavailable

        _, spec = host.job(self.job)
        job_replicas = host.replicas.counter(spec.name)

        # Start a new attempt, so that the replicas ignore the failures of earlier ones.
        statuses = job_replicas.ask_all(lambda store: store.status([host.name]))
        attempts = [status.attempts.get(host.name, 0) for status in statuses.values()]
        next_attempt = max(attempts, default=0) + 1
        requeued_by_replica = job_replicas.ask_all(
            lambda store: store.retry_dead(host.name, next_attempt)
        )

        has_replica = host.name in host.replicas.by_name
        if has_replica and host.name not in requeued_by_replica:
            raise Unavailable(
                host.name, "Cannot requeue the failed splits because Redis is not responding."
            )

        folder = host.folder(spec.name)
        if folder.outcome() is not None:
            folder.reopen()  # the published result is out of date, so every driver resumes the job
        return RetryReply(spec.name, revived=max(requeued_by_replica.values()))


class RevisionsReply(Struct):
    """A host's `Revisions` (wc/jobs/job_folder.py), and how many files its stream has skipped."""

    active: int
    prepared: int
    skipped: int


class ReadRevisions(WordCountRequest[RevisionsReply], command="revisions"):
    """Report which revision of a job is active on this host, and which one is prepared."""

    job: Job

    def run(self, host: "LocalHost") -> RevisionsReply:
        from wc.stream import ended

        folder = host.folder(self.job)
        if not folder.is_active():
            raise ValueError(
                f"This host has not started or restored job {self.job} yet. Run `fab start-job "
                f"--name {self.job}` to wait for the job, and then try again."
            )
        active, prepared = folder.revisions()
        return RevisionsReply(active, prepared, skipped=len(ended.skipped(folder)))


class ConfirmJob(WordCountRequest[JobReply], command="confirm", writes="required"):
    """Record that an update or a retraction has found nothing to change in a job."""

    job: Job

    def run(self, host: "LocalHost") -> JobReply:
        from wc.jobs import last_confirmed

        last_confirmed.record(host.folder(self.job))
        return JobReply(self.job)


class RetractedReply(Struct):
    paths: list[str]


class ListRetracted(WordCountRequest[RetractedReply], command="retracted", many_files=True):
    """List this host's retracted files that match any glob. Reads [glob] from stdin."""

    job: Job
    patterns: Annotated[list[str], Stdin.JSON]

    def run(self, host: "LocalHost") -> RetractedReply:
        from wc.inputs import globs
        from wc.jobs.manifests.manifest import files_of, is_retracted
        from wc.stream import ended

        matches = globs.matcher(*self.patterns)
        paths: set[str] = set()
        for entry in filter(is_retracted, ended.revisable(host.folder(self.job)).entries):
            paths.update(file.path for file in files_of(entry) if matches(file.path))
        return RetractedReply(sorted(paths))


class ReviseReply(JobReply):
    """The number of new splits, and the numbers of the splits that the revision retracts."""

    counted: int
    retracts: list[int]


class PrepareRevision(
    WordCountRequest[ReviseReply], command="revise", many_files=True, writes="required"
):
    """Prepare a revision of this host's files. Reads {revision, retracted, files} from stdin.

    ``retracted`` lists paths. ``files`` and ``share`` are described in wc/jobs/submission.py.
    ``planned_at`` is [active, prepared], as `ReadRevisions` reported them before the files were
    listed. The request fails if they have changed.
    """

    job: Job
    revision: int
    retracted: list[str]
    files: list[Row]
    share: int = 1
    planned_at: tuple[int, int] | None = None

    def run(self, host: "LocalHost") -> ReviseReply:
        from wc.jobs import planning_times
        from wc.jobs.job_folder import Revisions
        from wc.jobs.submission import entries_of
        from wc.stream import ended

        folder = host.folder(self.job)
        planned_at = Revisions(*self.planned_at) if self.planned_at else folder.revisions()
        current = ended.revisable(folder)
        self._require_every_split(host, current)
        for file in current.recounted(self.retracted):
            self._require_unchanged(file)

        added = entries_of({"files": self.files, "share": self.share}, current.split_bytes)
        revised = current.revise(self.revision, self.retracted, added)
        folder.prepare_revision(revised, planned_at)
        planning_times.record(folder, current, ended.counted_from_ns(folder))

        new_splits = revised.total - current.total
        newly_retracted = set(revised.retracted()) - set(current.retracted())
        return ReviseReply(self.job, counted=new_splits, retracts=sorted(newly_retracted))

    def _require_every_split(self, host: "LocalHost", manifest: "Manifest") -> None:
        """Raise ValueError if the replicas may have splits that this host's manifest lacks.

        New files would reuse those splits' numbers, and the replicas would ignore their counts.
        """
        from faultline_common.reporting.formats import format_list
        from faultline_common.wording import plural
        from wc.crdt import bitmap

        readings = host.replicas.counter(self.job).ask_all(lambda store: store.read([host.name]))
        silent = sorted(host.replicas.by_name.keys() - readings.keys())
        if silent and host.folder(self.job).is_recreated():
            raise ValueError(
                f"This host restored job {self.job} from a copy, and Redis on "
                f"{format_list(silent)} may have a newer one but is not responding. The job was "
                "not changed. Run `fab status` for details, and try again once Redis responds."
            )

        statuses = [reading.status.origins[host.name] for reading in readings.values()]
        if any(status.copied_revision > manifest.revision for status in statuses):
            raise ValueError(
                f"A replica has a newer list of this host's files for job {self.job}. The job was "
                "not changed. Run `fab read-repair`, and then try again."
            )

        applied = bitmap.union([reading.dots[host.name].applied for reading in readings.values()])
        unlisted = bitmap.count(bitmap.difference(applied, bitmap.bits_up_to(manifest.total)))
        if unlisted:
            raise ValueError(
                f"Job {self.job} includes the counts of {plural(unlisted, 'split')} whose file "
                "names this host has lost, so it cannot be updated. The job was not changed. To "
                f"recount from scratch, run `fab start-job --replace --name {self.job} --input "
                "PATTERN`."
            )

    def _require_unchanged(self, file: "InputFile") -> None:
        """Raise InputError if a file that must be recounted has been changed or deleted."""
        from faultline_common.files.redaction import printable
        from wc.inputs import split_reader
        from wc.inputs.expand import InputError

        try:
            split_reader.require_unchanged(file)
        except OSError as error:
            changed = isinstance(error, split_reader.InputChanged)
            problem = "has changed" if changed else f"cannot be read ({error.strerror})"
            raise InputError(
                f"{printable(file.path)} {problem}. It shares a split with a file that is being "
                "retracted, so it must be recounted. Run `fab start-job --update --name "
                f"{self.job}` first to pick up changed and deleted files."
            ) from None


class FindUnretractable(WordCountRequest[dict[str, list[int]]], command="lacking"):
    """List the splits that this host cannot retract. Reads {origin: [seq]} from stdin."""

    job: Job
    splits: Annotated[dict[str, list[int]], Stdin.JSON]

    def run(self, host: "LocalHost") -> dict[str, list[int]]:
        counter = host.replicas.counter(self.job)
        return {origin: counter.unretractable(origin, seqs) for origin, seqs in self.splits.items()}
