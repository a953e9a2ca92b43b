"""Start, attach to or revise a job, and follow it until it finishes."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from importlib import import_module
from threading import Thread
from typing import Any, cast

from faultline.cluster.jobs import input_notes, sample_job
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.job_request import JobRequest, warn_of_ignored
from faultline.cluster.jobs.progress import worker_statistics as worker_figures
from faultline.cluster.jobs.progress.job_progress import (
    RETRY_SECONDS,
    Progress,
    follow,
    progress_bar,
)
from faultline.cluster.jobs.progress.job_results import Figures, dead_lines, figures, summary_lines
from faultline.cluster.jobs.progress.top_words import read_top_words, table
from faultline.cluster.jobs.replace_job import replace_job
from faultline.cluster.jobs.revise_job import Revision, compare_files
from faultline.cluster.jobs.submit_job import NOT_ATOMIC, SubmittedJob, submit
from faultline.cluster.runs import host_measurements
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import Detached
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural
from provision.inventory.schema import Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.protocol.replies import Words


class JobResult(Figures, input_notes.InputNotes, total=False):
    """The result of starting, following or updating a job, or of retracting files from it.

    Which keys are present depends on the call:

    - With `no_wait`, and when the sample job starts, there are no counts or statistics. The result
      has `job` and `attached`, and can have `sample`, `warning`, `files` and the notes about the
      input.
    - With `update`, and for `retract`, it has `job`, `files`, any `warning` and the notes. Unless
      `no_wait` is set, it also has `complete`, `words`, `host`, `applied` and `total`, and `run` if
      anything changed. For `retract`, `words` is empty.
    - With `engine`, it has `complete`, `words`, `bytes`, `seconds` and the notes. Only then does it
      have `engine`, `output`, `distinct`, `tokens`, `maps`, `reduces`, `shuffled` and `warnings`.

    A solution's finished job or stream has `job`, `complete`, `stuck`, `words`, `run`, and the
    `files`, `seconds`, `rate`, `latency` and `recoveries` of a stream.

    The notes about the input are `skipped_rows`, `skipped_directories`, `unchecked_ends`,
    `unclear_headers` and `hint`, and once the job has finished, `records`, `missing_values` and
    `odd_quotes`. Each is only present if there is something to report.
    """

    #: The name of the job.
    job: str
    #: For a solution, why its job stopped making progress, or an empty string.
    stuck: str
    #: True if the job already existed.
    attached: bool
    #: True if this call started the sample job, and otherwise absent.
    sample: bool
    #: Why the counts may be wrong. Only present if the job's `commit` mode is not atomic.
    warning: str
    #: How many files are `new`, `changed`, `deleted` or `maybe_changed` since they were counted, or
    #: None if that could not be checked. Present if you pass `input` for an existing job. An update
    #: or a retraction adds the number of `retracted` files, and the numbers of splits to be
    #: `counted` and of `retracted_splits`. For a solution, the number of files that were counted.
    files: dict[str, int] | int | None
    #: For a solution, the number of files counted per second.
    rate: float
    #: For a solution, the percentiles of the latency, as in `StreamResult`.
    latency: dict[str, float | None]
    #: For a solution, how its stream recovered from each fault, as in `StreamResult`.
    recoveries: list[dict[str, Any]]
    #: True if every split was counted.
    complete: bool
    #: The `top` most frequent words, as `[word, count]` pairs.
    words: list[tuple[str, int]]
    #: The host that `words` was read from.
    host: str
    #: The number of splits that `words` includes, not counting retracted splits.
    applied: int
    #: The number of splits in the job, not counting retracted splits, or None if it is unknown.
    total: int | None
    #: The statistics of each worker. Empty if the hosts no longer have them.
    workers: list[worker_figures.Worker]
    #: What was repaired. Each entry has the `host` and `process` that acted, and the `action`: it
    #: `copied` a number of `splits` to `replica`, or `adopted` the splits of the host named in
    #: `replica`.
    repairs: list[dict[str, Any]]
    #: How the workers wrote their counts to Redis, as chosen with the `commit` option.
    commit: str
    #: The directory in which the run was recorded, or None if it could not be recorded.
    run: str | None
    #: The engine that ran the job, such as `dask` or `spark`.
    engine: str
    #: The directory or URL that has all of the counts.
    output: str
    #: The number of distinct words.
    distinct: int
    #: The total number of words.
    tokens: int
    #: The number of map tasks.
    maps: int
    #: The number of reduce tasks.
    reduces: int
    #: The number of bytes that passed from the map tasks to the reduce tasks.
    shuffled: int
    #: A message for each machine whose workers had to count in Python instead of C.
    warnings: list[str]


def start_job(
    inventory: Inventory,
    request: JobRequest,
    listener: Listener,
    *,
    top: int,
    wait: bool,
    from_scratch: bool = False,
    force: bool = False,
) -> Result[JobResult]:
    """Run a job and return its statistics and most frequent words.

    If ``from_scratch`` is true, the job replaces a finished job with the same name. ``force``
    overrides the guard that protects the old job.
    """
    begun: list[str] = []
    with JobHosts(inventory) as cluster:
        try:
            if from_scratch:
                job = replace_job(cluster, request, begun.append, listener, force=force)
            else:
                job = submit(cluster, request, begun.append, listener.say)
            listener.say(f"job {job.headline(request.name)}")
            if job.attached:
                warn_of_ignored(request, job.spec, listener.warn)
            answer = JobResult(job=job.name, attached=job.attached)
            answer |= _notes(job.spec, job.findings, listener)
            is_repeated = job.attached and bool(request.input)
            if not wait:
                outdated = _outdated(cluster, job, answer, listener) if is_repeated else ""
                return Result(answer, failed=outdated)
            # Import the reporting modules in the background while the hosts are working.
            for module in (
                "faultline.cluster.jobs.progress.run_recording",
                "rich.table",
                "rich.console",
            ):
                Thread(target=import_module, args=(module,), daemon=True).start()
            progress, counts = _wait(cluster, job.spec, top, listener, is_new=not job.attached)
        except KeyboardInterrupt:
            if not begun:  # nothing has started on any host
                raise
            raise Detached(
                f"Job {begun[0]} is still running. Run `fab start-job --name {begun[0]}` to follow "
                "its progress."
            ) from None
        from faultline.cluster.jobs.progress.run_recording import try_to_record  # noqa: PLC0415 - see above

        noticed = input_notes.record_notes(progress.outcomes.values())
        if progress.complete:
            input_notes.require_field(job.spec.reading, job.findings, noticed)
        if is_repeated and progress.had_ended:  # the user may expect a recount
            listener.say(
                f"Job {job.name} had already finished, so nothing was counted. Add --replace to "
                "recount from scratch."
            )
        data = host_measurements.ask(cluster, job.name, job.spec.created)
        workers = worker_figures.of_run(data)
        for text in worker_figures.lines(workers, listener.out) + summary_lines(job.spec, progress):
            listener.say(text)
        results = cast(JobResult, {"complete": progress.complete, **figures(job.spec, progress)})
        answer |= counts | results
        answer |= {"workers": workers, "repairs": replica_drift.repairs(progress.outcomes)}
        answer["commit"] = job.spec.commit
        outdated = _outdated(cluster, job, answer, listener) if is_repeated else ""
        answer["run"] = try_to_record(cluster, job.spec, results, listener, recorded_data=data)
    words = table(answer["words"]) if top else ()
    return Result(answer, words, failed=incomplete(job.name, progress) or outdated)


def start_sample(
    inventory: Inventory, request: JobRequest, listener: Listener, *, top: int, wait: bool
) -> Result[JobResult]:
    """Start the sample job, or attach to it if it is already running."""
    with JobHosts(inventory) as cluster:
        if not (name := sample_job.running(cluster)):
            spec = sample_job.start(cluster, request)
            return Result(
                JobResult(job=spec.name, attached=False, sample=True), sample_job.lines(spec)
            )
    return start_job(inventory, replace(request, name=name), listener, top=top, wait=wait)


def revise(
    inventory: Inventory,
    change: Callable[[JobHosts], tuple[JobSpec, Revision, Findings]],
    listener: Listener,
    *,
    top: int = 0,
    wait: bool,
) -> Result[JobResult]:
    """Apply a revision, then follow the job until every replica has the new counts."""
    start = time.time()
    with JobHosts(inventory) as cluster:
        spec, changes, findings = change(cluster)
        listener.say(changes.summary(spec.name))
        answer = JobResult(job=spec.name, files=asdict(changes)) | _notes(spec, findings, listener)
        if not wait:
            return Result(answer)
        progress, counts = _wait(cluster, spec, top, listener, is_new=False)
        answer |= counts
        listener.say(f"job {spec.name}: {'up to date' if progress.complete else 'incomplete'}")
        for text in dead_lines(progress):
            listener.say(text)
        if changes != Revision():
            from faultline.cluster.jobs.progress.run_recording import try_to_record  # noqa: PLC0415 - slow

            results = {"complete": progress.complete, **figures(spec, progress)}
            splits = changes.counted + changes.retracted_splits
            answer["run"] = try_to_record(cluster, spec, results, listener, start, inputs=splits)
    return Result(answer, table(answer["words"]) if top else (), incomplete(spec.name, progress))


def _wait(
    cluster: JobHosts, spec: JobSpec, top: int, listener: Listener, *, is_new: bool
) -> tuple[Progress, JobResult]:
    """Show a progress bar until a job finishes, and return its progress and final counts."""
    with listener.live(progress_bar) as report:
        to_end = partial(follow, cluster, spec, report, is_new=is_new)
        progress, words = final_words(cluster, spec.name, to_end, top, listener)
    counts = JobResult(words=words["words"], applied=words["applied"], total=words["total"])
    noticed = input_notes.record_notes(progress.outcomes.values())
    counts |= cast(JobResult, input_notes.report_records(spec.reading, noticed, listener))
    return progress, counts | {"host": words["host"], "complete": progress.complete}


def final_words(
    cluster: JobHosts, job: str, follow_to_end: Callable[[], Progress], top: int, listener: Listener
) -> tuple[Progress, Words]:
    """Follow a job until it finishes, and return its progress and most frequent words.

    A crash or power cut can roll Redis back after the job has finished, and the driver takes a
    moment to notice. To avoid returning stale counts, this function retries until the replica's
    digest matches the job's final digest.
    """
    warned = False
    while True:
        progress = follow_to_end()
        words = read_top_words(cluster, job, top, progress.outcomes)
        states = {outcome["state"] for outcome in progress.outcomes.values()}
        if not states or words["digest"] in (None, *states):
            return progress, words
        if not warned:
            listener.warn(f"job {job}: waiting for {words['host']} to republish the results")
            warned = True
        time.sleep(RETRY_SECONDS)


def incomplete(job: str, progress: Progress) -> str:
    """Return the reason a finished job is incomplete, or an empty string if it is complete."""
    if progress.complete:
        return ""
    if not progress.dead:
        return f"Job {job} is incomplete because some files were dropped."
    dot, error = min(progress.dead.items())
    splits = plural(len(progress.dead), "split")
    return f"Job {job} is incomplete because {splits} failed. Split {dot}: {error}"


def _notes(spec: JobSpec, findings: Findings, listener: Listener) -> JobResult:
    """Warn if a job's counts may be wrong, and report what the hosts noticed about its files."""
    notes = JobResult()
    if spec.commit in NOT_ATOMIC:
        notes["warning"] = (
            f"Job {spec.name} uses --commit {spec.commit}, which is not atomic and is only meant "
            "for comparison. If a worker or Redis crashes during a commit, some words will be "
            "counted twice. Run `fab verify` to check the counts (see docs/how-to/experiments.md)."
        )
        listener.warn(f"warning: {notes['warning']}")
    return notes | cast(JobResult, input_notes.report(findings, listener))


def _outdated(cluster: JobHosts, job: SubmittedJob, answer: JobResult, listener: Listener) -> str:
    """Check an existing job's files for changes, and add the changes to ``answer``.

    Return an error message if any file has definitely changed. Otherwise, return an empty string.
    """
    try:
        changes = compare_files(cluster, job.spec, Findings()).changes
    except (HostError, JobError) as error:
        listener.warn(f"Cannot check whether the files in job {job.name} have changed. {error}")
        answer["files"] = None
        return ""
    if changes != Revision():
        listener.warn(changes.outdated_warning(job.name))
    keys = ("new", "changed", "deleted", "maybe_changed")
    answer["files"] = {key: vars(changes)[key] for key in keys}
    return changes.outdated_warning(job.name) if changes.is_certain else ""
