"""Run map-reduce on the cluster as a map job followed by a reduce job.

Both are ordinary jobs whose splits are tasks, so leases, takeovers and speculative copies work as
usual. The app's files and packages are sent to the hosts first. To resume after an interruption,
run the same command with the job's name.
"""

from __future__ import annotations

import dataclasses
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import cast

from msgspec.structs import replace

from faultline.cluster.jobs import job_lookup, old_jobs
from faultline.cluster.jobs.job_lookup import IncompleteJobError, JobError
from faultline.cluster.jobs.job_request import require_same
from faultline.cluster.jobs.mapreduce import job_output
from faultline.cluster.jobs.mapreduce.cluster_request import MapReduceRequest
from faultline.cluster.jobs.plan_files import plan, size_of
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.job_progress import follow, progress_bar
from faultline.cluster.jobs.progress.job_results import figures, summary_lines
from faultline.cluster.jobs.progress.run_recording import try_to_record
from faultline.cluster.jobs.run_map_reduce import MapReduceResult
from faultline.cluster.jobs.submit_job import SMALLEST_SPLIT, SubmittedJob, submit
from faultline.cluster.runs import host_measurements
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts, OutdatedHost
from faultline_common.files.redaction import printable
from faultline_common.reporting.exit_codes import Detached
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.connect.contract import CommandFailed, ConnectionFailed, ConnectorError
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host, Inventory
from wc.errors import AppError
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.shipment import Shipment
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import VERSION, Tasks
from wc.mapreduce import job_summary
from wc.mapreduce.apps.combiner_check import evenly
from wc.requests.input_requests import ListFiles, Row
from wc.requests.map_reduce_requests import (
    AppReply,
    CheckApp,
    CheckCombiner,
    ClearTasks,
    EndTasks,
    InstallApp,
    OpenTasks,
    PlatformReply,
    ReadPlatform,
    SaveApp,
)
from wc.requests.word_requests import ReadTop

#: The index of the "do not split this file" flag in a row returned by `plan`.
WHOLE = 4

#: The Python version and architecture of each reachable host, by host name.
Platforms = Mapping[str, PlatformReply]
#: The size of a split in bytes, or "auto".
Split = int | str


def on_cluster(
    inventory: Inventory, job: MapReduceRequest, listener: Listener
) -> Result[MapReduceResult]:
    with JobHosts(inventory) as cluster:
        runner = _Runner(cluster, job, listener)
        try:
            summary = runner.run()
        except KeyboardInterrupt:
            if not runner.begun:
                raise
            raise Detached(
                f"The job is still running. Run the same command with --name {job.name} to follow "
                "its progress and get the output."
            ) from None
    for warning in summary["warnings"]:
        listener.warn(warning)
    return Result(
        cast(MapReduceResult, summary), [job_summary.line(cast(job_summary.Summary, summary))]
    )


