"""The `grade` command, which finds submissions, runs the ungraded ones and reports the results."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from importlib.util import find_spec
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from cgroups import own_limits
from faultline.course.grader import bubblewrap, no_sandbox, run_process
from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline.course.grader.grades import gradescope
from faultline.course.grader.grades.feedback import not_run_notice
from faultline.course.grader.grades.grade_store import (
    GradedRun,
    GradeRecord,
    Settings,
    Store,
    has_stored_runs,
)
from faultline.course.grader.grades.gradebook import FEEDBACK, GRADES, grade_rows, write_grades
from faultline.course.grader.grades.points import Points, read_points
from faultline.course.grader.grades.terminal_output import Grades, Progress
from faultline.course.grader.grading import Grader, grade_all
from faultline.course.grader.input_data import Data
from faultline.course.grader.judge import BUSY
from faultline.course.grader.sandbox.lab_tests import GRADED_LABS, LAB_TESTS, SEARCH, names_for_lab
from faultline.course.grader.sandbox.search.actions import InvalidAction, parse_schedule
from faultline.course.grader.sandbox.user_processes import is_rootless
from faultline.course.grader.starter_overlay import lay_over_starter
from faultline.course.grader.submissions import Submission, find
from faultline.course.solution.tweets import make_data
from faultline_common.reporting.exit_codes import UsageError, handle_hangup
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.output import sudo_command
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural
from provision import system_programs
from provision.files import user_files
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed, one_of
from provision.sandbox_requirements import Obstacle
from provision.software import conda_forge
from provision.software.extras import install_command

#: How often each test runs by default. In lab 5, three runs aim a fault at each host once.
DEFAULT_RUNS = 10
DEFAULT_RUNS_IN_LAB_5 = 3
#: Above this load average per core, the user is warned that grading will be slow.
BUSY_LOAD_PER_CORE = 2
#: The default number of parallel runs allows this much memory for each.
BYTES_PER_JOB = 1 << 30
#: The faults that are tested by default.
DEFAULT_FAULTS = ("none", "crash", "slow", "redis")
ROOTLESS = (
    "Without root, the sandbox cannot run a submission as a separate user. The submission cannot "
    "use the network or change your files, but it could tamper with its own grade and with the "
    "limits on memory and disk space."
)


@dataclass(frozen=True)
class GradeOptions:
    """The options of `fab grade` that, unlike `Settings`, do not affect the result of a run.

    - ``source``: the directory or archive to grade, as the user typed it.
    - ``jobs``: how many runs to perform in parallel, or None for `default_jobs`.
    - ``trusted``: whether several submissions may run without root.
    """

    source: str
    output: Path
    points_file: str | None = None
    gradescope_file: str | None = None
    jobs: int | None = None
    as_csv: bool = False
    trusted: bool = False


def grade(options: GradeOptions, settings: Settings, listener: Listener) -> Result[Grades]:
    """Grade the submissions in a directory or archive.

    Raises CommandError if the submissions cannot be found or the grading environment cannot be set
    up, or if several submissions would run without root although they are not trusted.
    """
    _check_options(options, settings)
    points = read_points(options.points_file, settings) if options.points_file else {}

    handle_hangup()  # so that unpacked submissions are cleaned up
    with ExitStack() as resources:
        return _GradingSession(options, settings, points, listener, resources).run()


def _check_options(options: GradeOptions, settings: Settings) -> None:
    if settings.is_replicated and settings.keep_client:
        raise UsageError("--keep-client cannot be used with lab 5, where the grader is the driver.")

    if options.gradescope_file:
        if not options.points_file:
            raise UsageError("--gradescope needs --points, because Gradescope requires a score.")
        user_files.require_writable(Path(options.gradescope_file))


class _GradingSession:
    """One invocation of `fab grade`. ``resources`` releases what it holds when it ends."""

    def __init__(
        self,
        options: GradeOptions,
        settings: Settings,
        points: Points,
        listener: Listener,
        resources: ExitStack,
    ) -> None:
        self._options = options
        self._settings = settings
        self._points = points
        self._listener = listener
        self._resources = resources
        scratch = TemporaryDirectory(prefix="faultline-grade-", dir="/var/tmp")
        self._scratch = Path(resources.enter_context(scratch))
        self._output = options.output.absolute()
        self._progress = Progress(listener, points, as_csv=options.as_csv)
        #: Where the edited files that had to be replaced have been saved.
        self._copy_caveats: list[str] = []

    def run(self) -> Result[Grades]:
        submissions = self._find_submissions()
        runnable = [submission for submission in submissions if not submission.reason]
        has_runs = has_stored_runs(self._output)  # also refuses the grades of a newer version

        # If there is nothing to run, say so without first demanding root or installing packages.
        # Earlier grades can only be kept in the table if the environment is known, though.
        if not runnable and not has_runs:
            store = Store(self._output, self._settings)
            return self._report(store, self._begin(store, submissions))

        _check_installation()
        if self._settings.no_sandbox:
            self._set_up_without_sandbox(len(runnable))
        else:
            self._set_up_sandbox(len(runnable))
        for caveat in self._points_caveats():
            self._progress.warn(caveat)

        grader = self._prepare_grader()
        store = Store(self._output, replace(grader.settings, digest=grader.data.digest))
        records = self._begin(store, submissions)
        self._perform_runs(submissions, store, grader)
        return self._report(store, records)

    def _find_submissions(self) -> list[Submission]:
        submissions = find(
            self._options.source,
            self._scratch,
            self._output,
            is_one_student=bool(self._options.gradescope_file),
        )
        return [
            lay_over_starter(
                submission,
                self._scratch,
                self._output,
                lab=self._settings.lab,
                keep_client=self._settings.keep_client,
            )
            for submission in submissions
        ]

    def _set_up_without_sandbox(self, submission_count: int) -> None:
        if submission_count > 1:
            raise UsageError(
                f"{self._options.source} contains {submission_count} submissions, but --no-sandbox "
                "is only for one, because nothing would keep them apart. Grade a class with the "
                "sandbox."
            )

        no_sandbox.check_machine()
        self._resources.enter_context(no_sandbox.reserved_port())
        self._progress.warn(no_sandbox.risks())

    def _set_up_sandbox(self, submission_count: int) -> None:
        """Check that the sandbox works. Without root, refuse to grade an untrusted class in it."""
        if obstacle := bubblewrap.set_up(self._listener.warn):
            raise UsageError(_explain_obstacle(obstacle))
        if self._settings.is_replicated:
            _check_network_programs()
        if not is_rootless():
            return

        if submission_count > 1 and not self._options.trusted:
            raise UsageError(
                f"{self._options.source} contains {submission_count} submissions. {ROOTLESS} Pass "
                f"--trusted if you accept that, or run:\n{sudo_command()}"
            )
        self._progress.warn(ROOTLESS)

    def _points_caveats(self) -> Iterator[str]:
        """Report the tests that the points file omits."""
        omitted = [test for test in self._settings.tests if test not in self._points]
        if not self._points or not omitted:
            return

        yield (
            f"{self._options.points_file} does not mention {format_list(omitted)}. A test that is "
            "not mentioned still runs, but carries no points. Give it some, or add a line such as "
            f"`{omitted[0]} = 0`."
        )

    def _prepare_grader(self) -> Grader:
        """Install any missing programs and packages, and prepare the input files."""
        settings = self._settings
        has_search = any(LAB_TESTS[fault].is_search for fault in settings.faults)

        if has_search and not shutil.which("cc", path=":".join(run_process.program_folders())):
            conda_forge.install(["cc"], self._listener.warn)
        environment = prepare(settings.python, settings.requirements, self._listener)
        if has_search:
            environment = with_greenlet(environment, self._listener)

        pattern = settings.data or make_data(self._scratch / "data")
        data = Data(pattern, self._scratch / "copies")
        if settings.is_replicated:
            data.markers  # noqa: B018 - refuses unsuitable files before any work starts

        settings = replace(settings, versions=environment.versions, packages=environment.python)
        if settings.no_sandbox:
            environment = self._resources.enter_context(no_sandbox.shared_packages(environment))
        return Grader(settings, data, environment)

    def _begin(self, store: Store, submissions: Sequence[Submission]) -> list[GradeRecord]:
        """Return each submission's record, and print the results that it already has.

        Stored runs are normally reused. However, if all runs are complete and grades.csv is up to
        date, we assume that the user wants to regrade everything from scratch.
        """
        output = self._options.output
        records = [store.record(submission) for submission in submissions]
        stored_runs = sum(len(record.runs) for record in records)
        was_outdated = self._write_grades(store)

        if stored_runs and not was_outdated and all(record.complete for record in records):
            self._listener.warn(f"{output} already has complete results. Regrading from scratch.")
            records = [store.begin(submission) for submission in submissions]
        elif stored_runs:
            self._listener.warn(f"Reusing {plural(stored_runs, 'run')} already saved in {output}.")

        self._progress.begin(records)
        return records

    def _perform_runs(
        self, submissions: Sequence[Submission], store: Store, grader: Grader
    ) -> None:
        cores = len(os.sched_getaffinity(0))
        load = os.getloadavg()[0]
        if load > BUSY_LOAD_PER_CORE * cores:
            self._listener.warn(
                f"The machine is busy (its load is {load:.0f}), so grading will be slow."
            )

        def after_run(run: GradedRun, record: GradeRecord) -> None:
            self._progress.add(run, record)
            if record.complete:
                self._write_grades(store)

        # Without a sandbox, every run needs the machine's one port for Redis.
        jobs = 1 if self._settings.no_sandbox else self._options.jobs or default_jobs()
        with self._listener.activity() as show_activity:
            grade_all(submissions, store, grader, jobs, show_activity, after_run)

    def _write_grades(self, store: Store) -> bool:
        def report_copy(caveat: str) -> None:
            self._progress.warn(caveat)
            self._copy_caveats.append(caveat)

        return write_grades(self._output, store.shown(), self._points, report_copy)

    def _report(self, store: Store, records: Sequence[GradeRecord]) -> Result[Grades]:
        """Return the result for ``records``. The store may also have other submissions' records."""
        options = self._options
        if options.gradescope_file:
            (record,) = records
            gradescope.write_results(Path(options.gradescope_file), record, self._points)

        names = {record.submission for record in records}
        all_rows = grade_rows(store.shown(), self._points)
        rows = [row for row in all_rows if row["submission"] in names]
        warnings = [*caveats(store.shown(), options.output), *self._points_caveats()]
        warnings += self._copy_caveats
        if self._settings.no_sandbox:
            warnings.append(no_sandbox.risks())
        if tests := self._settings.tests_not_run:
            warnings.append(not_run_notice(tests))
        result = self._progress.end(rows, warnings)
        if options.as_csv:
            return replace(result, text=())

        output = options.output
        closing = f"Wrote the grades to {output}/{GRADES} and the feedback to {output}/{FEEDBACK}/."
        return replace(result, text=chain(result.text, [closing]))


