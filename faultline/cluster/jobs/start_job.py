"""Start, attach to or revise a job, and follow it until it finishes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from importlib import import_module
from threading import Thread
from typing import Any, cast

from faultline.cluster.jobs import sample_job
from faultline.cluster.jobs.count_again import explain_other_rules
from faultline.cluster.jobs.inputs import input_notes
from faultline.cluster.jobs.inputs.changed_files import compare_files
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.option_conflicts import warn_of_ignored
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.final_counts import wait_for_final_counts, why_incomplete
from faultline.cluster.jobs.progress.job_progress import current_progress, follow, progress_bar
from faultline.cluster.jobs.progress.job_results import (
    JobStatistics,
    dead_lines,
    figures,
    summary_lines,
)
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.top_words import table
from faultline.cluster.jobs.replace_job import conclude, replace_job
from faultline.cluster.jobs.revise_job import RevisedJob
from faultline.cluster.jobs.submission.build_spec import NON_ATOMIC_COMMITS
from faultline.cluster.jobs.submission.submit_job import SubmittedJob, submit, submit_stream
from faultline.cluster.runs import host_measurements
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.repair_records import HostRepair
from faultline_common.reporting.exit_codes import Detached
from faultline_common.reporting.result import Listener, Result
from provision.inventory.schema import Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec

#: Modules that are slow to import, and are not needed until a job has finished.
REPORTING_MODULES = ("faultline.cluster.jobs.progress.run_recording", "rich.table", "rich.console")


class JobResult(JobStatistics, input_notes.InputNotes, total=False):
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

    The notes about the input are `skipped_rows`, `skipped_directories`, `unchecked_ends` and
    `hint`, and once the job has finished, `records` and `missing_values`. Each is only present if
    there is something to report.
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
    workers: list[worker_statistics.Worker]
    #: What was repaired. Each entry has the `host` and `process` that acted, and the `action`: it
    #: `copied` a number of `splits` to `replica`, or `adopted` the splits of the host named in
    #: `replica`.
    repairs: list[HostRepair]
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
    """Run a job and return its statistics and its ``top`` most frequent words.

    If ``from_scratch`` is true, the job replaces a finished job with the same name. ``force``
    overrides the guard that protects the old job.
    """
    with JobHosts(inventory) as cluster:
        with _detach_on_interrupt() as on_start:
            if from_scratch:
                job = replace_job(cluster, request, on_start, listener, force=force)
            else:
                job = submit(cluster, request, on_start, listener.say)

            answer = _announce(job, request, listener)
            if job.spec.other_rules:
                _require_nothing_to_count(cluster, job.spec, listener, wait=wait)
            if not wait:
                file_check = _check_for_changed_files(cluster, job, request, listener)
                return Result(answer | file_check.answer, failed=file_check.failed)

            if _may_expect_recount(job, request) and current_progress(cluster, job.spec).ended:
                listener.say(
                    f"Job {job.name} had already finished, so nothing was counted. Add --replace "
                    "to recount from scratch."
                )

            # Import these while the hosts are working, so that the result appears sooner.
            for module in REPORTING_MODULES:
                Thread(target=import_module, args=(module,), daemon=True).start()
            progress, counts = _wait(cluster, job.spec, top, listener)

        summary = _summarize_and_record(cluster, job, request, progress, listener)

    word_table = table(counts["words"]) if top else ()
    return Result(answer | counts | summary.answer, word_table, failed=summary.failed)


def start_sample(
    inventory: Inventory, request: JobRequest, listener: Listener, *, top: int, wait: bool
) -> Result[JobResult]:
    """Start the sample job, or attach to it if it is already running."""
    with JobHosts(inventory) as cluster:
        running_sample = sample_job.find_running(cluster)
        if running_sample is None:
            spec = submit_stream(cluster, sample_job.prepare(cluster, request)).spec
            answer = JobResult(job=spec.name, attached=False, sample=True)
            return Result(answer, sample_job.describe(spec))

    request = replace(request, name=running_sample)
    return start_job(inventory, request, listener, top=top, wait=wait)


def revise(
    inventory: Inventory,
    change: Callable[[JobHosts], RevisedJob],
    listener: Listener,
    *,
    top: int = 0,
    wait: bool,
) -> Result[JobResult]:
    """Revise a job, then follow it until every replica has the new counts.

    ``change`` makes the revision, by calling `update` or `retract` from revise_job.py.
    """
    started_at = time.time()
    with JobHosts(inventory) as cluster:
        job = change(cluster)
        spec = job.spec
        listener.say(job.changes.summary(spec.name))

        answer = JobResult(job=spec.name, files=asdict(job.changes))
        answer |= _report_caveats(spec, job.findings, listener)
        if not wait:
            return Result(answer)

        progress, counts = _wait(cluster, spec, top, listener)
        answer |= counts

        state = "up to date" if progress.complete else "incomplete"
        listener.say(f"job {spec.name}: {state}")
        for line in dead_lines(progress):
            listener.say(line)

        if not job.changes.is_empty:
            answer["run"] = _record_revision(cluster, job, progress, started_at, listener)

    word_table = table(answer["words"]) if top else ()
    return Result(answer, word_table, failed=why_incomplete(spec.name, progress))


@contextmanager
def _detach_on_interrupt() -> Iterator[Callable[[str], None]]:
    """Turn Ctrl-C into Detached, which tells the user that the job keeps running.

    Yields a function to call with the job's name when the job starts. Until then, nothing runs on
    the hosts, so Ctrl-C is an ordinary interruption.
    """
    started_jobs: list[str] = []
    try:
        yield started_jobs.append
    except KeyboardInterrupt:
        if not started_jobs:
            raise
        name = started_jobs[0]
        raise Detached(
            f"Job {name} is still running. Run `fab start-job --name {name}` to follow its "
            "progress."
        ) from None


def _announce(job: SubmittedJob, request: JobRequest, listener: Listener) -> JobResult:
    """Tell the user that a job is running, and return what is known about it so far."""
    listener.say(f"job {job.headline(request.name)}")
    if job.attached:
        warn_of_ignored(request, job.spec, listener.warn)

    answer = JobResult(job=job.name, attached=job.attached)
    return answer | _report_caveats(job.spec, job.findings, listener)


def _require_nothing_to_count(
    cluster: JobHosts, spec: JobSpec, listener: Listener, *, wait: bool
) -> None:
    """Warn that a job was counted under other rules, or raise JobError if it is not complete."""
    progress = current_progress(cluster, spec)
    if wait and not progress.ended:  # It may only be publishing its counts again.
        with listener.live(progress_bar) as show_progress:
            progress = follow(cluster, spec, show_progress)

    explanation = explain_other_rules(cluster.inventory, spec)
    if not progress.complete:
        raise JobError(explanation)
    listener.warn(explanation)


def _report_caveats(spec: JobSpec, findings: Findings, listener: Listener) -> JobResult:
    """Warn if a job's counts may be wrong, and report what the hosts noticed about its files."""
    caveats = JobResult()
    if spec.commit in NON_ATOMIC_COMMITS:
        warning = (
            f"Job {spec.name} uses --commit {spec.commit}, which is not atomic and is only meant "
            "for comparison. If a worker or Redis crashes during a commit, some words will be "
            "counted twice. Run `fab verify` to check the counts (see docs/how-to/experiments.md)."
        )
        listener.warn(f"warning: {warning}")
        caveats["warning"] = warning

    notes = input_notes.report(findings, listener)
    return caveats | cast(JobResult, notes)