class _Runner:
    """Takes one map-reduce job through both of its phases."""

    def __init__(self, cluster: JobHosts, request: MapReduceRequest, listener: Listener) -> None:
        self.cluster, self.request, self.listener = cluster, request, listener
        self.findings = Findings()
        self.begun: list[str] = []  # the phases that the workers may have started
        self.has_files = False  # whether an earlier attempt left its intermediate files

    def run(self) -> Answer:
        """Run a map-reduce job and return its summary (see wc/mapreduce/job_summary.py).

        Raises IncompleteJobError if any task fails permanently, or JobError if the job cannot be
        started or its output cannot be written. A failed request to a host raises HostError, and
        other local I/O failures raise OSError.
        """
        cluster, request, start = self.cluster, self.request, time.monotonic()
        origins = cluster.inventory.origins
        if is_local := job_output.is_output_local(cluster.inventory, request.tasks.output):
            job_output.require_available(Path(request.tasks.output))
        hosts, version = _platforms(cluster)
        if existing := _latest_phase(cluster, request):
            tasks, warnings = _tasks_to_resume(request, existing)
        else:
            tasks, warnings = old_jobs.tasks_for_hosts(request.tasks, version)
            self.request = request = dataclasses.replace(request, tasks=tasks)
        warnings = [*request.warnings, *warnings]
        globs = request.input.split("\n")
        opened = cluster.call_first(
            origins, OpenTasks(tasks=tasks, publishes=not is_local, inputs=globs)
        )
        self.has_files = opened["known"]
        with self._cleanup_on_error():
            if existing and not self.has_files:
                raise _files_gone(existing.name)
            if tasks.shipped and not existing:
                _ship_app(cluster, request, hosts, self.listener)
            app = _check_app(cluster, tasks, hosts)
            tasks = replace(tasks, reader=app["reader"])
            rows = self._inputs(opened["inputs"], tasks)
            files = [
                InputFile._make([*row[:WHOLE], row[WHOLE] or not app["splittable"], False])
                for row in rows
            ]
            wanted_maps = request.options["maps"]
            warnings += job_summary.maps_warning(wanted_maps, files)
            warnings += self.findings.uncommitted_notes()
            warnings += self.findings.lfs_warnings()
            if tasks.version >= 3 and app["combines"]:
                warnings += self._check_combiner(next(iter(hosts)), tasks, files)

            total = sum(map(size_of, rows))
            split = total // wanted_maps + 1 if wanted_maps else "auto"
            if not app["splittable"]:
                least = split if isinstance(split, int) else SMALLEST_SPLIT
                for row in rows:  # smaller files are never split anyway, and can share a task
                    row[WHOLE] |= size_of(row) > least
            maps = self._run_phase(f"{request.name}-map", tasks, rows, split)
            if maps.attached:
                warnings += self._ignored_changes(maps.spec, rows, split)
            sizes = _map_counters(cluster, maps.name)
            parts = [f"part-{number:05}" for number in range(tasks.reduces)]
            rows = [[f"{tasks.folder}/{name}", sizes[name], 0, "none", True] for name in parts]
            tasks = replace(tasks, kind="reduce", maps=maps.name)
            reduces = self._run_phase(request.name, tasks, rows, "auto")
            if tasks.shipped:
                _save_app(cluster, reduces.spec, tasks, self.listener)
            summary = _collect(cluster, tasks, reduces.name, request.name, app["escapes"])
            cluster.call_first(origins, ClearTasks(tasks=tasks))
        return {
            "job": reduces.name,
            "output": request.tasks.output,
            "maps": summary.pop("maps"),
            "reduces": tasks.reduces,
            "seconds": round(time.monotonic() - start, 3),
            **summary,
            "warnings": [*summary["warnings"], *warnings],
        }

    def _run_phase(self, name: str, tasks: Tasks, rows: list[Row], split: Split) -> SubmittedJob:
        """Run the map or the reduce tasks, summarize them and record the run."""
        cluster, listener = self.cluster, self.listener
        phase = self.request.phase(name, tasks, rows, split)
        phase = dataclasses.replace(phase, utf16=self.findings.utf16, listed=self.findings.listed)
        job = submit(cluster, phase, self.begun.append)
        if job.attached and not self.has_files:
            raise _files_gone(job.name)
        listener.say(f"job {job.name}: running {tasks.kind} tasks for {tasks.app}")
        with listener.live(progress_bar) as report:
            progress = follow(cluster, job.spec, report, is_new=not job.attached)
        data = host_measurements.ask(cluster, job.name, job.spec.created)
        table = worker_statistics.lines(worker_statistics.of_run(data), listener.out)
        for line in table + summary_lines(job.spec, progress):
            listener.say(line)
        results = {"complete": progress.complete, **figures(job.spec, progress)}
        try_to_record(cluster, job.spec, results, listener, recorded_data=data)
        if not progress.complete:
            raise IncompleteJobError(
                f"Job {job.name} produced no output because some tasks failed. Run "
                f"`fab logs --job {job.name}` to see what the app printed."
            )
        return job

    @contextmanager
    def _cleanup_on_error(self) -> Iterator[None]:
        """Delete the intermediate files after an error, unless workers might still need them.

        Once the workers have started, the files are only deleted if tasks fail permanently.
        """
        try:
            yield
        except BaseException as error:
            cluster, tasks = self.cluster, self.request.tasks
            if not (self.has_files or self.begun) or isinstance(error, IncompleteJobError):
                try:
                    cluster.call_first(cluster.inventory.origins, ClearTasks(tasks=tasks))
                except HostError as problem:
                    error.add_note(f"Could not remove {tasks.folder}: {problem}")
            raise

    def _inputs(self, globs: list[str], tasks: Tasks) -> list[Row]:
        errors = "replace" if tasks.most_bad else tasks.errors  # The tasks can skip invalid lines.
        reading, say = Reading(errors=errors, encoding=tasks.encoding), self.listener.say
        listings = plan(self.cluster, "\n".join(globs), reading, True, self.findings, report=say)
        return [row for listing in listings.values() for row in listing]

    def _check_combiner(self, host: str, tasks: Tasks, files: list[InputFile]) -> list[str]:
        """Return any warning about `combine`. Raises IncompleteJobError if it is wrong."""
        chosen = self.cluster.inventory.host(host)
        try:
            answer = self.cluster.call(chosen, CheckCombiner(tasks=tasks, files=evenly(files)))
        except HostError as error:  # If the app hangs or crashes, its tasks will explain why.
            return [f"Cannot check the app's combine function. {error}"]
        if "error" in answer:
            raise IncompleteJobError(answer["error"])
        return list(answer.get("warnings", ()))

    def _ignored_changes(self, spec: JobSpec, rows: list[Row], split: Split) -> Iterator[str]:
        """Describe the options and files that have changed since the map job ``spec`` started."""
        cluster, name = self.cluster, self.request.name
        remedy = "To start again, repeat the command with a new --name and --output."
        if split not in ("auto", spec.split_bytes):
            yield f"--maps was ignored, because job {name} has already started. {remedy}"
        if self.request.options["no_speculation"] == spec.speculate:
            started = "without" if spec.speculate else "with"
            yield f"Job {name} was started {started} --no-speculation, which cannot be changed."
        answers = cluster.call_each(cluster.origins(spec), ListFiles(job=spec.name)).values()
        lists = [answer["files"] for answer in answers if not isinstance(answer, HostError)]
        if len(lists) < len(spec.origins):
            yield "Cannot check whether the input has changed, because a host is down."
        elif changed := {(*row[:3],) for row in chain(*lists)} ^ {(*row[:3],) for row in rows}:
            path = printable(min(changed)[0])
            yield (
                f"The output does not reflect the current input, because {path} was added, changed "
                f"or removed after job {name} started. {remedy}"
            )


