"""Run map-reduce on the cluster as a map job followed by a reduce job.

Both are ordinary jobs whose splits are tasks, so leases, takeovers and speculative copies work as
usual. To resume after an interruption, run the same command with the job's name.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from faultline.jobs.mapreduce import output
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
from faultline.jobs.state import finding
from faultline.jobs.state.job_names import JobError
from faultline.runs import recorded
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.reporting.exit_codes import FAILED, CommandError
from provision.reporting.formats import sentence
from provision.reporting.result import Listener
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
    start, tasks = time.monotonic(), request.tasks
    here = is_output_local(cluster.inventory, request.tasks.output)
    if here:
        output.require_available(Path(request.tasks.output))
    app = ask(cluster, "begin-tasks", tasks)
    tasks = replace(tasks, reader=app["reader"])
    with _cleanup_on_error(cluster, request, resumed=app["known"]) as keep:

        def follow_tasks(
            name: str, tasks: Tasks, rows: Sequence[Row], split: int | str
        ) -> SubmittedJob:
            def began(_: str) -> None:
                keep()
                begun()

            options = _options(request, name, tasks, rows, split)
            job = submission.start(cluster, options, began)
            if job.attached and not app["known"]:
                raise JobError(
                    f"Job {job.name} already exists, but its intermediate files are gone. Choose "
                    f"another --name, or run `fab delete-job --job {job.name}` first."
                )
            listener.say(f"job {job.name}: running {tasks.kind} tasks for {tasks.app}")
            with listener.live(progress_bar.reporter) as report:
                progress = follow(cluster, job.spec, report, is_new=not job.attached)
            _report_and_record(cluster, job, progress, listener)
            return job

        existing = None if request.is_new else finding.find(cluster, request.name)
        if existing:  # either our reduce job or an unrelated job with the same name
            last = _options(request, request.name, replace(tasks, kind="reduce"), [], "auto")
            specifying.require_same(last, existing)
        rows = _inputs(cluster, request, listener)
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
        summary = ask(cluster, "end-tasks", tasks, reduces.name)
        if here:
            folder = Path(tasks.folder) / "output"
            try:
                output.fetch(folder, Path(request.tasks.output), tasks.reduces)
            except OSError as error:
                raise JobError(
                    f"All tasks finished, but --output {request.tasks.output} could not be "
                    f"written: {sentence(error)} Fix the problem, then run the same command with "
                    f"--name {request.name} to get the output."
                ) from error
        ask(cluster, "clear-tasks", tasks)
    return {
        "job": reduces.name,
        "output": request.tasks.output,
        "maps": summary.pop("maps"),
        "reduces": tasks.reduces,
        "seconds": round(time.monotonic() - start, 3),
        **summary,
    }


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


def _inputs(cluster: JobHosts, request: MapReduceRequest, listener: Listener) -> list[Row]:
    listings = plan(cluster, request.input, "whitespace", True, report=listener.say)
    return [row for listing in listings.values() for row in listing]


def _options(
    request: MapReduceRequest, name: str, tasks: Tasks, rows: Sequence[Row], split: int | str
) -> specifying.JobRequest:
    return specifying.JobRequest(
        input=request.input,
        name=name,
        tokenizer="whitespace",
        encoding_errors="strict",
        split_size=split,
        shared=True,
        speculate=request.speculate,
        publish=0,
        tasks=tasks,
        rows=rows,
        is_new=request.is_new,
    )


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
