"""Start, follow and stop streams."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TypedDict, cast

from faultline.cluster.jobs import job_lookup, rate_search
from faultline.cluster.jobs.inputs import input_notes
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.stream_options import TRIAL_SECONDS
from faultline.cluster.jobs.progress import stream_results, worker_statistics
from faultline.cluster.jobs.progress.final_counts import wait_for_final_counts, why_incomplete
from faultline.cluster.jobs.progress.job_progress import follow
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.run_recording import try_to_record
from faultline.cluster.jobs.progress.top_words import table
from faultline.cluster.jobs.rate_search import Trial
from faultline.cluster.jobs.submission.submit_job import SubmittedJob, submit_stream
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.run_folders import SHED
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.repair_records import HostRepair
from faultline_common.reporting.exit_codes import Interrupted
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import ExamineFiles
from wc.requests.stream_requests import EndStream


class StreamResult(stream_results.StreamFigures, input_notes.InputNotes, total=False):
    """The result of a stream.

    With `no_wait`, the result only has `job` and the notes about the input: `skipped_rows`,
    `unchecked_ends` and `hint`. Those notes are only present if there is something to report. With
    `rate="max"`, the result only has `rate` and `trials`.
    """

    #: The name of the stream.
    job: str
    #: The `top` most frequent words, as `[word, count]` pairs.
    words: list[tuple[str, int]]
    #: The statistics of each worker.
    workers: list[worker_statistics.Worker]
    #: What was repaired. Each entry has the `host` and `process` that acted, and the `action`: it
    #: `copied` a number of `splits` to `replica`, or `adopted` the splits of the host named in
    #: `replica`.
    repairs: list[HostRepair]
    #: The directory in which the run was recorded, or None if it could not be recorded.
    run: str | None
    #: The rates that were tried, in order. Only present with `rate="max"`.
    trials: list[Trial]
    #: For a solution, why its stream stopped making progress, or an empty string.
    stuck: str
    #: For a solution, the host that `words` was read from.
    host: str
    #: Always False. Only present for a solution, with `no_wait`.
    attached: bool


class EndedStream(TypedDict):
    """The result of telling a stream to stop sending files."""

    #: The name of the stream.
    job: str


def stream(
    inventory: Inventory, request: JobRequest, listener: Listener, *, top: int, wait: bool
) -> Result[StreamResult]:
    """Start a stream and, if ``wait`` is true, follow it until it finishes."""
    with JobHosts(inventory) as cluster:
        job = submit_stream(cluster, request, listener.say)
        spec = job.spec
        listener.say(f"stream {job.headline(request.name)}")

        initial_notes = input_notes.report(job.findings, listener)
        if not wait:
            return Result(cast(StreamResult, {"job": spec.name, **initial_notes}))

        follow_to_end = partial(_follow_until_stopped, cluster, spec, listener)
        progress, top_words = wait_for_final_counts(
            cluster, spec.name, follow_to_end, top, listener
        )

        notes = _report_final_notes(cluster, job, initial_notes, progress, listener)
        answer = _summarize_and_record(cluster, spec, progress, top_words["words"], listener)

    answer |= cast(StreamResult, notes)
    failure = why_incomplete(spec.name, progress)
    if answer["shed"] and not failure:
        failure = f"Stream {spec.name} is incomplete because some files were dropped."

    word_table = table(answer["words"]) if top else ()
    return Result(answer, word_table, failed=failure)


def _follow_until_stopped(cluster: JobHosts, spec: JobSpec, listener: Listener) -> JobState:
    """Show a stream's progress until it finishes.

    Pressing Ctrl-C once stops the stream from sending files. Pressing it again raises Interrupted.
    """

    def follow_to_end() -> JobState:
        display = partial(stream_results.reporter, cluster, spec)
        with listener.live(display) as show_progress:
            return follow(cluster, spec, show_progress)

    try:
        return follow_to_end()
    except KeyboardInterrupt:
        listener.was_interrupted = True

    listener.say("\nStopped sending. Counting the files already sent. Press Ctrl-C again to exit.")
    try:
        _stop_sending(cluster, spec)
        return follow_to_end()
    except KeyboardInterrupt:
        raise Interrupted(
            f"Stream {spec.name} is still counting the files already sent. Run `fab status` to "
            "check its progress."
        ) from None


def _report_final_notes(
    cluster: JobHosts,
    job: SubmittedJob,
    initial_notes: input_notes.InputNotes,
    progress: JobState,
    listener: Listener,
) -> input_notes.InputNotes:
    """Report what a finished stream revealed about its input, and return all notes about it."""
    spec = job.spec
    if spec.stream and spec.stream.watch:  # There were no files to examine at the start.
        findings = _examine_watched_files(cluster, spec)
        file_notes = input_notes.report(findings, listener)
    else:
        findings = job.findings
        file_notes = initial_notes

    record_notes = input_notes.latest_record_notes(progress.outcomes.values())
    if progress.complete:
        input_notes.require_field(spec.reading, findings, record_notes)
    return file_notes | input_notes.report_records(spec.reading, record_notes, listener)


def _examine_watched_files(cluster: JobHosts, spec: JobSpec) -> Findings:
    """Return what the watching host notices about the files that have arrived."""
    watcher = cluster.origins(spec)[0]
    findings = Findings()
    with suppress(HostError):  # The host is down, which does not affect the counts.
        reply = cluster.call(watcher, ExamineFiles(job=spec.name))
        findings.merge(reply.findings)
    return findings


def _summarize_and_record(
    cluster: JobHosts,
    spec: JobSpec,
    progress: JobState,
    words: list[tuple[str, int]],
    listener: Listener,
) -> StreamResult:
    """Show a finished stream's statistics, record the run, and return the stream's result."""
    measurements = host_measurements.fetch_run_data(cluster, spec.name, spec.created)
    figures = stream_results.figures(spec, progress, measurements)
    workers = worker_statistics.of_run(measurements)

    summary = stream_results.lines(spec.name, figures, progress)
    for line in worker_statistics.lines(workers) + summary:
        listener.say(line)

    run_folder = try_to_record(cluster, spec, figures, listener, recorded_data=measurements)
    if run_folder and figures["shed"]:
        listener.say(f"The dropped files are listed in {run_folder}/{SHED}.")

    answer = {
        "job": spec.name,
        **figures,
        "workers": workers,
        "words": words,
        "repairs": progress.repairs,
        "run": run_folder,
    }
    return cast(StreamResult, answer)


def end_stream(inventory: Inventory, job: str) -> Result[EndedStream]:
    """Tell a stream to stop sending files, without waiting for the rest to be counted."""
    with JobHosts(inventory) as cluster:
        spec = job_lookup.require(cluster, job)
        was_running = _stop_sending(cluster, spec)

    if was_running:
        text = f"Stream {spec.name} has stopped sending. Files already sent will still be counted."
    else:
        text = f"Stream {spec.name} has already ended."
    return Result(EndedStream(job=spec.name), [text])


def _stop_sending(cluster: JobHosts, spec: JobSpec) -> bool:
    """Stop a stream. Returns False if it had already ended.

    Raises JobError if the job is not a stream, or if a host is unreachable and may still be
    sending.
    """
    name = spec.name
    if not spec.stream:
        raise JobError(
            f"Job {name} is not a stream. Run `fab cancel-job --job {name}` to stop and delete it."
        )

    origins = job_lookup.all_origins(cluster, spec)
    replies, errors = split_results(cluster.call_each(origins, EndStream(job=name)))
    if errors:
        reasons = " ".join(sentence(error) for error in errors.values())
        raise JobError(
            f"Stream {name} could not be stopped on every host. {reasons} "
            f"Run `fab end-stream --job {name}` again when all hosts are reachable."
        )

    had_ended = all(reply.had_ended for reply in replies.values())
    return not had_ended


def highest_rate(
    inventory: Inventory, request: JobRequest, listener: Listener
) -> Result[StreamResult]:
    """Find the highest rate that a cluster can sustain, for `fab stream --rate max`."""
    trials: list[Trial] = []
    with JobHosts(inventory) as cluster:

        def keeps_up(rate: float) -> bool:
            trial = rate_search.run_trial(cluster, request, rate)
            trials.append(trial)
            listener.say(rate_search.describe(trial))
            return trial["kept_up"]

        highest_passed, lowest_failed = rate_search.search(keeps_up)

    summary = (
        f"highest rate sustained for {TRIAL_SECONDS:g} s: "
        f"{highest_passed:,.0f} files/s (fell behind at {lowest_failed:,.0f} files/s)"
    )
    failure = ""
    if not highest_passed:
        failure = f"The cluster fell behind even at the lowest rate: {trials[-1]['why']}."
    return Result(StreamResult(rate=highest_passed, trials=trials), [summary], failed=failure)
