"""Find a course's submissions, run the ungraded ones, and save and display the results."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from cgroups.common.wording import plural
from faultline.grader.bubblewrap import is_rootless
from faultline.grader.environment import prepare
from faultline.grader.grades import table
from faultline.grader.grades.batch import grade_all
from faultline.grader.grades.printed import Grades, Progress
from faultline.grader.grades.records import GradeRecord, Store, grader_version
from faultline.grader.grades.settings import GRADES, Settings
from faultline.grader.grading import Data, GradedRun
from faultline.grader.intake.submissions import find
from faultline.grader.tweets import make_data
from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import format_list
from provision.reporting.output import sudo_command
from provision.reporting.result import Result

ROOTLESS = (
    "Without root, the sandbox cannot run a submission as a separate user. The submission cannot "
    "use the network or change your files, but it could tamper with its own grade and with the "
    "limits on memory and disk space."
)


def grade_folder(
    typed: str,
    output: Path,
    settings: Settings,
    points: Mapping[str, float],
    jobs: int,
    progress: Progress,
    *,
    trusted: bool = False,
) -> Result[Grades]:
    """Grade the submissions in a directory or archive and return the results.

    Stored runs are normally reused. However, if all runs are complete and grades.csv is up to date,
    we assume that the user wants to regrade everything from scratch.

    Raises CommandError if the submissions cannot be found or the grading environment cannot be set
    up, or if several submissions would run without root although they are not ``trusted``.
    """
    place = output.absolute()
    with TemporaryDirectory(prefix="faultline-grade-", dir="/var/tmp") as scratch:
        submissions = find(typed, Path(scratch), place)
        if is_rootless():
            if len(submissions) > 1 and not trusted:
                raise UsageError(
                    f"{typed} contains {len(submissions)} submissions. {ROOTLESS} Pass --trusted "
                    f"if you accept that, or run:\n{sudo_command()}"
                )
            progress.warn(ROOTLESS)
        environment = prepare(settings.python, settings.requirements, progress.listener)
        data = Data(settings.data or _make_data(Path(scratch, "data")), Path(scratch, "copies"))
        if settings.is_replicated:
            data.markers  # noqa: B018 - refuses unsuitable files before any work starts
        settings = replace(settings, versions=environment.versions, packages=environment.python)
        store = Store(place, replace(settings, digest=data.digest))
        records = [store.record(submission) for submission in submissions]
        changed = table.write(place, store.shown(), points)
        if all(record.complete for record in records) and not changed:
            progress.listener.warn(
                f"{output} already has complete results. Regrading from scratch."
            )
            records = [store.begin(submission) for submission in submissions]
        elif stored := sum(len(record.runs) for record in records):
            progress.listener.warn(f"Reusing {plural(stored, 'run')} already saved in {output}.")
        progress.begin(records)

        def each(run: GradedRun, record: GradeRecord) -> None:
            progress.add(run, record)
            if record.complete:
                table.write(place, store.shown(), points)

        with progress.listener.activity() as show:
            grade_all(submissions, store, data, environment, jobs, show, each)
    names = {record.submission for record in records}
    rows = [row for row in table.rows(store.shown(), points) if row["submission"] in names]
    return progress.end(records, rows, caveats(store.shown(), output))


def caveats(records: Sequence[GradeRecord], output: Path) -> list[str]:
    """Return what an instructor should know before relying on the grades in ``records``."""
    texts = []
    if any(run.outcome.rootless for record in records for run in record.runs):
        texts.append(ROOTLESS)
        if not is_rootless():
            texts.append(
                f"{output / GRADES} includes runs that were graded without root. To regrade them, "
                "use a new --output."
            )
    if any(record.settings.keep_client for record in records):
        texts.append("With --keep-client, the words test does not check MyRedis.top().")
    if older := [one.submission for one in records if one.runs and one.grader != grader_version()]:
        texts.append(
            f"{output / GRADES} includes results from another version of faultline for "
            f"{format_list(older)}. To regrade everything with this version, use a new --output."
        )
    return texts


def _make_data(folder: Path) -> str:
    """Generate world-readable input files and return a glob for them."""
    folder.mkdir()
    pattern = make_data(folder)
    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    return pattern
