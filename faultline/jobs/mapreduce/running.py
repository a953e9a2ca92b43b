"""Run map-reduce on the cluster as a map job followed by a reduce job.

Both are ordinary jobs whose splits are tasks, so leases, takeovers and speculative copies work as
usual. To resume after an interruption, run the same command with the job's name.
"""

from __future__ import annotations

import dataclasses
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from cgroups.common.wording import sentence
from faultline.jobs.mapreduce import output, resuming, shipping
from faultline.jobs.mapreduce.request import MapReduceRequest
from faultline.jobs.planning import specifying, submission
from faultline.jobs.planning.deal_files import size_of
from faultline.jobs.planning.plan_files import plan
from faultline.jobs.planning.submission import SubmittedJob
from faultline.jobs.progress import progress_bar, workers
from faultline.jobs.progress.job_progress import Progress, follow
from faultline.jobs.progress.job_results import figures, summary_lines
from faultline.jobs.progress.recording import try_to_record
from faultline.jobs.state.job_names import JobError
from faultline.runs import recorded
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.connect.contract import ConnectorError
from provision.reporting.exit_codes import FAILED, CommandError
from provision.reporting.result import Listener
from wc.jobs.findings import Findings
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.reading import Reading
from wc.jobs.tasks import VERSION, Tasks
from wc.mapreduce.combiner_check import evenly
from wc.mapreduce.errors import AppError
from wc.mapreduce.summary import maps_warning, require_usable_records
from wc.requests.input_requests import Row
from wc.requests.map_reduce_requests import CheckCombiner, ClearTasks, EndTasks, OpenTasks
from wc.requests.word_requests import ReadTop

#: The index of the "do not split this file" flag in a row returned by `plan`.
WHOLE = 4


class IncompleteJobError(CommandError):
    """The job produced no output because the app is wrong or some tasks failed permanently."""

    kind = "job"
    code = FAILED


def run(  # noqa: PLR0915
    cluster: JobHosts, request: MapReduceRequest, listener: Listener, begun: Callable[[], None]
) -> Answer:
    """Run a map-reduce job and return its summary (see wc/mapreduce/summary.py).

    ``begun`` is called just before the workers are allowed to start.

    Raises IncompleteJobError if any task fails permanently, or JobError if the job cannot be
    started or its output cannot be written. A failed request to a host raises HostError, and other
    local I/O failures raise OSError.
    """
    start = time.monotonic()
    origins = cluster.inventory.origins
    if is_local := output.is_output_local(cluster.inventory, request.tasks.output):
        output.require_available(Path(request.tasks.output))
    hosts, version = shipping.platforms(cluster)
    existing = resuming.find(cluster, request)
    tasks = resuming.tasks_for(request, existing) if existing else request.tasks
    warnings = [*request.warnings]
    if version < VERSION and not existing:
        tasks = _for_older_hosts(tasks, warnings)
        request = dataclasses.replace(request, tasks=tasks)
    globs = request.input.split("\n")
    opened = cluster.call_first(
        origins, OpenTasks(tasks=tasks, publishes=not is_local, inputs=globs)
    )
    with _cleanup_on_error(cluster, request, resumed=opened["known"]) as keep:
        if existing and not opened["known"]:
            raise resuming.files_gone(existing.name)
        if existing and tasks.version < VERSION:
            warnings.append(resuming.older_version_warning(request.name, tasks.version))
        if tasks.shipped and not existing:
            shipping.ship(cluster, request, hosts, listener)
        app = shipping.check(cluster, tasks, hosts)
        tasks = replace(tasks, reader=app["reader"])
        rows, findings = _inputs(cluster, opened["inputs"], tasks, listener)
        files = [
            InputFile._make([*row[:WHOLE], row[WHOLE] or not app["splittable"], False])
            for row in rows
        ]
        warnings += maps_warning(request.maps, files)
        if tasks.version >= 3 and app["combines"]:
            warnings += _check_combiner(cluster, next(iter(hosts)), tasks, files)

        def follow_tasks(
            name: str, tasks: Tasks, rows: Sequence[Row], split: int | str
        ) -> SubmittedJob:
            def began(_: str) -> None:
                keep()
                begun()

            phase = request.phase(name, tasks, rows, split)
            job = submission.start(cluster, dataclasses.replace(phase, utf16=findings.utf16), began)
            if job.attached and not opened["known"]:
                raise resuming.files_gone(job.name)
            listener.say(f"job {job.name}: running {tasks.kind} tasks for {tasks.app}")
            with listener.live(progress_bar.reporter) as report:
                progress = follow(cluster, job.spec, report, is_new=not job.attached)
            _report_and_record(cluster, job, progress, listener)
            return job

        total = sum(map(size_of, rows))
        split = total // request.maps + 1 if request.maps else "auto"
        if not app["splittable"]:
            least = split if isinstance(split, int) else specifying.SMALLEST_SPLIT
            for row in rows:  # smaller files are never split anyway, and can share a task
                row[WHOLE] |= size_of(row) > least
        maps = follow_tasks(f"{request.name}-map", tasks, rows, split)
        if maps.attached:
            warnings += resuming.ignored_changes(cluster, request, maps.spec, rows, split)
        sizes = _map_counters(cluster, maps.name)
        parts = [f"part-{number:05}" for number in range(tasks.reduces)]
        rows = [[f"{tasks.folder}/{name}", sizes.get(name, 0), 0, "none", True] for name in parts]
        tasks = replace(tasks, kind="reduce", maps=maps.name)
        reduces = follow_tasks(request.name, tasks, rows, "auto")
        if tasks.shipped:
            shipping.save(cluster, reduces.spec, tasks, listener)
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


