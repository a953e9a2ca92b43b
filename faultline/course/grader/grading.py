"""Grade submissions in parallel, by running them and comparing each result with a serial count."""

from __future__ import annotations

import socket
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import psutil

from cgroups import own_limits
from faultline.course.grader import bubblewrap, no_sandbox, run_process
from faultline.course.grader.baseline import BaselineChecker
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Settings, Store
from faultline.course.grader.input_data import Data
from faultline.course.grader.judge import RunVerdict
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, WORDS, fault_free_test
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline.course.grader.submissions import Submission
from faultline.course.grader.unusual_words import UnusualWordsCheck, suitable_tests
from faultline.course.solution.miscounts import markers
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration
from faultline_common.wording import plural

#: User IDs that neither Debian nor systemd assigns. Each concurrent run uses two of them.
USERS = range(60578, 61178, 2)
#: If Ctrl-C arrives just before a wait starts, Python does not notice it until the wait returns.
WAIT_SECONDS = 1.0
#: How often to look for sandboxes to kill while the runs are being aborted.
ABORT_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class Grader:
    """Runs submissions on the same input, with the same settings.

    The methods raise CommandError if the sandbox cannot be started, for example because too many
    submissions are already running.
    """

    settings: Settings
    data: Data
    environment: Environment

    def run(
        self, submission: Submission, fault: str, seed: int, checker: BaselineChecker
    ) -> GradedRun:
        """Run one of the tests on a submission, and have ``checker`` judge the outcome."""
        test = LAB_TESTS[fault]
        input_data = self.data.largest_job() if test.is_at_scale else nullcontext(self.data)
        with _reserved_user() as user, input_data as data:
            task = replace(self._task(submission, fault, data, user), seed=seed)
            if test.is_replicated:
                task = replace(task, markers=self.data.markers)

            def run_without_faults(*, doubled: bool) -> Outcome:
                seconds = 2 * task.seconds if doubled else task.seconds
                name = fault_free_test(is_replicated=test.is_replicated)
                fault_free = replace(
                    task, fault=name, data=self.data.sandbox_glob, doubled=doubled, seconds=seconds
                )
                return self._run_task(submission, self.data, fault_free)

            outcome = self._run_task(submission, data, task)
            verdict, words = checker.judge(
                self.data.expected, fault, outcome, run_without_faults, own_files=data.expected
            )
        if not self.settings.can_run(WORDS):
            words = None  # an unknown verdict would make the next command repeat this run
        return GradedRun(submission.name, fault, seed, task.seconds, verdict, outcome, words)

    def check_unusual_words(self, submission: Submission) -> GradedRun:
        """Finish the "words" test for a submission that counts the input correctly."""
        settings = self.settings

        def run_test(fault: str, data: Data, seconds: float) -> Outcome:
            with _reserved_user() as user:
                task = self._task(submission, fault, data, user)
                task = replace(task, seconds=seconds, records_names=True)
                if settings.is_replicated:
                    task = replace(task, markers=markers(data.expected))
                return self._run_task(submission, data, task)

        tests = suitable_tests(settings.faults)
        trial = UnusualWordsCheck(run_test, self.data, settings.seconds, tests).run()

        # Timings on such small files would only mislead.
        outcome = replace(trial.outcome, measurements={}, names=[])
        verdict = trial.verdict
        return GradedRun(
            submission.name, WORDS, settings.seed, settings.seconds, verdict, outcome, words=verdict
        )

    def _task(self, submission: Submission, fault: str, data: Data, user: int) -> Task:
        settings = self.settings
        return Task(
            fault=fault,
            data=data.sandbox_glob,
            seconds=settings.seconds,
            user=user,
            keep_client=settings.keep_client,
            lab=settings.lab or _guess_lab(submission.folder),
            schedules=settings.schedules,
            replay=settings.replay,
            cores=own_limits.cores(),
        )

    def _run_task(self, submission: Submission, data: Data, task: Task) -> Outcome:
        run = no_sandbox.run if self.settings.no_sandbox else bubblewrap.run
        return run(submission.folder, data.folder, task, self.environment)


