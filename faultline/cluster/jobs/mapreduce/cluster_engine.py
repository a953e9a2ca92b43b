"""Run map-reduce on the cluster as a map job followed by a reduce job.

Both are ordinary jobs whose splits are tasks, so leases, takeovers and speculative copies work as
usual. The app's files and packages are sent to the hosts first. To resume after an interruption,
run the same command with the job's name.
"""

from __future__ import annotations

import dataclasses
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

from msgspec.structs import replace

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.count_again import refuse_other_rules
from faultline.cluster.jobs.inputs.file_rows import (
    COMPRESSION,
    MTIME,
    PATH,
    SIZE,
    WHOLE,
    all_rows,
    size_of,
)
from faultline.cluster.jobs.inputs.plan_files import list_files
from faultline.cluster.jobs.job_lookup import IncompleteJobError, JobError
from faultline.cluster.jobs.mapreduce import app_deployment, job_output
from faultline.cluster.jobs.mapreduce.app_deployment import Platforms
from faultline.cluster.jobs.mapreduce.cluster_request import MapReduceRequest, SplitSize
from faultline.cluster.jobs.options.option_conflicts import require_same_job
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.job_progress import follow, progress_bar
from faultline.cluster.jobs.progress.job_results import figures, summary_lines
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.run_recording import try_to_record
from faultline.cluster.jobs.run_map_reduce import MapReduceResult
from faultline.cluster.jobs.submission.build_spec import SMALLEST_SPLIT
from faultline.cluster.jobs.submission.submit_job import SubmittedJob, submit
from faultline.cluster.runs import host_measurements
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import printable
from faultline_common.reporting.exit_codes import Detached
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from provision.software.cache import DATA
from wc.errors import AppError
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.mapreduce import job_summary
from wc.mapreduce.apps.combiner_check import evenly
from wc.requests.input_requests import ListFiles, Row
from wc.requests.map_reduce_requests import (
    AppReply,
    CheckCombiner,
    ClearTasks,
    EndReply,
    OpenReply,
    OpenTasks,
)
from wc.requests.word_requests import ReadTop

HOW_TO_START_AGAIN = "To start again, repeat the command with a new --name and --output."


class _ClusterSummary(job_summary.Summary):
    """The result of a job on the cluster. ``job`` is the job that ran the reduce tasks."""

    job: str


def on_cluster(
    inventory: Inventory, request: MapReduceRequest, listener: Listener
) -> Result[MapReduceResult]:
    """Run a map-reduce job on the cluster's workers, or resume it, and write its output.

    Raises IncompleteJobError if any task fails permanently, or JobError if the job cannot be
    started or its output cannot be written. A failed request to a host raises HostError, and other
    local I/O failures raise OSError.
    """
    with JobHosts(inventory) as cluster:
        runner = _Runner(cluster, request, listener)
        try:
            summary = runner.run()
        except KeyboardInterrupt:
            if not runner.started_phases:
                raise
            raise Detached(
                f"The job is still running. Run the same command with --name {request.name} to "
                "follow its progress and get the output."
            ) from None

    for warning in summary["warnings"]:
        listener.warn(warning)
    return Result(cast(MapReduceResult, summary), [job_summary.line(summary)])