def _collect(cluster: JobHosts, tasks: Tasks, job: str, typed_name: str, escapes: bool) -> Answer:
    """Write a finished job's output and return its statistics.

    Raises ConnectorError if a host cannot write it, or JobError if the controller cannot.
    """
    folder = Path(tasks.folder) / "output"
    is_local = job_output.is_output_local(cluster.inventory, tasks.output)
    try:
        request = EndTasks(tasks=tasks, publishes=not is_local, job=job, escapes=escapes)
        summary: Answer = {**cluster.call_first(cluster.inventory.origins, request)}
        if is_local:
            recorded_escapes = escapes if tasks.version >= 3 else None
            job_output.fetch(folder, Path(tasks.output), tasks.reduces, recorded_escapes)
    except (HostError, OSError) as error:
        failure = ConnectorError if isinstance(error, HostError) else JobError
        raise failure(
            f"All tasks finished, but --output {tasks.output} could not be written: "
            f"{sentence(error)} The output is kept in {folder}. Fix the problem, then run the same "
            f"command with --name {typed_name} to collect it."
        ) from error
    return summary


def _map_counters(cluster: JobHosts, job: str) -> Counter[str]:
    """Return a map job's counters. Raises IncompleteJobError if it skipped all of its input."""
    answer = cluster.call_first(cluster.inventory.replicas, ReadTop(job=job, limit=0))
    counted = Counter(dict(answer["words"]))
    try:
        job_summary.require_usable_records(counted)
    except AppError as error:
        raise IncompleteJobError(str(error)) from None
    return counted


def _latest_phase(cluster: JobHosts, request: MapReduceRequest) -> JobSpec | None:
    """Return the latest phase of the job with the requested name, or None if there is none."""
    if request.is_new:
        return None
    return job_lookup.find(cluster, request.name) or job_lookup.find(cluster, f"{request.name}-map")