def _guess_lab(folder: Path) -> int:
    """Return the lab whose search suits the solution in a directory."""
    for path in folder.glob("*"):
        is_storage_module = path.name.lower() == "mrds.py" and path.is_file()
        if is_storage_module and b"AvailableRedis" in path.read_bytes():
            return 5
    return 2


@contextmanager
def _reserved_user() -> Iterator[int]:
    """Reserve a user ID that no other run is using, for the duration of a `with` block.

    Runs cannot share a user ID, because the kernel's per-user process limit applies across all
    sandboxes. The reservation is an abstract socket, which the kernel releases if we die.
    """
    with socket.socket(socket.AF_UNIX) as reservation:
        for user in USERS:
            try:
                reservation.bind(f"\0faultline-user-{user}")
            except OSError:
                continue
            yield user
            return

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

    The ``show`` callback gets a status line before every run, and ``each`` is called after it. Any
    exception, including KeyboardInterrupt, kills the runs in progress.

    Raises CommandError if the first run shows that this machine cannot run submissions.
    """
    queue = RunQueue(submissions, store, grader, jobs)
    with ThreadPoolExecutor(jobs) as pool:
        try:
            while queue.has_work:
                for status in queue.start_runs(pool):
                    show(status)
                for run, record in queue.finish_runs():
                    each(run, record)
        finally:
            queue.abort()


@dataclass(frozen=True, eq=False)
class Series:
    """The runs of one test on one submission. They are sequential, because a failure ends them."""

    submission: Submission
    record: GradeRecord
    fault: str

    @property
    def remaining(self) -> Sequence[int]:
        """The numbers of the runs that have not finished."""
        return self.record.missing(self.fault)

    @property
    def is_timed(self) -> bool:
        return self.fault != WORDS and LAB_TESTS[self.fault].is_timed


class RunQueue:
    """Decides which run starts next, and stores the results. Only the main thread may use it."""

    def __init__(
        self, submissions: Sequence[Submission], store: Store, grader: Grader, jobs: int
    ) -> None:
        self._store = store
        self._grader = grader
        self._jobs = jobs
        self._is_single_submission = len(submissions) == 1

        self._all_series: list[Series] = []
        self._words_series: dict[str, Series] = {}
        for submission in submissions:
            record = store.record(submission)
            self._words_series[submission.name] = Series(submission, record, WORDS)
            self._all_series += [
                Series(submission, record, test) for test in record.settings.faults
            ]
            self._all_series.append(self._words_series[submission.name])

        self._waiting = deque(self._all_series)
        self._running: dict[Future[GradedRun], Series] = {}
        self._checkers: defaultdict[str, BaselineChecker] = defaultdict(BaselineChecker)
        self._began = time.monotonic()
        self._finished_runs = 0

    @property
    def has_work(self) -> bool:
        return bool(self._waiting or self._running)

    def start_runs(self, pool: ThreadPoolExecutor) -> Iterator[str]:
        """Start as many runs as there is room for, and yield a status line for each."""
        while self._waiting and self._has_room_for(self._waiting[0]):
            series = self._waiting.popleft()
            if not series.remaining:
                continue

            # Register the run before it starts, so that Ctrl-C can always abort it.
            future: Future[GradedRun] = Future()
            self._running[future] = series
            pool.submit(_perform, self._next_run(series), future)
            yield self._status(series)

    def finish_runs(self) -> Iterator[tuple[GradedRun, GradeRecord]]:
        """Wait briefly for runs to finish. Store each of them, and yield it with its record."""
        for future in wait(self._running, WAIT_SECONDS, FIRST_COMPLETED).done:
            series = self._running.pop(future)
            run = self._result(future, series)
            self._store.add(run)
            self._finished_runs += 1

            self._requeue(series)
            if series.record.complete:  # free the baseline, which can be large
                self._checkers.pop(run.submission, None)
            yield run, series.record

    def abort(self) -> None:
        """Cancel or kill the runs in progress, and wait for them to end."""
        for future in self._running:
            future.cancel()
        _kill_sandboxes(self._running)

    def _has_room_for(self, series: Series) -> bool:
        # A student's timings are only meaningful if no other run competes for the CPU. A whole
        # class would take too long to grade that way.
        is_timed = any(other.is_timed for other in (series, *self._running.values()))
        limit = 1 if is_timed and self._is_single_submission else self._jobs
        return len(self._running) < limit

    def _next_run(self, series: Series) -> Callable[[], GradedRun]:
        submission = series.submission
        if series.fault == WORDS:
            return partial(self._grader.check_unusual_words, submission)

        checker = self._checkers[submission.name]
        return partial(self._grader.run, submission, series.fault, series.remaining[0], checker)

    def _requeue(self, series: Series) -> None:
        """Continue a series after a run, which may also have made the "words" series due."""
        words_series = self._words_series[series.submission.name]
        is_scheduled = words_series in self._waiting or words_series in self._running.values()
        if words_series.remaining and not is_scheduled:
            self._waiting.appendleft(words_series)
        self._waiting.appendleft(series)

    def _status(self, series: Series) -> str:
        runs_left = sum(len(other.remaining) for other in self._all_series)
        status = (
            f"{series.submission.name} ({series.fault}): run {series.remaining[0]}, "
            f"{plural(runs_left, 'run')} left"
        )
        if not self._finished_runs:
            return status

        seconds_per_run = (time.monotonic() - self._began) / self._finished_runs
        return f"{status} (about {format_duration(seconds_per_run * runs_left)})"

    def _result(self, future: Future[GradedRun], series: Series) -> GradedRun:
        """Return a run's result, with the verdict "unknown" if the grader itself failed.

        If the very first run raises CommandError, the error is propagated, because it suggests that
        this machine cannot run submissions at all.
        """
        try:
            return future.result()
        except Exception as error:
            if not self._finished_runs and isinstance(error, CommandError):
                raise
            cause = f"The grader failed with {type(error).__name__}: {error}"

        return GradedRun(
            submission=series.submission.name,
            fault=series.fault,
            number=series.remaining[0],
            limit=series.record.settings.seconds,
            verdict=RunVerdict.unknown(cause),
            outcome=Outcome(cause, 0.0),
        )


def _perform(run: Callable[[], GradedRun], future: Future[GradedRun]) -> None:
    """Perform a run and store its result or exception in ``future``, unless that was cancelled."""
    if not future.set_running_or_notify_cancel():
        return

    try:
        future.set_result(run())
    except BaseException as error:
        future.set_exception(error)


def _kill_sandboxes(runs: Collection[Future[GradedRun]]) -> None:
    """Keep killing this process's sandboxes until all the runs have ended."""
    while not all(future.done() for future in runs):
        for process in psutil.Process().children():
            with suppress(psutil.Error):
                if process.name() == "bwrap":
                    _kill_bwrap(process)
                elif process.cmdline()[2:3] == [run_process.MODULE]:
                    process.terminate()  # without a sandbox, this is the run's reaper
        wait(runs, timeout=ABORT_POLL_SECONDS)


def _kill_bwrap(bwrap: psutil.Process) -> None:
    """Kill a bwrap process and its child, unless it is still about to be suspended.

    Killing bwrap alone would orphan a sandbox that is still starting. It is suspended first, so
    that it cannot fork in the meantime.
    """
    bwrap.suspend()
    if bwrap.status() != psutil.STATUS_STOPPED:
        return

    for process in (*bwrap.children(), bwrap):
        with suppress(psutil.NoSuchProcess):
            process.kill()