def caveats(records: Sequence[GradeRecord], output: Path) -> Iterator[str]:
    """Yield what an instructor should know before relying on the grades in ``records``."""
    outcomes = [run.outcome for record in records for run in record.runs]

    if any(outcome.rootless for outcome in outcomes):
        yield ROOTLESS
        if not is_rootless():
            yield (
                f"{output / GRADES} includes runs that were graded without root. To regrade them, "
                "use a new --output."
            )

    if busy_runs := sum(outcome.busy >= BUSY for outcome in outcomes):
        yield (
            f"The machine was busy during {plural(busy_runs, 'run')}, so grading was slow and any "
            "timings are unreliable. Stop other programs, or lower --jobs."
        )

    if any(record.settings.keep_client for record in records):
        yield "With --keep-client, the words test does not check MyRedis.top()."

    if outdated := [record.submission for record in records if record.is_from_another_version]:
        yield (
            f"{output / GRADES} includes results from another version of faultline for "
            f"{format_list(outdated)}. Grade those submissions again to use this version."
        )


def faults_to_test(lab: QuantityOption, faults: ListOption) -> tuple[str, ...]:
    """Return the faults to test.

    Raises UsageError if the lab or a fault is unknown, if both --lab and --faults are given, or if
    no submission could be tested under all the faults.
    """
    if lab is not None:
        if faults:
            raise UsageError("--lab and --faults cannot be used together.")
        valid_labs = one_of(*map(str, GRADED_LABS))
        return names_for_lab(int(valid_labs.option("--lab", lab)))

    valid_faults = one_of(*LAB_TESTS)
    names = [valid_faults.option("--faults", name) for name in listed(faults or DEFAULT_FAULTS)]
    _check_compatible(names)
    return tuple(dict.fromkeys(names))


