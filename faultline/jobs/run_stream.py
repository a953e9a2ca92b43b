"""Start, follow and stop streams, and read their windows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, TypedDict, cast

from cgroups.common.wording import sentence
from faultline.jobs import input_notes, job_lookup, max_rate
from faultline.jobs.job_lookup import JobError
from faultline.jobs.job_request import JobRequest
from faultline.jobs.progress import stream_results, stream_view
from faultline.jobs.progress import workers as worker_figures
from faultline.jobs.progress.job_progress import Progress, follow
from faultline.jobs.progress.run_recording import try_to_record
from faultline.jobs.progress.top_words import table
from faultline.jobs.start_job import final_words, incomplete
from faultline.jobs.stream_request import TRIAL_SECONDS
from faultline.jobs.submit_job import submit_stream
from faultline.runs import recorded
from faultline.runs.run_folders import SHED
from faultline.wc_client import drift
from faultline.wc_client.job_hosts import HostError, JobHosts
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import Interrupted
from provision.reporting.result import Listener, Result
from wc.jobs.findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import ExamineFiles
from wc.requests.stream_requests import EndStream, ReadWindows


class StreamResult(stream_results.StreamFigures, input_notes.InputNotes, total=False):
    """The result of `fab stream`.

    If the command did not wait for the stream to finish, there are no counts or statistics. With
    `--rate max`, the result contains ``rate`` and ``trials``.
    """

    job: str
    words: list[tuple[str, int]]
    workers: list[worker_figures.Worker]
    repairs: list[dict[str, Any]]
    run: str | None
    trials: list[max_rate.Trial]


class EndedStream(TypedDict):
    job: str


class Windows(TypedDict):
    """A stream's windows (see wc/stream/windows.py).

    ``silent`` maps each unreachable host to its error.
    """

    job: str
    windows: list[dict[str, Any]]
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
        if spec.stream and spec.stream.watch:
            notes = input_notes.report(_watched_findings(cluster, spec), listener)
        data = recorded.ask(cluster, spec.name, spec.created)
        figures = stream_results.figures(spec, progress, data)
        workers = worker_figures.of_run(cluster, spec.name, data)
        for line in (
            *worker_figures.lines(workers),
            *stream_results.lines(spec.name, figures, progress),
        ):
            listener.say(line)
        run = try_to_record(cluster, spec, figures, listener, recorded_data=data)
        if run and figures["shed"]:
            listener.say(f"The dropped files are listed in {run}/{SHED}.")
    words = found["words"]
    answer = cast(StreamResult, {"job": spec.name, **figures, "workers": workers, "words": words})
    answer |= {"repairs": drift.repairs(progress.outcomes), "run": run}
    answer |= cast(StreamResult, notes)
    shed = (
        ""
        if figures["complete"]
        else f"Stream {spec.name} is incomplete because some files were dropped."
    )
    return Result(answer, table(words) if top else (), incomplete(spec.name, progress) or shed)


def _watched_findings(cluster: JobHosts, spec: JobSpec) -> Findings:
    findings, watcher = Findings(), cluster.origins(spec)[0]
    with suppress(HostError):  # the host is down, which does not affect the counts
        findings.merge(cluster.call(watcher, ExamineFiles(job=spec.name))["findings"])
    return findings


def highest_rate(
    inventory: Inventory, request: JobRequest, listener: Listener
) -> Result[StreamResult]:
    with JobHosts(inventory) as cluster:
        kept_up, too_much, trials = max_rate.find(cluster, request, listener)
    text = (
        f"highest rate sustained for {TRIAL_SECONDS:g} s: "
        f"{kept_up:,.0f} files/s (fell behind at {too_much:,.0f} files/s)"
    )
    failed = (
        "" if kept_up else f"The cluster fell behind even at the lowest rate: {trials[-1]['why']}."
    )
    return Result(StreamResult(rate=kept_up, trials=trials), [text], failed)


def _follow(cluster: JobHosts, spec: JobSpec, listener: Listener) -> Progress:
    """Follow a stream's progress.

    Pressing Ctrl-C once stops the stream from sending files. Pressing it again raises Interrupted.
    """

    def to_the_end() -> Progress:
        with listener.live(partial(stream_view.reporter, cluster, spec)) as report:
            return follow(cluster, spec, report)

    try:
        return to_the_end()
    except KeyboardInterrupt:
        listener.was_interrupted = True
        listener.say(
            "\nStopped sending. Counting the files already sent. Press Ctrl-C again to exit."
        )
        try:
            _end(cluster, spec)
            return to_the_end()
        except KeyboardInterrupt:
            raise Interrupted(
                f"Stream {spec.name} is still counting the files already sent. Run `fab status` "
                "to check its progress."
            ) from None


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
    answers = cluster.call_each(hosts, EndStream(job=name))
    if failed := [answer for answer in answers.values() if isinstance(answer, HostError)]:
        raise JobError(
            f"Stream {name} could not be stopped on every host. {' '.join(map(sentence, failed))} "
            f"Run `fab end-stream --job {name}` again when all hosts are reachable."
        )
    return any(isinstance(a, HostError) or not a["had_ended"] for a in answers.values())


def windows(inventory: Inventory, job: str, limit: int) -> Result[Windows]:
    """Return a stream's windows. Raises HostError if no replica responds.

    Windows are merged from all replicas, because a partitioned replica may be missing some.
    """
    with JobHosts(inventory) as cluster:
        name = job_lookup.require(cluster, job).name
        results = cluster.call_reachable(inventory.replicas, ReadWindows(job=name))
    answers, _ = split_results(results)
    by_begin = {one["from"]: one for answer in answers.values() for one in answer["windows"]}
    found = [one | {"words": one["words"][:limit]} for _, one in sorted(by_begin.items())]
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
