"""Run map-reduce on the cluster as a map job followed by a reduce job.

Both are ordinary jobs whose splits are tasks, so leases, takeovers and speculative copies work as
usual. To resume after an interruption, run the same command with the job's name.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from faultline.jobs.mapreduce import output, resuming, shipping
from faultline.jobs.mapreduce.hosts import ask, is_output_local
from faultline.jobs.mapreduce.request import MapReduceRequest
from faultline.jobs.planning import specifying, submission
from faultline.jobs.planning.deal_files import Row, size_of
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
from provision.reporting.formats import sentence
from provision.reporting.result import Listener
from wc.jobs.findings import Findings
from wc.jobs.reading import Reading
from wc.jobs.tasks import Tasks

#: The index of the "do not split this file" flag in a row returned by `plan`.
WHOLE = 4


class IncompleteJobError(CommandError):
    """The job produced no output because some tasks failed permanently."""

    kind = "job"
    code = FAILED


def run(
    cluster: JobHosts, request: MapReduceRequest, listener: Listener, begun: Callable[[], None]
) -> Answer:
    """Run a map-reduce job and return its summary (see wc/mapreduce/summary.py).

    ``begun`` is called just before the workers are allowed to start.

    Raises IncompleteJobError if any task fails permanently, or JobError if the job cannot be
    started or its output cannot be written. A failed request to a host raises HostError, and other
    local I/O failures raise OSError.
    """
    start = time.monotonic()
    if is_output_local(cluster.inventory, request.tasks.output):
        output.require_available(Path(request.tasks.output))
    hosts = shipping.platforms(cluster)
    existing = resuming.find(cluster, request)
    tasks = resuming.tasks_for(request, existing) if existing else request.tasks
    opened = ask(cluster, "open-tasks", tasks, inputs=request.input.split("\n"))
    with _cleanup_on_error(cluster, request, resumed=opened["known"]) as keep:
        if existing and not opened["known"]:
            raise resuming.files_gone(existing.name)
        if tasks.version == 1:
            listener.warn(resuming.older_version_warning(request.name))
        if tasks.shipped and not existing:
            shipping.ship(cluster, request, hosts, listener)
        app = shipping.check(cluster, tasks, hosts)
        tasks = replace(tasks, reader=app["reader"])
        rows, findings = _inputs(cluster, opened["inputs"], tasks.encoding, listener)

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
        sizes = dict(_counters(cluster, maps.name))
        parts = [f"part-{number:05}" for number in range(tasks.reduces)]
        rows = [[f"{tasks.folder}/{name}", sizes.get(name, 0), 0, "none", True] for name in parts]
        tasks = replace(tasks, kind="reduce", maps=maps.name)
        reduces = follow_tasks(request.name, tasks, rows, "auto")
        if tasks.shipped:
            shipping.save(cluster, reduces.spec, tasks, listener)
        summary = _collect(cluster, tasks, reduces.name, request.name)
        ask(cluster, "clear-tasks", tasks)
    return {
        "job": reduces.name,
        "output": request.tasks.output,
        "maps": summary.pop("maps"),
        "reduces": tasks.reduces,
        "seconds": round(time.monotonic() - start, 3),
        **summary,
    }


def _collect(cluster: JobHosts, tasks: Tasks, job: str, typed_name: str) -> Answer:
    """Write a finished job's output and return its statistics.

    Raises ConnectorError if a host cannot write it, or JobError if the controller cannot.
    """
    folder = Path(tasks.folder) / "output"
    try:
        summary = ask(cluster, "end-tasks", tasks, job=job)
        if is_output_local(cluster.inventory, tasks.output):
            output.fetch(folder, Path(tasks.output), tasks.reduces)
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
                ask(cluster, "clear-tasks", request.tasks)
            except HostError as problem:
                error.add_note(f"Could not remove {request.tasks.folder}: {problem}")
        raise


def _inputs(
    cluster: JobHosts, globs: list[str], encoding: str, listener: Listener
) -> tuple[list[Row], Findings]:
    reading, findings = Reading(encoding=encoding), Findings()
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


def _counters(cluster: JobHosts, job: str) -> list[tuple[str, int]]:
    answer = cluster.first(
        lambda host: cluster.ask(host, "top", "--job", job, "--limit", "0"),
        cluster.inventory.replicas,
    )
    return [(str(name), int(count)) for name, count in answer["words"]]