def _check_compatible(faults: Sequence[str]) -> None:
    """Raise UsageError if some of the tests are for lab 5 and some for the other labs."""
    lab_5_tests = [test.name for test in LAB_TESTS.values() if test.is_replicated]
    lab_specific = set(faults) - {SEARCH}
    if lab_specific.intersection(lab_5_tests) and lab_specific.difference(lab_5_tests):
        raise UsageError(
            f"--faults cannot combine the tests of lab 5 ({', '.join(lab_5_tests)}) with those of "
            "the other labs, because their solutions have different classes."
        )


def schedule_to_replay(replay: TextOption, faults: Sequence[str]) -> str:
    """Check the value of --replay. Raises UsageError if it is not a schedule."""
    if replay and (len(faults) > 1 or not LAB_TESTS[faults[0]].is_search):
        raise UsageError("--replay needs a single test that searches, such as --faults search.")
    if not replay:
        return ""

    try:
        parse_schedule(replay)
    except InvalidAction as error:
        raise UsageError(
            f"--replay contains {error.text!r}, which is not a step of a schedule. Copy the "
            "command that the search printed."
        ) from None
    return replay


def default_runs(faults: Sequence[str]) -> int:
    """Return how often to run each test if --runs is not given."""
    is_lab_5 = any(LAB_TESTS[fault].is_replicated for fault in faults)
    return DEFAULT_RUNS_IN_LAB_5 if is_lab_5 else DEFAULT_RUNS


