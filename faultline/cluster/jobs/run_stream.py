"""Start, follow and stop streams, read their windows, and find their highest sustainable rate."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, TypedDict, cast

from msgspec import structs

from faultline.cluster.jobs import input_notes, job_lookup, list_and_delete
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.job_request import TRIAL_SECONDS, JobRequest
from faultline.cluster.jobs.progress import stream_results
from faultline.cluster.jobs.progress import worker_statistics as worker_figures
from faultline.cluster.jobs.progress.job_progress import Progress, follow
from faultline.cluster.jobs.progress.run_recording import try_to_record
from faultline.cluster.jobs.progress.top_words import table
from faultline.cluster.jobs.start_job import final_words, incomplete
from faultline.cluster.jobs.submit_job import submit_stream
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.per_second import Row
from faultline.cluster.runs.run_folders import SHED
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.exit_codes import Interrupted
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import ExamineFiles
from wc.requests.stream_requests import EndStream, ReadWindows

#: The initial rate in files per second, and the ratio between the upper and lower bounds at which
#: the search stops.
FIRST_RATE, PRECISION = 500.0, 1.1
#: The backlog allowed at the end of a trial, in seconds' worth of input.
LAG_SECONDS = 0.25


class Trial(TypedDict):
    """A short stream at a constant rate, in the search for the highest sustainable rate."""

    #: The rate that was tried, in files per second.
    rate: float
    #: True if the cluster sustained the rate.
    kept_up: bool
    #: How the cluster fell behind, or an empty string if it kept up.
    why: str
    #: The 99th percentile of the latency in milliseconds, or None if nothing was measured.
    p99_ms: float | None


class StreamResult(stream_results.StreamFigures, input_notes.InputNotes, total=False):
    """The result of a stream.

    With `no_wait`, the result only has `job` and the notes about the input: `skipped_rows`,
    `unchecked_ends`, `unclear_headers` and `hint`. Those notes and `odd_quotes` are only present if
    there is something to report. With `rate="max"`, the result only has `rate` and `trials`.
    """

    #: The name of the stream.
    job: str
    #: The `top` most frequent words, as `[word, count]` pairs.
    words: list[tuple[str, int]]
    #: The statistics of each worker.
    workers: list[worker_figures.Worker]
    #: What was repaired. Each entry has the `host` and `process` that acted, and the `action`: it
    #: `copied` a number of `splits` to `replica`, or `adopted` the splits of the host named in
    #: `replica`.
    repairs: list[dict[str, Any]]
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


class Windows(TypedDict):
    """The most frequent words in each time window of a stream."""

    #: The name of the stream.
    job: str
    #: The closed windows, oldest first. Each has `from` and `to` in seconds since the stream
    #: started, `words` as `[word, count]` pairs, and three numbers of files: `inputs` were counted,
    #: `late` were still uncounted a second after the window ended, and `missing` are not included.
    windows: list[dict[str, Any]]
    #: The error for each unreachable host. If there are any, some windows may be missing.
    silent: dict[str, str]


def stream(
    inventory: Inventory, request: JobRequest, listener: Listener, *, top: int, wait: bool
) -> Result[StreamResult]:
    """Start a stream and, if ``wait`` is true, follow it until it finishes."""
    with JobHosts(inventory) as cluster:
        job = submit_stream(cluster, request, listener.say)
        listener.say(f"stream {job.headline(request.name)}")
        spec, notes = job.spec, input_notes.report(job.findings, listener)
        if not wait:
            return Result(cast(StreamResult, {"job": spec.name, **notes}))
        to_end = partial(_follow, cluster, spec, listener)
        progress, found = final_words(cluster, spec.name, to_end, top, listener)
        findings = job.findings
        if spec.stream and spec.stream.watch:
            findings = _watched_findings(cluster, spec)
            notes = input_notes.report(findings, listener)
        noticed = input_notes.record_notes(progress.outcomes.values())
        if progress.complete:
            input_notes.require_field(spec.reading, findings, noticed)
        notes |= input_notes.report_records(spec.reading, noticed, listener)
        data = host_measurements.ask(cluster, spec.name, spec.created)
        figures = stream_results.figures(spec, progress, data)
        workers = worker_figures.of_run(data)
        summary = stream_results.lines(spec.name, figures, progress)
        for line in worker_figures.lines(workers) + summary:
            listener.say(line)
        run = try_to_record(cluster, spec, figures, listener, recorded_data=data)
        if run and figures["shed"]:
            listener.say(f"The dropped files are listed in {run}/{SHED}.")
    words = found["words"]
    answer = cast(StreamResult, {"job": spec.name, **figures, "workers": workers, "words": words})
    answer |= {"repairs": replica_drift.repairs(progress.outcomes), "run": run}
    answer |= cast(StreamResult, notes)
    failed = incomplete(spec.name, progress)
    if figures["shed"] and not failed:
        failed = f"Stream {spec.name} is incomplete because some files were dropped."
    return Result(answer, table(words) if top else (), failed)


def _watched_findings(cluster: JobHosts, spec: JobSpec) -> Findings:
    findings, watcher = Findings(), cluster.origins(spec)[0]
    with suppress(HostError):  # the host is down, which does not affect the counts
        findings.merge(cluster.call(watcher, ExamineFiles(job=spec.name))["findings"])
    return findings


def _follow(cluster: JobHosts, spec: JobSpec, listener: Listener) -> Progress:
    """Follow a stream's progress.

    Pressing Ctrl-C once stops the stream from sending files. Pressing it again raises Interrupted.
    """

    def to_the_end() -> Progress:
        with listener.live(partial(stream_results.reporter, cluster, spec)) as report:
            return follow(cluster, spec, report)

    with suppress(KeyboardInterrupt):
        return to_the_end()
    listener.was_interrupted = True
    listener.say("\nStopped sending. Counting the files already sent. Press Ctrl-C again to exit.")
    with suppress(KeyboardInterrupt):
        _end(cluster, spec)
        return to_the_end()
    raise Interrupted(
        f"Stream {spec.name} is still counting the files already sent. Run `fab status` to check "
        "its progress."
    )


def end_stream(inventory: Inventory, job: str) -> Result[EndedStream]:
    with JobHosts(inventory) as cluster:
        spec = job_lookup.require(cluster, job)
        was_running = _end(cluster, spec)
    text = f"Stream {spec.name} has already ended."
    if was_running:
        text = f"Stream {spec.name} has stopped sending. Files already sent will still be counted."
    return Result(EndedStream(job=spec.name), [text])


def _end(cluster: JobHosts, spec: JobSpec) -> bool:
    """Stop a stream. Returns False if it had already ended.

    Raises JobError if the job is not a stream, or if a host is unreachable and may still be
    sending.
    """
    name = spec.name
    if not spec.stream:
        raise JobError(
            f"Job {name} is not a stream. Run `fab cancel-job --job {name}` to stop and delete it."
        )
    hosts = job_lookup.all_origins(cluster, spec)
    answers, errors = split_results(cluster.call_each(hosts, EndStream(job=name)))
    if failed := errors.values():
        raise JobError(
            f"Stream {name} could not be stopped on every host. {' '.join(map(sentence, failed))} "
            f"Run `fab end-stream --job {name}` again when all hosts are reachable."
        )
    return not all(answer["had_ended"] for answer in answers.values())


def windows(inventory: Inventory, job: str, limit: int) -> Result[Windows]:
    """Return a stream's windows. Raises HostError if no replica responds.

    Windows are merged from all replicas, because a partitioned replica may be missing some.
    """
    with ReplicaReader(inventory) as cluster:
        name = job_lookup.require(cluster, job).name
        results = cluster.call_reachable(inventory.replicas, ReadWindows(job=name))
    answers, _ = split_results(results)
    by_begin = {one["from"]: one for answer in answers.values() for one in answer["windows"]}
    found = [{**one, "words": one["words"][:limit]} for _, one in sorted(by_begin.items())]
    silent = {host: a.reason for host, a in results.items() if isinstance(a, HostError)}
    answer = Windows(job=name, windows=found, silent=silent)
    return Result(answer, _window_text(answer))


def _window_text(answer: Windows) -> Iterator[object]:
    none = (
        f"Job {answer['job']} has no windows yet. To record windows, start the stream with an "
        "option such as --window 10s."
    )
    yield stream_results.window_table(answer["windows"]) if answer["windows"] else none
    for host, reason in answer["silent"].items():
        yield f"{host} is unreachable, so some windows may be missing: {reason}"


def highest_rate(
    inventory: Inventory, request: JobRequest, listener: Listener
) -> Result[StreamResult]:
    """Find the highest rate that a cluster can sustain, for `fab stream --rate max`.

    Each trial is a short open-loop stream at a constant rate. A trial passes if sending was never
    blocked and at most LAG_SECONDS worth of files are still in flight at the end. The rate doubles
    until a trial fails, and a binary search then narrows down the highest passing rate.
    """
    trials: list[Trial] = []

    def keeps_up(rate: float) -> bool:
        trials.append(trial := _try_rate(cluster, request, rate))
        latency = stream_results.in_ms(trial["p99_ms"])
        how = f"kept up, p99 {latency}" if trial["kept_up"] else f"fell behind ({trial['why']})"
        listener.say(f"{rate:,.0f} files/s: {how}")
        return trial["kept_up"]

    with JobHosts(inventory) as cluster:
        kept_up, too_much = search(keeps_up)
    text = (
        f"highest rate sustained for {TRIAL_SECONDS:g} s: "
        f"{kept_up:,.0f} files/s (fell behind at {too_much:,.0f} files/s)"
    )
    failed = (
        "" if kept_up else f"The cluster fell behind even at the lowest rate: {trials[-1]['why']}."
    )
    return Result(StreamResult(rate=kept_up, trials=trials), [text], failed)


def search(keeps_up: Callable[[float], bool]) -> tuple[float, float]:
    """Return the highest passing rate (0 if none passed) and the lowest failing rate."""
    kept_up, too_much, rate = 0.0, 0.0, FIRST_RATE
    while not too_much or too_much > max(1.0, kept_up) * PRECISION:
        if keeps_up(rate):
            kept_up = rate
        else:
            too_much = rate
        rate = (kept_up + too_much) / 2 if too_much else 2 * rate
    return kept_up, too_much


def _try_rate(cluster: JobHosts, request: JobRequest, rate: float) -> Trial:
    assert request.stream  # noqa: S101 - narrows the type
    stream = structs.replace(request.stream, policy="block")
    stream = stream.rescheduled(rate=rate, seconds=TRIAL_SECONDS, loop=True)
    spec = submit_stream(cluster, replace(request, name="", stream=stream)).spec
    progress = follow(cluster, spec, lambda _: None)
    run_data = host_measurements.ask(cluster, spec.name, spec.created)
    list_and_delete.delete(cluster, list_and_delete.list_jobs(cluster), [spec.name])
    errors = [why["error"] for end in progress.outcomes.values() for why in end["dead"].values()]
    if errors:
        splits = plural(len(errors), "split")
        raise JobError(f"Cannot measure --rate max because {splits} failed. {errors[0]}")
    figures = stream_results.figures(spec, progress, run_data)
    end = (spec.stream or stream).schedule.begins + TRIAL_SECONDS
    lag = sum(_in_flight(rows, end) for rows in run_data.rows.values())
    reason = ""
    if figures["unmeasured"]:
        reason = f"{format_list(figures['unmeasured'])} did not respond"
    elif figures["waited"]:
        reason = f"sending was blocked for {figures['waited']:.1f} s"
    elif lag > LAG_SECONDS * rate:
        reason = f"{plural(lag, 'file was', 'files were')} still in flight at the end"
    return Trial(rate=rate, kept_up=not reason, why=reason, p99_ms=figures["latency"]["p99_ms"])


def _in_flight(rows: list[Row], at: float) -> int:
    """Return how many files were in flight when first measured after the time ``at``."""
    return next((int(row["in_flight"]) for row in rows[1:] if row["at"] >= at), 0)