def _tasks_to_resume(request: MapReduceRequest, existing: JobSpec) -> tuple[Tasks, list[str]]:
    """Return the options that continue ``existing`` in its working directory, and any warning.

    Raises JobError if the request describes a different job.
    """
    tasks = compared = request.tasks
    warnings: list[str] = []
    if stored := existing.tasks:
        tasks = replace(tasks, workspace=stored.workspace)
        tasks, warnings = old_jobs.tasks_for_resuming(request.name, tasks, stored)
        # The app's default reader is not known yet. It is compared when each phase is submitted.
        compared = replace(tasks, kind=stored.kind, reader=tasks.reader or stored.reader)
    require_same(request.phase(existing.name, compared, [], "auto"), existing)
    return tasks, warnings


def _files_gone(job: str) -> JobError:
    return JobError(
        f"Job {job} already exists, but its intermediate files are gone. Choose another --name, or "
        f"run `fab delete-job --job {job}` first."
    )


def _platforms(cluster: JobHosts) -> tuple[Platforms, int]:
    """Return the hosts' platforms, and the newest version of jobs that they can all run.

    Hosts that are down are skipped. Raises HostError if no host responds, or if one is too old.
    """
    answers = cluster.call_each(cluster.inventory.hosts, ReadPlatform(tasks=True))
    for answer in answers.values():
        if isinstance(answer, OutdatedHost):
            raise answer
    hosts = split_results(answers)[0] or results_or_raise(answers)
    return hosts, min(VERSION, *[answer["tasks"] for answer in hosts.values()])


def _ship_app(
    cluster: JobHosts, request: MapReduceRequest, hosts: Platforms, listener: Listener
) -> None:
    """Install the app in the job's shared directory, using one host for each platform.

    Raises JobError if a package cannot be downloaded, or ConnectorError if a host fails.
    """
    # These imports are slow, and few apps need them.
    from provision.software import pip_bundles  # noqa: PLC0415
    from provision.software.wheels import Platform, WheelError  # noqa: PLC0415

    shipment, wanted = Shipment(request.tasks.uploads), format_list(request.pip)
    installers: dict[Path, Host] = {}
    # Start with the oldest Python, because its packages also suit later patch releases.
    for name in sorted(hosts, key=lambda name: hosts[name]["python"]):
        installers.setdefault(
            shipment.bundle(hosts[name]["python"], hosts[name]["machine"]),
            cluster.inventory.host(name),
        )
    if request.archive:
        _upload(cluster, next(iter(installers.values())), request.archive, shipment.archive)
    for path, host in installers.items():
        if request.pip:
            listener.say(f"installing {wanted} for the hosts")
            platform = Platform(tuple(hosts[host.name]["python"]), hosts[host.name]["machine"])
            try:
                bundle = pip_bundles.bundle(request.pip, platform)
            except WheelError as error:
                raise JobError(f"Cannot install {wanted} on {host.name}. {error}") from None
            _upload(cluster, host, bundle.content, path)
        cluster.call(host, InstallApp(tasks=request.tasks))


def _upload(cluster: JobHosts, host: Host, content: bytes, path: Path) -> None:
    user = cluster.inventory.worker_user
    try:
        cluster.connector(host).put(content, str(path), user=user, timeout=None)
    except CommandFailed as error:
        raise HostError(
            host.name,
            f"Cannot upload the app to {path.parent} ({error.result.stderr.strip()}). Use --folder "
            "to choose a shared directory with enough free space.",
        ) from None


def _check_app(cluster: JobHosts, tasks: Tasks, hosts: Platforms) -> AppReply:
    """Load the app on the hosts, and return its settings.

    Raises HostError if a reachable host cannot run the app.
    """
    chosen = [*map(cluster.inventory.host, hosts)]
    if capabilities(cluster.inventory).is_local:  # the hosts have the same user, files and Python
        return cluster.call_first(chosen, CheckApp(tasks=tasks))
    loaded, errors = split_results(cluster.call_each(chosen, CheckApp(tasks=tasks)))
    for error in errors.values():
        if not loaded or not isinstance(error.__cause__, ConnectionFailed):
            raise error
    return next(iter(loaded.values()))


def _save_app(cluster: JobHosts, spec: JobSpec, tasks: Tasks, listener: Listener) -> None:
    """Keep the uploads with a finished job, so that `fab verify` can run the same app later."""
    answers = cluster.call_each(cluster.origins(spec), SaveApp(tasks=tasks, job=spec.name)).values()
    if all(isinstance(answer, HostError) for answer in answers):
        listener.warn(
            "No host could keep a copy of the app's files, so `fab verify` cannot check this job. "
            f"{next(iter(answers))}"
        )
