"""Start a job or a stream on a solution, follow it, and report how it went."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NotRequired, TypedDict

from faultline.cluster.jobs.progress.stream_results import in_ms
from faultline.cluster.jobs.run_stream import StreamResult
from faultline.cluster.jobs.start_job import JobResult
from faultline.cluster.observe.cluster_status import gather
from faultline.cluster.runs.per_second import PERCENTILES
from faultline.cluster.runs.stream_recovery import format_recovery
from faultline.course.solution import job_planning, job_waiting, solution_words
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import Plan
from faultline.course.solution.job_planning import NewJob
from faultline.course.solution.job_waiting import Ending
from faultline.course.solution.solution_runs import RecordedJob, record
from faultline_common.reporting.formats import format_duration
from faultline_common.reporting.result import Result
from faultline_common.wording import plural

#: The job that `fab start-job` starts if it is given neither files nor a name.
SAMPLE = NewJob("sample", rate=3, seconds=300)


class RunningJob(TypedDict):
    """The result of a job or stream that is left running."""

    job: str
    attached: bool


class JobOutcome(TypedDict):
    """Why a job is stuck, or else its top words and the host that they were read from."""

    stuck: str
    words: list[tuple[str, int]]
    host: NotRequired[str]


class FollowedJob(RecordedJob, JobOutcome):
    """The result of a job or stream that has finished or is stuck."""


def start_job(
    drivers: Drivers, inputs: Sequence[str], name: str | None, *, top: int, wait: bool
) -> Result[JobResult]:
    """Count the files in ``inputs``, or else attach to the named job, or else start the sample."""
    if inputs:
        plan = job_planning.start(drivers, NewJob("job", name, inputs))
    elif name is not None:
        plan = drivers.require_plan(name)
    else:
        return _start_sample(drivers)

    if not wait:
        return _as_job_result(_leave_running(drivers, plan))

    ending = job_waiting.wait_for_counts(drivers, plan)
    return _as_job_result(_report_ending(drivers, plan, ending, top))


def _start_sample(drivers: Drivers) -> Result[JobResult]:
    plan = job_planning.start(drivers, SAMPLE)
    drivers.listener.say(
        f"{SAMPLE.rate:g} files of generated tweets arrive every second, for {SAMPLE.seconds:g} s."
        " Run `fab end-stream` to stop them sooner."
    )
    return _as_job_result(_leave_running(drivers, plan))


def stream(drivers: Drivers, job: NewJob, *, top: int, wait: bool) -> Result[StreamResult]:
    """Start a stream and, if ``wait`` is true, follow it until it finishes."""
    plan = job_planning.start(drivers, job)
    if not wait:
        return _as_stream_result(_leave_running(drivers, plan))

    stuck = ""
    with suppress(KeyboardInterrupt):  # Ctrl-C only ends the stream
        stuck = job_waiting.wait(drivers, plan)
    drivers.stop_adding_files()

    ending = Ending(stuck=stuck) if stuck else job_waiting.wait_for_counts(drivers, plan)
    return _as_stream_result(_report_ending(drivers, plan, ending, top))


def _leave_running(drivers: Drivers, plan: Plan) -> Result[RunningJob]:
    """Return once the job is under way, so that a broken solution is reported at once."""
    answer = RunningJob(job=plan.name, attached=False)
    if problems := job_waiting.first_problems(drivers, plan):
        return Result(answer, problems, failed=" ".join(problems))
    return Result(answer, ["Run `fab status --watch` or `fab dashboard` to follow it."])


def _report_ending(drivers: Drivers, plan: Plan, ending: Ending, top: int) -> Result[FollowedJob]:
    """Record a job that has ended. Show its ``top`` words, or else why its counts are not exact."""
    recorded = record(drivers, plan, is_complete=ending.is_exact)
    answer: FollowedJob = {**recorded, **JobOutcome(stuck=ending.stuck, words=[])}
    summary = _summary_lines(plan, recorded)

    if not ending.is_exact:
        reasons = [ending.stuck] if ending.stuck else _explain_wrong_counts(drivers)
        return Result(answer, summary + reasons, failed=" ".join(reasons))
    if not top:
        return Result(answer, summary)

    host = drivers.inventory.solution_replicas[0]
    answer["host"] = host.name
    answer["words"] = solution_words.most_frequent(drivers, host, top)
    return Result(answer, [*summary, *solution_words.word_lines(host, answer["words"])])


def _summary_lines(plan: Plan, recorded: RecordedJob) -> list[str]:
    """Say how long a job took and, for a stream, how the faults affected its latency."""
    state = "complete" if recorded["complete"] else "incomplete"
    files = plural(recorded["files"], "file")
    headline = f"{plan.name}: {state}, {files} in {format_duration(recorded['seconds'])}"
    if plan.kind == "job":
        return [headline]

    latency = recorded["latency"]
    percentiles = [f"{name} {in_ms(latency[f'{name}_ms'])}" for name in PERCENTILES]
    recoveries = [format_recovery(recovery) for recovery in recorded["recoveries"]]
    return [
        headline,
        f"latency {', '.join(percentiles)}",
        *recoveries,
        "Run `fab timeline` to plot the latency and the faults.",
    ]


def _explain_wrong_counts(drivers: Drivers) -> list[str]:
    status = gather(drivers)
    return [status["explanation"], *status["problems"]]


def _as_job_result(result: Result[RunningJob | FollowedJob]) -> Result[JobResult]:
    # Unlike a cast, merging into an empty result makes mypy check every key.
    return Result({**JobResult(), **result.answer}, result.text, result.failed)


def _as_stream_result(result: Result[RunningJob | FollowedJob]) -> Result[StreamResult]:
    return Result({**StreamResult(), **result.answer}, result.text, result.failed)
