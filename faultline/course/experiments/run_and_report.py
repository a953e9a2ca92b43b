"""The `experiments`, `experiment` and `report` commands."""

from __future__ import annotations

import difflib
import secrets
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import groupby
from pathlib import Path
from typing import Any, TypedDict

from faultline.cluster.dispatch.temporary_cluster import enter_host_namespaces
from faultline.course.experiments import report_pages
from faultline.course.experiments.background_load import open_proc
from faultline.course.experiments.conclusions import answer, describe_problems
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.experiment_runner import (
    Plan,
    Show,
    as_dict,
    is_reusable,
    load_result,
    run,
)
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment, errors_of, load_custom
from faultline.course.experiments.subject import Subject, current_subject
from faultline.course.experiments.theory import explanation
from faultline_common.reporting.exit_codes import CommandError, UsageError, handle_hangup
from faultline_common.reporting.formats import columns
from faultline_common.reporting.result import Listener, Result, reasons
from provision.system_programs import is_linux


class ExperimentList(TypedDict):
    """The built-in experiments."""

    #: Each experiment's `name`, the `lab` that it belongs to, and the `question` that it answers.
    experiments: list[dict[str, str]]


class Report(TypedDict):
    """The result of running all experiments, or those of one lab.

    `experiment` returns a single entry of `results`. An arm is one of the configurations that an
    experiment compares.
    """

    #: The path of the HTML report. With `lab`, this is the report of that lab alone.
    page: str
    #: The result of each experiment, with these keys:
    #:
    #: - `name`, `lab`, `question`: the experiment, as `experiments` lists it.
    #: - `answer`: the conclusion and the trend of the figures, as text.
    #: - `explanation`: the theory and how the measurements compare with it, as text. `why` has only
    #:   the theory.
    #: - `agrees`: whether the measurements match the predictions, or None if the runs cannot tell
    #:   or nothing was predicted.
    #: - `expected`: the prediction for each arm. Its `kind` is `ratio` (to the baseline) or
    #:   `figure`, with a range from `low` to `high`, or just the direction `higher` or `lower`.
    #: - `figures`, `unit`: each arm's measurements, one for each run, and their unit.
    #: - `metric`, `quantity`: what the experiment measures, and what it varies, if anything.
    #: - `arms`: for each arm's key, its `label` and `series` in the report, its `value` of the
    #:   quantity, and the limits beyond which a figure is noise.
    #: - `base`: the baseline arm that each arm is compared with.
    #: - `wrong`: a message for each run whose counts were wrong or could not be verified.
    #: - `compared`: whether the counts were checked against a serial count.
    #: - `others`: for each figure, the share of the CPU that other programs used, from 0 to 1, or
    #:   None if it was not measured. `estimated` is True if it was estimated from idle time.
    #: - `disturbed`, `repeated`: the numbers of runs that had too much background load, and that
    #:   were repeated because of it.
    #: - `effects`, `timelines`, `divergence`: for each arm, what the faults did in each run, the
    #:   file name of its timeline, and how its replicas drifted apart.
    #: - `runs`, `seed`, `quick`, `scale`, `machine`, `conditions`: the number of runs for each arm,
    #:   and how and where they ran.
    #: - `setups`: for each arm, the `conditions` that it used.
    #: - `yes`, `speed_up`, `file`: how the experiment was declared, and the file of a custom one.
    #: - `code`: the solution that was measured, or an empty string for faultline's own word count.
    results: list[dict[str, Any]]
    #: The reason for each experiment that cannot measure a solution.
    skipped: dict[str, str]


@dataclass
class _Outcome:
    """The results of the experiments that finished, and the errors of the others by name."""

    results: list[ExperimentResult] = field(default_factory=list)
    errors: dict[str, CommandError] = field(default_factory=dict)


def experiments() -> Result[ExperimentList]:
    """List the experiments that can be run, under their labs."""
    subject = current_subject()
    available = subject.experiments.values()

    lines = [report_pages.whose_code(subject.code)]
    for lab, lab_experiments in groupby(available, key=lambda entry: entry.lab):
        lines.append(lab)
        lines += [f"  {entry.name:17} {entry.question}" for entry in lab_experiments]
    lines.append(
        "\nUse `fab experiment NAME --quick` to run one experiment."
        "\nUse `fab report --quick` to run them all."
    )

    rows = [
        {"name": entry.name, "lab": entry.lab, "question": entry.question} for entry in available
    ]
    return Result(ExperimentList(experiments=rows), lines)