def _wait(
    cluster: JobHosts, spec: JobSpec, top: int, listener: Listener
) -> tuple[JobState, JobResult]:
    """Show a progress bar until a job finishes, and return its progress and final counts."""
    with listener.live(progress_bar) as show_progress:
        follow_to_end = partial(follow, cluster, spec, show_progress)
        progress, top_words = wait_for_final_counts(
            cluster, spec.name, follow_to_end, top, listener
        )

    record_notes = input_notes.latest_record_notes(progress.outcomes.values())
    notes = input_notes.report_records(spec.reading, record_notes, listener)
    conclude(cluster, spec, listener, is_complete=progress.complete)

    counts = JobResult(
        words=top_words["words"], applied=top_words["applied"], total=top_words["total"]
    )
    counts |= cast(JobResult, notes)
    counts["host"] = top_words["host"]
    counts["complete"] = progress.complete
    return progress, counts


def _summarize_and_record(
    cluster: JobHosts,
    job: SubmittedJob,
    request: JobRequest,
    progress: JobState,
    listener: Listener,
) -> Result[JobResult]:
    """Show a finished job's statistics, record the run, and return the rest of the job's result."""
    from faultline.cluster.jobs.progress.run_recording import try_to_record  # noqa: PLC0415 - slow

    spec = job.spec
    if progress.complete:
        record_notes = input_notes.latest_record_notes(progress.outcomes.values())
        input_notes.require_field(spec.reading, job.findings, record_notes)

    measurements = host_measurements.fetch_run_data(cluster, job.name, spec.created)
    workers = worker_statistics.of_run(measurements)
    for line in worker_statistics.lines(workers, listener.out) + summary_lines(spec, progress):
        listener.say(line)

    statistics = _statistics(spec, progress)
    answer = statistics | JobResult(workers=workers, repairs=progress.repairs, commit=spec.commit)

    file_check = _check_for_changed_files(cluster, job, request, listener)
    answer |= file_check.answer
    answer["run"] = try_to_record(cluster, spec, statistics, listener, recorded_data=measurements)
    return Result(answer, failed=why_incomplete(job.name, progress) or file_check.failed)