def _for_older_hosts(tasks: Tasks, warnings: list[str]) -> Tasks:
    """Return the options for version 2, and add a warning. Raises JobError if they need more."""
    remedy = "Run `fab provision` to upgrade them."
    if tasks.errors != "strict":
        raise JobError(f"The hosts are too old to use --encoding-errors in map-reduce. {remedy}")
    warnings.append(
        "The hosts run an older version of faultline, so this job uses that version's handling of "
        f"{resuming.VERSION_2_RULES}. {remedy}"
    )
    return replace(tasks, version=2)


def _check_combiner(
    cluster: JobHosts, host: str, tasks: Tasks, files: list[InputFile]
) -> list[str]:
    """Return any warning about the combine function. Raises IncompleteJobError if it is wrong."""
    chosen = cluster.inventory.host(host)
    try:
        answer = cluster.call(chosen, CheckCombiner(tasks=tasks, files=evenly(files)))
    except HostError as error:  # If the app hangs or crashes, its tasks will explain why.
        return [f"Cannot check the app's combine function. {error}"]
    if "error" in answer:
        raise IncompleteJobError(answer["error"])
    return list(answer.get("warnings", ()))


def _collect(cluster: JobHosts, tasks: Tasks, job: str, typed_name: str, escapes: bool) -> Answer:
    """Write a finished job's output and return its statistics.

    Raises ConnectorError if a host cannot write it, or JobError if the controller cannot.
    """
    folder = Path(tasks.folder) / "output"
    is_local = output.is_output_local(cluster.inventory, tasks.output)
    try:
        request = EndTasks(tasks=tasks, publishes=not is_local, job=job, escapes=escapes)
        summary = cluster.call_first(cluster.inventory.origins, request)
        if is_local:
            recorded_escapes = escapes if tasks.version >= 3 else None
            output.fetch(folder, Path(tasks.output), tasks.reduces, recorded_escapes)
    except (HostError, OSError) as error:
        failure = ConnectorError if isinstance(error, HostError) else JobError
        raise failure(
            f"All tasks finished, but --output {tasks.output} could not be written: "
            f"{sentence(error)} The output is kept in {folder}. Fix the problem, then run the same "
            f"command with --name {typed_name} to collect it."
        ) from error
    return summary


@contextmanager
def _cleanup_on_error(
    cluster: JobHosts, request: MapReduceRequest, *, resumed: bool
) -> Iterator[Callable[[], None]]:
    """Delete the intermediate files after an error, unless workers might still need them.

    This context manager yields a callback, which must be called just before the workers start. From
    then on, the files are only deleted if tasks fail permanently.
    """
    keeps = resumed

    def keep() -> None:
        nonlocal keeps
        keeps = True

    try:
        yield keep
    except BaseException as error:
        if not keeps or isinstance(error, IncompleteJobError):
            try:
                cluster.call_first(cluster.inventory.origins, ClearTasks(tasks=request.tasks))
            except HostError as problem:
                error.add_note(f"Could not remove {request.tasks.folder}: {problem}")
        raise


def _inputs(
    cluster: JobHosts, globs: list[str], tasks: Tasks, listener: Listener
) -> tuple[list[Row], Findings]:
    errors = "replace" if tasks.most_bad else tasks.errors  # The tasks can skip invalid lines.
    reading, findings = Reading(errors=errors, encoding=tasks.encoding), Findings()
    listings = plan(cluster, "\n".join(globs), reading, True, findings, report=listener.say)
    return [row for listing in listings.values() for row in listing], findings


def _report_and_record(
    cluster: JobHosts, job: SubmittedJob, progress: Progress, listener: Listener
) -> None:
    """Summarize the job's tasks and record the run. Raises IncompleteJobError if tasks failed."""
    data = recorded.ask(cluster, job.name, job.spec.created)
    table = workers.lines(workers.of_run(cluster, job.name, data), listener.out)
    for line in (*table, *summary_lines(job.spec, progress)):
        listener.say(line)
    results = {"complete": progress.complete, **figures(job.spec, progress)}
    try_to_record(cluster, job.spec, results, listener, recorded_data=data)
    if not progress.complete:
        raise IncompleteJobError(
            f"Job {job.name} produced no output because some tasks failed. Run "
            f"`fab logs --job {job.name}` to see what the app printed."
        )


def _map_counters(cluster: JobHosts, job: str) -> Counter[str]:
    """Return a map job's counters. Raises IncompleteJobError if it skipped all of its input."""
    answer = cluster.call_first(cluster.inventory.replicas, ReadTop(job=job, limit=0))
    counted = Counter(dict(answer["words"]))
    try:
        require_usable_records(counted)
    except AppError as error:
        raise IncompleteJobError(str(error)) from None
    return counted