def experiment(name: str, plan: Plan, listener: Listener) -> Result[dict[str, Any]]:
    """Run one experiment, even if it already has a result, and update the reports."""
    subject = current_subject()
    selected = _find_experiment(name, subject)
    outcome = _run_all([selected], subject, plan, listener, is_report=False)
    if outcome.errors:
        raise outcome.errors[selected.name]

    _write_reports(plan.folder, subject, [selected], outcome.errors)

    result = outcome.results[0]
    files_written = (
        f"Wrote {plan.folder}/report.html and report.md, along with {selected.name}.png, .svg and "
        ".json."
    )
    lines = [report_pages.whose_code(subject.code), *_summary(result), files_written]
    return Result(as_dict(result), lines, failed=_problems([result]))


def report(plan: Plan, listener: Listener, lab: int | None = None) -> Result[Report]:
    """Run and report the experiments of one lab, or all of them if ``lab`` is None."""
    subject = current_subject()
    lab_name = None if lab is None else f"Lab {lab}"
    selected = [entry for entry in subject.experiments.values() if _is_in_lab(entry, lab_name)]
    if not selected:
        skipped = _skipped_in_lab(subject, lab_name)
        # Of the possible reasons, "It needs a solution of lab N" is the most useful. It also comes
        # first in alphabetical order.
        reason = min(skipped.values())
        raise UsageError(f"No experiment of lab {lab} can measure your solution. {reason}")

    outcome = _run_all(selected, subject, plan, listener, is_report=True)
    _write_reports(plan.folder, subject, selected, outcome.errors)
    if outcome.errors:
        listener.warn("Run the same command again to retry the failed experiments.")
    return _report_result(plan.folder, subject, lab_name, outcome)


def _report_result(
    folder: Path, subject: Subject, lab: str | None, outcome: _Outcome
) -> Result[Report]:
    """Return what `report` prints about the experiments of one lab, or of all labs."""
    page = f"{folder}/{_page_name(lab)}"
    skipped = _skipped_in_lab(subject, lab)

    lines = _report_lines(subject, outcome.results, skipped)
    lines.append(f"Wrote the report to {page}.html and {page}.md.")
    if lab:
        lines.append(f"{folder}/report.html has the results of all labs so far.")

    data = Report(
        page=f"{page}.html",
        results=[as_dict(result) for result in outcome.results],
        skipped={experiment.name: reason for experiment, reason in skipped.items()},
    )
    return Result(data, lines, failed=_problems(outcome.results), unknown=reasons(outcome.errors))


# Choosing and running the experiments.


def _is_in_lab(experiment: Experiment, lab: str | None) -> bool:
    """Return whether an experiment belongs to ``lab``, where None stands for all labs."""
    return lab is None or experiment.lab == lab


def _skipped_in_lab(subject: Subject, lab: str | None) -> dict[Experiment, str]:
    """Return the experiments of a lab that cannot measure the subject, each with the reason."""
    return {
        experiment: reason
        for experiment, reason in subject.skipped.items()
        if _is_in_lab(experiment, lab)
    }


def _find_experiment(name: str, subject: Subject) -> Experiment:
    """Look up a built-in experiment, or load one from a .py file.

    Raises CommandError if there is no such experiment, or if it cannot measure the subject.
    """
    if name.endswith(".py"):
        return _custom_experiment(name, subject)
    return _built_in_experiment(name, subject)


def _built_in_experiment(name: str, subject: Subject) -> Experiment:
    """Look up an experiment. Raises UsageError if it is unknown or cannot measure the subject."""
    for skipped, reason in subject.skipped.items():
        if skipped.name == name:
            raise UsageError(f"The {name} experiment cannot measure your solution. {reason}")

    if name not in subject.experiments:
        hint = _spelling_hint(name, subject.experiments)
        raise UsageError(f"There is no experiment named {name!r}. {hint}")
    return subject.experiments[name]


def _custom_experiment(path: str, subject: Subject) -> Experiment:
    """Load a user's experiment. Raises CommandError if that fails or its name is taken."""
    custom = load_custom(path)
    if custom.name in subject.experiments:
        raise UsageError(
            f"{path}: A built-in experiment is already named {custom.name}. Rename your function."
        )
    return replace(custom, code=subject.code)


def _spelling_hint(name: str, known_names: Iterable[str]) -> str:
    if similar := difflib.get_close_matches(name, known_names, n=2):
        return f"Did you mean {' or '.join(similar)}?"
    return "Run `fab experiments` to see the full list."


def _run_all(
    selected: Sequence[Experiment],
    subject: Subject,
    plan: Plan,
    listener: Listener,
    *,
    is_report: bool,
) -> _Outcome:
    """Run the selected experiments in one temporary lab, and carry on if one of them fails.

    A report takes long, so it reuses stored results and shows each error as soon as it occurs.
    """
    _complete_results(plan.folder, subject)  # fail now if the report could not be written later
    _prepare_process()
    plan.folder.mkdir(parents=True, exist_ok=True)

    outcome = _Outcome()
    with _temporary_lab(subject, quick=plan.quick) as lab, listener.activity() as show:
        for position, experiment in enumerate(selected, start=1):
            stored = load_result(plan.folder, experiment.name)
            if is_report and stored and is_reusable(stored, experiment, plan, lab.meter):
                outcome.results.append(stored)
                continue

            show_progress = _with_position(show, position, total=len(selected))
            _run_one(experiment, lab, plan, show_progress, outcome)
            if is_report and (error := outcome.errors.get(experiment.name)):
                listener.warn(f"The {experiment.name} experiment failed: {error}")
    return outcome


