"""Grade submissions in parallel, by running them and comparing each result with a serial count."""

from __future__ import annotations

import socket
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import psutil

from faultline.course.grader import bubblewrap
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Settings, Store
from faultline.course.grader.input_data import Data
from faultline.course.grader.judge import BaselineChecker, RunVerdict
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline.course.grader.submissions import Submission
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration
from faultline_common.wording import plural

#: User IDs that neither Debian nor systemd assigns. Each concurrent run uses two of them.
USERS = range(60578, 61178, 2)
#: If Ctrl-C arrives just before a wait starts, Python does not notice it until the wait returns.
WAIT_SECONDS = 1.0


@dataclass(frozen=True)
class Grader:
    """Runs submissions on the same input, with the same settings."""

    settings: Settings
    data: Data
    environment: Environment

    def run(self, submission: Submission, fault: str, seed: int, own: BaselineChecker) -> GradedRun:
        """Run a submission under a fault, and have ``own`` check the outcome.

        Raises CommandError if the sandbox cannot be started, for example because too many
        submissions are already running.
        """
        settings, data = self.settings, self.data
        # Reserve the user ID with an abstract socket, which the kernel releases if we die.
        with socket.socket(socket.AF_UNIX) as reservation:
            task = Task(
                fault=fault,
                data=f"/data/{data.pattern}",
                seconds=settings.seconds,
                user=_reserve_user(reservation),
                seed=seed,
                keep_client=settings.keep_client,
                markers=data.markers if LAB_TESTS[fault].is_replicated else {},
                lab=settings.lab or _lab_of(submission.folder),
                schedules=settings.schedules,
                replay=settings.replay,
            )

            def without_faults(*, doubled: bool) -> Outcome:
                limit = 2 * task.seconds if doubled else task.seconds
                no_fault = "healthy" if LAB_TESTS[fault].is_replicated else "none"
                fault_free = replace(task, fault=no_fault, doubled=doubled, seconds=limit)
                return bubblewrap.run(submission.folder, data.folder, fault_free, self.environment)

            outcome = bubblewrap.run(submission.folder, data.folder, task, self.environment)
            verdict, words = own.judge(data.expected, fault, outcome, without_faults)
        return GradedRun(submission.name, fault, seed, task.seconds, verdict, outcome, words)


def _lab_of(submission: Path) -> int:
    files = (path for path in submission.glob("*") if path.name.lower() == "mrds.py")
    is_lab_5 = any(path.is_file() and b"AvailableRedis" in path.read_bytes() for path in files)
    return 5 if is_lab_5 else 2


def _reserve_user(reservation: socket.socket) -> int:
    """Reserve a user ID that no other run is using.

    Runs cannot share a user ID, because the kernel's per-user process limit applies across all
    sandboxes.
    """
    for user in USERS:
        with suppress(OSError):
            reservation.bind(f"\0faultline-user-{user}")
            return user
    raise CommandError(
        f"This machine is already running {len(USERS)} submissions. Try again later."
    )


def grade_all(
    submissions: Sequence[Submission],
    store: Store,
    grader: Grader,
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
        is_timed = any(LAB_TESTS[fault].is_timed for *_, fault in (waiting[0], *running.values()))
        return len(running) < (1 if is_timed and len(submissions) == 1 else jobs)

    with ThreadPoolExecutor(jobs) as pool:
        try:
            while waiting or running:
                while waiting and has_room():
                    submission, record, fault = one = waiting.popleft()
                    if numbers := record.missing(fault):
                        checker = own[submission.name]
                        task = partial(grader.run, submission, fault, numbers[0], checker)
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
                    _, record, fault = one = running.pop(future)
                    run = _result(future, record, fault, first=not done)
                    store.add(run)
                    done += 1
                    each(run, record)
                    waiting.appendleft(one)
                    if record.complete:  # free the baseline, which can be large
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
    future: Future[GradedRun], record: GradeRecord, fault: str, *, first: bool
) -> GradedRun:
    """Return a run's result, with the verdict "unknown" if the grader itself failed.

    If the very first run raises CommandError, the error is propagated, because it suggests that
    this machine cannot run submissions at all.
    """
    try:
        return future.result()
    except Exception as error:
        if first and isinstance(error, CommandError):
            raise
        cause = f"The grader failed with {type(error).__name__}: {error}"
        verdict, outcome = RunVerdict("unknown", 0, {}, cause), Outcome(cause, 0.0)
        number, limit = record.missing(fault)[0], record.settings.seconds
        return GradedRun(record.submission, fault, number, limit, verdict, outcome)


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