def _record_revision(
    cluster: JobHosts, job: RevisedJob, progress: JobState, started_at: float, listener: Listener
) -> str | None:
    """Record a revision as a separate run. Return its directory, or None if recording fails."""
    from faultline.cluster.jobs.progress.run_recording import try_to_record  # noqa: PLC0415 - slow

    statistics = _statistics(job.spec, progress)
    affected_splits = job.changes.counted + job.changes.retracted_splits
    return try_to_record(
        cluster, job.spec, statistics, listener, started_at, inputs=affected_splits
    )


def _statistics(spec: JobSpec, progress: JobState) -> JobResult:
    """Return the part of a finished job's result that is also recorded with the run."""
    return cast(JobResult, {"complete": progress.complete, **figures(spec, progress)})


def _may_expect_recount(job: SubmittedJob, request: JobRequest) -> bool:
    """Return True if the user passed --input for a job that already existed."""
    return job.attached and bool(request.input)


def _check_for_changed_files(
    cluster: JobHosts, job: SubmittedJob, request: JobRequest, listener: Listener
) -> Result[JobResult]:
    """Warn a user who expects a recount if the job's files have changed since they were counted.

    The result has the numbers of changed files, and is a failure if any file may have changed.
    """
    if not _may_expect_recount(job, request):
        return Result(JobResult())

    try:
        changes = compare_files(cluster, job.spec, Findings()).changes
    except (HostError, JobError) as error:
        reason = f"Cannot check whether the files in job {job.name} have changed. {error}"
        return Result(JobResult(files=None), failed=reason)

    warning = ""
    if not changes.is_empty:
        warning = changes.outdated_warning(job.spec)
        listener.warn(warning)

    file_counts = {
        "new": changes.new,
        "changed": changes.changed,
        "deleted": changes.deleted,
        "maybe_changed": changes.maybe_changed,
    }
    return Result(JobResult(files=file_counts), failed=warning)
