"""The `grade` command, which finds submissions, runs the ungraded ones and reports the results."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from dataclasses import replace
from importlib.util import find_spec
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from faultline.course.grader.bubblewrap import is_rootless
from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline.course.grader.grades import grade_store
from faultline.course.grader.grades.gradebook import FEEDBACK, GRADES, grade_rows, write_grades
from faultline.course.grader.grades.points import read_points
from faultline.course.grader.grades.terminal_output import Grades, Progress
from faultline.course.grader.grading import Grader, grade_all
from faultline.course.grader.input_data import Data
from faultline.course.grader.judge import BUSY
from faultline.course.grader.sandbox.lab_tests import GRADED_LABS, LAB_TESTS, SEARCH, names_for_lab
from faultline.course.grader.sandbox.search.actions import InvalidAction, parse_schedule
from faultline.course.grader.starter_overlay import lay_over_starter
from faultline.course.grader.submissions import find
from faultline.course.solution.tweets import make_data
from faultline_common.reporting.exit_codes import UsageError, handle_hangup
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.output import sudo_command
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from provision import system_programs
from provision.connect import placement
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed, one_of
from provision.software.extras import install_command

#: The faults that are tested by default.
DEFAULT_FAULTS = ("none", "crash", "slow", "redis")
ROOTLESS = (
    "Without root, the sandbox cannot run a submission as a separate user. The submission cannot "
    "use the network or change your files, but it could tamper with its own grade and with the "
    "limits on memory and disk space."
)


def grade(
    folder: str,
    output: Path,
    settings: grade_store.Settings,
    listener: Listener,
    *,
    points: TextOption,
    jobs: int | None,
    as_csv: bool,
    trusted: bool,
) -> Result[Grades]:
    """Grade the submissions in a directory or archive, with up to ``jobs`` runs in parallel.

    Stored runs are normally reused. However, if all runs are complete and grades.csv is up to date,
    we assume that the user wants to regrade everything from scratch.

    Raises CommandError if the submissions cannot be found or the grading environment cannot be set
    up, or if several submissions would run without root although they are not ``trusted``.
    """
    values = read_points(points, settings.faults) if points else {}
    if settings.is_replicated and settings.keep_client:
        raise UsageError("--keep-client cannot be used with lab 5, where the grader is the driver.")
    _check_machine(needs_hosts=settings.is_replicated)
    # Runs often wait for a Redis restart or a timeout, so it takes one per core to use the CPU.
    jobs = jobs or len(os.sched_getaffinity(0))
    if (load := os.getloadavg()[0]) > 2 * len(os.sched_getaffinity(0)):
        listener.warn(f"The machine is busy (its load is {load:.0f}), so grading will be slow.")
    handle_hangup()  # so that unpacked submissions are cleaned up
    progress = Progress(listener, values, as_csv=as_csv and listener.is_person)
    place = output.absolute()
    with TemporaryDirectory(prefix="faultline-grade-", dir="/var/tmp") as scratch:
        submissions = [
            lay_over_starter(
                submission, Path(scratch), place, lab=settings.lab, keep_client=settings.keep_client
            )
            for submission in find(folder, Path(scratch), place)
        ]
        if is_rootless():
            if len(submissions) > 1 and not trusted:
                raise UsageError(
                    f"{folder} contains {len(submissions)} submissions. {ROOTLESS} Pass --trusted "
                    f"if you accept that, or run:\n{sudo_command()}"
                )
            progress.warn(ROOTLESS)
        environment = prepare(settings.python, settings.requirements, listener)
        if any(LAB_TESTS[fault].is_search for fault in settings.faults):
            environment = with_greenlet(environment, listener)
        data = Data(settings.data or make_data(Path(scratch, "data")), Path(scratch, "copies"))
        if settings.is_replicated:
            data.markers  # noqa: B018 - refuses unsuitable files before any work starts
        settings = replace(settings, versions=environment.versions, packages=environment.python)
        store = grade_store.Store(place, replace(settings, digest=data.digest))
        records = [store.record(submission) for submission in submissions]
        changed = write_grades(place, store.shown(), values)
        if all(record.complete for record in records) and not changed:
            listener.warn(f"{output} already has complete results. Regrading from scratch.")
            records = [store.begin(submission) for submission in submissions]
        elif stored := sum(len(record.runs) for record in records):
            listener.warn(f"Reusing {plural(stored, 'run')} already saved in {output}.")
        progress.begin(records)

        def each(run: grade_store.GradedRun, record: grade_store.GradeRecord) -> None:
            progress.add(run, record)
            if record.complete:
                write_grades(place, store.shown(), values)

        with listener.activity() as show:
            grade_all(submissions, store, Grader(settings, data, environment), jobs, show, each)
    names = {record.submission for record in records}
    rows = [row for row in grade_rows(store.shown(), values) if row["submission"] in names]
    result = progress.end(rows, caveats(store.shown(), output))
    where = f"Wrote the grades to {output}/{GRADES} and the feedback to {output}/{FEEDBACK}/."
    return replace(result, text=() if as_csv else chain(result.text, [where]))


def caveats(records: Sequence[grade_store.GradeRecord], output: Path) -> list[str]:
    """Return what an instructor should know before relying on the grades in ``records``."""
    texts = []
    if any(run.outcome.rootless for record in records for run in record.runs):
        texts.append(ROOTLESS)
        if not is_rootless():
            texts.append(
                f"{output / GRADES} includes runs that were graded without root. To regrade them, "
                "use a new --output."
            )
    if busy := [run for record in records for run in record.runs if run.outcome.busy >= BUSY]:
        texts.append(
            f"The machine was busy during {plural(len(busy), 'run')}, so grading was slow and any "
            "timings are unreliable. Stop other programs, or lower --jobs."
        )
    if any(record.settings.keep_client for record in records):
        texts.append("With --keep-client, the words test does not check MyRedis.top().")
    if older := [
        one.submission for one in records if one.runs and one.grader != grade_store.grader_version()
    ]:
        texts.append(
            f"{output / GRADES} includes results from another version of faultline for "
            f"{format_list(older)}. To regrade everything with this version, use a new --output."
        )
    return texts


def faults_to_test(lab: QuantityOption, faults: ListOption) -> tuple[str, ...]:
    """Return the faults to test.

    Raises UsageError if the lab or a fault is unknown, if both --lab and --faults are given, or if
    no submission could be tested under all the faults.
    """
    if lab is not None and faults:
        raise UsageError("--lab and --faults cannot be used together.")
    if lab is not None:
        return names_for_lab(int(one_of(*map(str, GRADED_LABS)).option("--lab", lab)))
    known = one_of(*LAB_TESTS)
    typed = listed(faults or DEFAULT_FAULTS)
    chosen = tuple(dict.fromkeys(known.option("--faults", fault) for fault in typed))
    if len({LAB_TESTS[fault].is_replicated for fault in chosen if fault != SEARCH}) > 1:
        lab_5 = ", ".join(name for name, test in LAB_TESTS.items() if test.is_replicated)
        raise UsageError(
            f"--faults cannot combine the tests of lab 5 ({lab_5}) with those of the "
            "other labs, because their solutions have different classes."
        )
    return chosen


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
    """Return how often to run each test. In lab 5, three runs aim a fault at each host once."""
    return 3 if any(LAB_TESTS[fault].is_replicated for fault in faults) else 10


def _check_machine(*, needs_hosts: bool) -> None:
    """Raise UsageError if this machine cannot run submissions."""
    if not system_programs.is_linux():
        raise UsageError("Grading requires Linux, because submissions run in Linux namespaces.")
    if os.geteuid() and (reason := placement.namespace_problem()):
        raise UsageError(
            f"Grading without root requires user namespaces. {sentence(reason)} Alternatively, "
            f"run:\n{sudo_command()}"
        )
    if not os.geteuid() and (missing := placement.missing_capabilities()):
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise UsageError(f"Grading requires namespaces. Start this container with {flags}.")
    if not find_spec("pandas"):
        raise UsageError(f"Grading requires pandas. Install it with `{install_command('labs')}`.")
    missing = [] if shutil.which("bwrap") else ["bwrap"]
    for name in ("ip", "iptables") if needs_hosts else ():
        missing += [] if shutil.which(name, path=system_programs.PATH) else [name]
    if missing:
        remedy = system_programs.remedy_here(missing)
        raise UsageError(f"Grading requires {format_list(missing)}. {remedy}")