class _Runner:
    """Takes one map-reduce job through both of its phases."""

    def __init__(self, cluster: JobHosts, request: MapReduceRequest, listener: Listener) -> None:
        self.cluster = cluster
        self.request = request
        self.listener = listener

        self.findings = Findings()
        #: The warnings to show when the job has finished.
        self.warnings: list[str] = []
        #: The names of the phases that the workers may have started.
        self.started_phases: list[str] = []
        #: True if an earlier attempt left its intermediate files.
        self.has_earlier_files = False

    def run(self) -> _ClusterSummary:
        """Run the job from start to finish, and return its summary."""
        started_at = time.monotonic()
        self._require_available_output()
        platforms = app_deployment.read_platforms(self.cluster)

        earlier_job = _latest_phase(self.cluster, self.request)
        if earlier_job is None:
            tasks = self.request.tasks
        else:
            tasks = self._tasks_for_resumed_job(earlier_job)

        folder = self._open_folder(tasks)
        self.has_earlier_files = folder.known

        with self._cleanup_on_error():
            if earlier_job is None:
                self._install_app(platforms)
            elif not self.has_earlier_files:
                raise _files_gone(earlier_job.name)
            app = app_deployment.load(self.cluster, tasks, platforms)

            map_tasks = replace(tasks, reader=app.reader)
            rows = self._list_inputs(folder.inputs, map_tasks)
            self._check_inputs(rows, map_tasks, app, platforms)
            map_job = self._map(map_tasks, rows, app)

            reduce_tasks = replace(map_tasks, kind="reduce", maps=map_job.name)
            reduce_job = self._reduce(reduce_tasks)
            statistics = self._finish(reduce_job, reduce_tasks, app)

        seconds = time.monotonic() - started_at
        return self._summary(reduce_job.name, tasks, statistics, seconds)

    def _summary(
        self, job: str, tasks: Tasks, statistics: EndReply, seconds: float
    ) -> _ClusterSummary:
        """Combine the host's statistics with the controller's own figures and warnings."""
        return {
            "job": job,
            "output": self.request.tasks.output,
            "maps": statistics["maps"],  # listed here so that it comes before "reduces"
            "reduces": tasks.reduces,
            "seconds": round(seconds, 3),
            **statistics,
            "warnings": statistics["warnings"] + self.warnings,
        }

    def _require_available_output(self) -> None:
        """Raise JobError if the controller is to write the output, but cannot create it."""
        output = self.request.tasks.output
        if job_output.is_output_local(self.cluster.inventory, output):
            job_output.require_available(Path(output))

    def _tasks_for_resumed_job(self, earlier_job: JobSpec) -> Tasks:
        """Return the task options that continue an earlier job in its working directory.

        Raises JobError if the request describes a different job, or the job cannot be continued.
        """
        requested = self.request.tasks
        stored = earlier_job.tasks
        if stored is None:  # The name belongs to a job of another kind.
            _require_same_tasks(self.request, requested, earlier_job)
            return requested

        refuse_other_rules(self.cluster.inventory, earlier_job)
        tasks = replace(requested, workspace=stored.workspace, lenient=stored.lenient)
        if stored.lenient and stored.workspace.is_copy and tasks.shipped != stored.shipped:
            # The job's upload may include undeclared files, so its digest cannot be compared.
            tasks = replace(tasks, shipped=stored.shipped)
            self.warnings.append(
                f"Job {self.request.name} used the copy of the app's files that it started with, "
                f"and ignored any later changes. {HOW_TO_START_AGAIN}"
            )
        if Path(tasks.app).parent == DATA / "apps":  # A bundled app moves with the installation.
            tasks = replace(tasks, app=stored.app)

        # The app's default reader is not known yet. It is compared when each phase is submitted.
        comparable = replace(tasks, kind=stored.kind, reader=tasks.reader or stored.reader)
        _require_same_tasks(self.request, comparable, earlier_job)
        return tasks

    def _open_folder(self, tasks: Tasks) -> OpenReply:
        """Have a host create the directory for intermediate files, unless it already exists.

        The reply says whether the directory existed, and has the globs to read. An input that is
        another job's output becomes a glob of that job's part files.
        """
        inventory = self.cluster.inventory
        for host in inventory.hosts:  # any host may be asked to write to this one's disk
            if Path(tasks.folder).is_relative_to(inventory.folder(host)):
                self.cluster.require_writable_disk(host)

        host_writes_output = not job_output.is_output_local(inventory, tasks.output)
        globs = self.request.input.split("\n")
        request = OpenTasks(tasks=tasks, publishes=host_writes_output, inputs=globs)
        return self.cluster.call_first(inventory.origins, request)

    def _install_app(self, platforms: Platforms) -> None:
        """Send the app's files and packages to the hosts, if it declares any."""
        if self.request.tasks.shipped:
            app_deployment.install(self.cluster, self.request, platforms, self.listener)

    @contextmanager
    def _cleanup_on_error(self) -> Iterator[None]:
        """Delete the intermediate files after an error, unless the job can still be resumed."""
        try:
            yield
        except BaseException as error:
            if self._can_resume_after(error):
                raise

            tasks = self.request.tasks
            try:
                self._remove_folder(tasks)
            except HostError as cleanup_error:
                error.add_note(f"Could not remove {tasks.folder}: {cleanup_error}")
            raise

    def _can_resume_after(self, error: BaseException) -> bool:
        """Return True if workers may have started on the job, and can still finish it."""
        if isinstance(error, IncompleteJobError):  # The job has failed permanently.
            return False
        return self.has_earlier_files or bool(self.started_phases)

    def _remove_folder(self, tasks: Tasks) -> None:
        self.cluster.call_first(self.cluster.inventory.origins, ClearTasks(tasks=tasks))

    def _list_inputs(self, globs: list[str], tasks: Tasks) -> list[Row]:
        # If the tasks can skip bad records, invalid bytes are no reason to refuse a file.
        errors = "replace" if tasks.most_bad else tasks.errors
        listings = list_files(
            self.cluster,
            "\n".join(globs),
            Reading(errors=errors, encoding=tasks.encoding),
            self.findings,
            shared=True,
            report=self.listener.say,
        )
        return list(all_rows(listings))

    def _check_inputs(
        self, rows: list[Row], tasks: Tasks, app: AppReply, platforms: Platforms
    ) -> None:
        """Collect the warnings about the input, and try the app's combine function on it."""
        files = [_input_file(row, app) for row in rows]
        self.warnings += job_summary.maps_warning(self.request.options["maps"], files)
        self.warnings += self.findings.uncommitted_notes()

        if app.combines and not tasks.lenient:
            self._check_combiner(platforms, tasks, files)

    def _check_combiner(self, platforms: Platforms, tasks: Tasks, files: list[InputFile]) -> None:
        """Raise IncompleteJobError if `combine` is wrong, or JobError if no host can check it."""
        hosts = [self.cluster.inventory.host(name) for name in platforms]
        try:
            reply = self.cluster.call_first(hosts, CheckCombiner(tasks=tasks, files=evenly(files)))
        except HostError as error:
            raise JobError(
                f"Cannot check the app's combine function. {sentence(error)} "
                "To see whether the app hangs or crashes, run it with --engine processes."
            ) from error

        if reply.error:
            raise IncompleteJobError(reply.error)

    def _map(self, tasks: Tasks, rows: list[Row], app: AppReply) -> SubmittedJob:
        """Divide the input files into map tasks, and run them."""
        split_size = _split_size(rows, self.request.options["maps"])
        if not app.splittable:
            _keep_files_whole(rows, split_size)

        job = self._run_phase(self.request.map_job_name, tasks, rows, split_size)
        if job.attached:
            self.warnings += self._ignored_options(job.spec, split_size)
            self._require_same_input(job.spec, rows)
        return job

    def _reduce(self, tasks: Tasks) -> SubmittedJob:
        """Run a reduce task for each partition of the map tasks' output."""
        # The map tasks report each partition's size in a counter with the partition's name.
        counters = _map_counters(self.cluster, tasks.maps)
        rows = [
            _partition_row(f"{tasks.folder}/{part}", size=counters[part])
            for part in job_output.part_names(tasks.reduces)
        ]
        return self._run_phase(self.request.name, tasks, rows, split_size="auto")

    def _finish(self, job: SubmittedJob, tasks: Tasks, app: AppReply) -> EndReply:
        """Write the output, remove the intermediate files, and return the job's statistics."""
        if tasks.shipped:
            app_deployment.save(self.cluster, job.spec, tasks, self.listener)

        statistics = job_output.deliver(
            self.cluster, tasks, job.name, requested_name=self.request.name, escapes=app.escapes
        )
        self._remove_folder(tasks)
        return statistics

    def _run_phase(
        self, name: str, tasks: Tasks, rows: list[Row], split_size: SplitSize
    ) -> SubmittedJob:
        """Run the map or the reduce tasks. Raises IncompleteJobError if any of them fails."""
        request = dataclasses.replace(
            self.request.phase(name, tasks, rows, split_size),
            listed_at=self.findings.listed,
        )
        job = submit(self.cluster, request, on_start=self.started_phases.append)
        if job.attached and not self.has_earlier_files:
            raise _files_gone(job.name)

        self.listener.say(f"job {job.name}: running {tasks.kind} tasks for {tasks.app}")
        with self.listener.live(progress_bar) as show_progress:
            progress = follow(self.cluster, job.spec, show_progress)

        self._summarize_and_record(job.spec, progress)
        if not progress.complete:
            raise IncompleteJobError(
                f"Job {job.name} produced no output because some tasks failed. Run "
                f"`fab logs --job {job.name}` to see what the app printed."
            )
        return job

    def _summarize_and_record(self, spec: JobSpec, progress: JobState) -> None:
        """Show the statistics of a finished phase, and record it as a run."""
        measurements = host_measurements.fetch_run_data(self.cluster, spec.name, spec.created)
        workers = worker_statistics.of_run(measurements)
        worker_table = worker_statistics.lines(workers, self.listener.out)
        for line in worker_table + summary_lines(spec, progress):
            self.listener.say(line)

        statistics = {"complete": progress.complete, **figures(spec, progress)}
        try_to_record(self.cluster, spec, statistics, self.listener, recorded_data=measurements)

    def _ignored_options(self, map_spec: JobSpec, split_size: SplitSize) -> list[str]:
        """Return a warning for each option that has changed since the map phase started."""
        name = self.request.name
        warnings = []
        if split_size not in ("auto", map_spec.split_bytes):
            warnings.append(
                f"--maps was ignored, because job {name} has already started. {HOW_TO_START_AGAIN}"
            )

        has_flag = self.request.options["no_speculation"]
        had_flag = not map_spec.speculate
        if bool(has_flag) != had_flag:
            original = "with --no-speculation" if had_flag else "without --no-speculation"
            warnings.append(f"Job {name} was started {original}, which cannot be changed.")
        return warnings

    def _require_same_input(self, map_spec: JobSpec, current_rows: list[Row]) -> None:
        """Raise JobError if the input may have changed since the map phase started."""
        origins = self.cluster.origins(map_spec)
        replies, _ = split_results(self.cluster.call_each(origins, ListFiles(job=map_spec.name)))
        if len(replies) < len(map_spec.origins):
            raise JobError(
                f"Cannot check whether the input of job {self.request.name} has changed, because a "
                f"host is down. Repeat the command when it is back. {HOW_TO_START_AGAIN}"
            )

        mapped_rows = [row for reply in replies.values() for row in reply.files]
        changed_paths = _changed_paths(mapped_rows, current_rows)
        if changed_paths:
            raise JobError(
                f"Cannot resume job {self.request.name}, because {printable(min(changed_paths))} "
                f"was added, changed or removed after it started. {HOW_TO_START_AGAIN}"
            )