def default_jobs() -> int:
    """Return how many runs to perform in parallel if --jobs is not given.

    Runs often wait for a Redis restart or a timeout, so it takes one per core to use the CPU.
    """
    return max(1, min(int(own_limits.cores()), own_limits.memory() // BYTES_PER_JOB))


def _check_installation() -> None:
    """Raise UsageError if this installation of faultline cannot grade at all."""
    if not system_programs.is_linux():
        raise UsageError(f"Grading requires Linux. {system_programs.GET_LINUX}")
    if not find_spec("pandas"):
        raise UsageError(f"Grading requires pandas. Install it with `{install_command('labs')}`.")


def _explain_obstacle(obstacle: Obstacle) -> str:
    """Say why there can be no sandbox, and offer to do without one."""
    lines = [f"{obstacle.cause} {obstacle.remedy}"]
    if obstacle.is_solved_by_sudo:
        lines.append(sudo_command())
    lines.append(
        f"To grade your own code, you can pass --no-sandbox instead. {no_sandbox.risks()} In lab "
        "5, only the searches run."
    )
    return "\n".join(lines)


def _check_network_programs() -> None:
    """Raise UsageError if lab 5's hosts cannot be created. conda-forge lacks these programs."""
    path = system_programs.PATH
    missing = [name for name in ("ip", "iptables") if not shutil.which(name, path=path)]
    if missing:
        remedy = system_programs.remedy_here(missing)
        raise UsageError(
            f"Grading lab 5 requires {format_list(missing)}. {remedy} To run only its searches on "
            "your own code, pass --no-sandbox."
        )