def _run_one(
    experiment: Experiment, lab: LabCluster, plan: Plan, show: Show, outcome: _Outcome
) -> None:
    """Run an experiment, add its result or error to ``outcome``, and clean up the lab."""
    try:
        with errors_of(experiment.file):
            outcome.results.append(run(experiment, lab, plan, show))
    except CommandError as error:
        outcome.errors[experiment.name] = error
        lab.reset()
    finally:
        lab.delete_text()


def _prepare_process() -> None:
    """Prepare this process for running a temporary cluster, and for measuring other programs."""
    if is_linux():
        open_proc()  # before the namespaces hide it
    enter_host_namespaces()
    handle_hangup()  # the hosts would survive a logout


@contextmanager
def _temporary_lab(subject: Subject, *, quick: bool) -> Iterator[LabCluster]:
    with tempfile.TemporaryDirectory(prefix="faultline-lab-", dir="/var/tmp") as path:
        folder = Path(path)
        folder.chmod(0o755)
        cluster_name = f"lab-{secrets.token_hex(3)}"
        with subject.make_lab(folder, cluster_name, quick=quick) as lab:
            yield lab


def _with_position(show: Show, position: int, total: int) -> Show:
    """Start progress messages with a position such as "2/5", if there are several experiments."""
    if total == 1:
        return show
    return lambda message: show(f"{position}/{total} {message}")


# What the commands print.


def _summary(result: ExperimentResult) -> list[str]:
    paragraphs = (result.question, answer(result), explanation(result))
    figures = columns(report_pages.figures_table(result), sides="<>")
    return [paragraph for paragraph in paragraphs if paragraph] + figures


def _report_lines(
    subject: Subject, results: Sequence[ExperimentResult], skipped: Mapping[Experiment, str]
) -> list[str]:
    lines = [report_pages.whose_code(subject.code)]
    for result in results:
        lines.append("\n  ".join(_summary(result)))
    for experiment, reason in skipped.items():
        lines.append(f"Skipped: {experiment.question} {reason}")
    return lines


def _problems(results: Sequence[ExperimentResult]) -> str:
    """Describe the runs that were wrong or inconclusive, or return "" if there were none."""
    return " ".join(problem for result in results for problem in describe_problems(result))


# The files that they write.


def _write_reports(
    folder: Path,
    subject: Subject,
    selected: Sequence[Experiment],
    errors: Mapping[str, CommandError],
) -> None:
    """Write a report of all results so far, and one for the lab of each selected experiment.

    The other labs' reports are left alone, because they may describe an earlier solution.
    """
    results = _complete_results(folder, subject)
    report_pages.write(folder, results, _unanswered_questions(subject, errors))

    # Custom experiments, which have a file, only appear in the overall report.
    built_in_results = [result for result in results if not result.file]
    selected_labs = {experiment.lab for experiment in selected if not experiment.file}
    for lab in selected_labs:
        lab_results = [result for result in built_in_results if result.lab == lab]
        unanswered = _unanswered_questions(subject, errors, lab)
        report_pages.write_pages(folder, _page_name(lab), lab_results, unanswered)


def _page_name(lab: str | None) -> str:
    """Return the file name of a report without its suffix: `lab-3`, or `report` for all labs."""
    return "report" if lab is None else lab.lower().replace(" ", "-")


def _complete_results(folder: Path, subject: Subject) -> list[ExperimentResult]:
    """Return the complete results for the measured code, with the built-in experiments first.

    Raises UsageError if a newer version of faultline stored any of the results.
    """
    built_in = list(subject.experiments)
    custom = sorted(path.stem for path in folder.glob("*.json") if path.stem not in built_in)

    results = []
    for name in built_in + custom:
        try:
            result = load_result(folder, name)
        except ValueError, TypeError, AttributeError, KeyError:  # one of the user's own files
            continue
        if result and result.is_complete and result.code == subject.code:
            results.append(result)
    return results


def _unanswered_questions(
    subject: Subject, errors: Mapping[str, CommandError], lab: str | None = None
) -> list[str]:
    """List the skipped and failed questions of one lab, or of all labs, with the reasons."""
    causes = dict(subject.skipped)
    for name, error in errors.items():
        causes[subject.experiments[name]] = f"It failed: {error}"

    return [
        f"{experiment.lab}: {experiment.question} {cause}"
        for experiment, cause in causes.items()
        if _is_in_lab(experiment, lab)
    ]