def _input_file(row: Row, app: AppReply) -> InputFile:
    """Describe a file as the app will read it."""
    return InputFile(
        path=row[PATH],
        size=row[SIZE],
        mtime_ns=row[MTIME],
        compression=row[COMPRESSION],
        whole=row[WHOLE] or not app.splittable,
    )


def _split_size(rows: list[Row], map_count: int) -> SplitSize:
    """Return the size that divides the input into ``map_count`` tasks, or "auto" if that is 0."""
    if not map_count:
        return "auto"
    input_bytes = sum(size_of(row) for row in rows)
    return input_bytes // map_count + 1  # Round up, to avoid an extra task.


def _keep_files_whole(rows: list[Row], split_size: SplitSize) -> None:
    """Mark the files that would be divided, for an app whose reader needs whole files.

    Smaller files are never divided anyway. Leaving them unmarked lets them share a task.
    """
    largest_undivided = split_size if isinstance(split_size, int) else SMALLEST_SPLIT
    for row in rows:
        if size_of(row) > largest_undivided:
            row[WHOLE] = True


def _partition_row(path: str, size: int) -> Row:
    """Describe a reduce task's input as a file, so that it can be the split of an ordinary job."""
    mtime_ns = 0
    compression = "none"
    is_whole = True
    return [path, size, mtime_ns, compression, is_whole]


