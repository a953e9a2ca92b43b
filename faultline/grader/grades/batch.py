"""Grade multiple submissions in parallel."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import replace
from functools import partial

import psutil

from cgroups.common.wording import plural
from faultline.grader.baseline import BaselineChecker
from faultline.grader.course_environment import Environment
from faultline.grader.grades.grade_store import GradeRecord, Store
from faultline.grader.grading import Data, GradedRun, grade
from faultline.grader.judge import RunVerdict
from faultline.grader.sandbox.sandbox_messages import TIMED, Outcome
from faultline.grader.submissions import Submission
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import format_duration

#: If Ctrl-C arrives just before a wait starts, Python does not notice it until the wait returns.
WAIT_SECONDS = 1.0


def grade_all(
    submissions: Sequence[Submission],
    store: Store,
    data: Data,
    environment: Environment,
    jobs: int,
    show: Callable[[str], None],
    each: Callable[[GradedRun, GradeRecord], None],
) -> None:
    """Perform all remaining grading runs and store their results.

    The ``each`` callback is called after every run. Any exception, including KeyboardInterrupt,
    kills the runs in progress.

    Raises CommandError if the first run shows that this machine cannot run submissions.
    """
    series = [
        (submission, record, fault)
        for submission in submissions
        for record in [store.record(submission)]
        for fault in record.settings.faults
    ]
    waiting = deque(series)
    running: dict[Future[GradedRun], tuple[Submission, GradeRecord, str]] = {}
    began, done = time.monotonic(), 0
    own: defaultdict[str, BaselineChecker] = defaultdict(BaselineChecker)

    def has_room() -> bool:
        # A student's timings are only meaningful if no other run competes for the CPU. A whole
        # class would take too long to grade that way.
        is_timed = any(fault in TIMED for *_, fault in (waiting[0], *running.values()))
        return len(running) < (1 if is_timed and len(submissions) == 1 else jobs)

    with ThreadPoolExecutor(jobs) as pool:
        try:
            while waiting or running:
                while waiting and has_room():
                    submission, record, fault = one = waiting.popleft()
                    if numbers := record.missing(fault):
                        task = partial(
                            grade, submission.folder, data, fault, numbers[0],
                            record.settings.seconds, keep_client=record.settings.keep_client,
                            environment=environment, own=own[submission.name],
                        )  # fmt: skip
                        # Register the run before it starts, so that Ctrl-C can always abort it.
                        future: Future[GradedRun] = Future()
                        running[future] = one
                        pool.submit(_perform, task, future)
                        left = sum(len(record.missing(fault)) for _, record, fault in series)
                        seconds = (time.monotonic() - began) / done * left if done else 0
                        time_left = f" (about {format_duration(seconds)})" if done else ""
                        show(
                            f"{submission.name} ({fault}): run {numbers[0]}, "
                            f"{plural(left, 'run')} left{time_left}"
                        )
                for future in wait(running, WAIT_SECONDS, FIRST_COMPLETED).done:
                    one = running.pop(future)
                    run = _result(future, *one, first=not done)
                    store.add(run)
                    done += 1
                    each(run, one[1])
                    waiting.appendleft(one)
                    if one[1].complete:  # free the baseline, which can be large
                        del own[run.submission]
        finally:
            _abort(running)


def _perform(task: Callable[[], GradedRun], future: Future[GradedRun]) -> None:
    """Run a task and store its result or exception in ``future``, unless that was cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(task())
        except BaseException as error:
            future.set_exception(error)


def _result(
    future: Future[GradedRun],
    submission: Submission,
    record: GradeRecord,
    fault: str,
    *,
    first: bool,
) -> GradedRun:
    """Return a run's result, with the verdict "unknown" if the grader itself failed.

    If the very first run raises CommandError, the error is propagated, because it suggests that
    this machine cannot run submissions at all.
    """
    try:
        run = future.result()
    except Exception as error:
        if first and isinstance(error, CommandError):
            raise
        cause = f"The grader failed with {type(error).__name__}: {error}"
        verdict, outcome = RunVerdict("unknown", 0, {}, cause), Outcome(cause, 0.0)
        number, limit = record.missing(fault)[0], record.settings.seconds
        run = GradedRun(submission.name, fault, number, limit, verdict, outcome)
    return replace(run, submission=submission.name)


def _abort(running: Collection[Future[GradedRun]]) -> None:
    """Abort all runs by killing each bwrap process and its child.

    Killing bwrap alone would orphan a sandbox that is still starting. Each bwrap process is
    suspended first, so that it cannot fork in the meantime.
    """
    for future in running:
        future.cancel()
    while not all(future.done() for future in running):
        for process in psutil.Process().children():
            with suppress(psutil.Error):
                if process.name() == "bwrap":
                    process.suspend()
                    if process.status() == psutil.STATUS_STOPPED:
                        for one in (*process.children(), process):
                            with suppress(psutil.NoSuchProcess):
                                one.kill()
        wait(running, timeout=0.1)