def _changed_paths(old_rows: Iterable[Row], new_rows: Iterable[Row]) -> set[str]:
    """Return the paths of the files that were added or removed, or have another size or mtime."""
    old_files = {(row[PATH], row[SIZE], row[MTIME]) for row in old_rows}
    new_files = {(row[PATH], row[SIZE], row[MTIME]) for row in new_rows}
    return {path for path, _, _ in old_files.symmetric_difference(new_files)}


def _map_counters(cluster: JobHosts, job: str) -> Counter[str]:
    """Return a map job's counters. Raises IncompleteJobError if it skipped all of its input."""
    # The counters are stored in place of word counts.
    reply = cluster.call_first(cluster.inventory.replicas, ReadTop(job=job, limit=0))
    counters = Counter(dict(reply["words"]))
    try:
        job_summary.require_usable_records(counters)
    except AppError as error:
        raise IncompleteJobError(str(error)) from None
    return counters


def _latest_phase(cluster: JobHosts, request: MapReduceRequest) -> JobSpec | None:
    """Return the latest phase of the job with the requested name, or None if there is none."""
    if request.is_new:
        return None
    return job_lookup.find(cluster, request.name) or job_lookup.find(cluster, request.map_job_name)


def _require_same_tasks(request: MapReduceRequest, tasks: Tasks, earlier_job: JobSpec) -> None:
    """Raise JobError unless a phase that runs ``tasks`` could attach to the earlier job."""
    phase = request.phase(earlier_job.name, tasks, files=[], split_size="auto")
    require_same_job(phase, earlier_job)


def _files_gone(job: str) -> JobError:
    return JobError(
        f"Job {job} already exists, but its intermediate files are gone. Choose another --name, or "
        f"run `fab delete-job --job {job}` first."
    )
