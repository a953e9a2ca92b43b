"""The `experiments`, `experiment` and `report` commands."""

from __future__ import annotations

import difflib
import secrets
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Any, TypedDict

from faultline.cluster.dispatch.temporary_cluster import enter_place_of_hosts
from faultline.course.experiments import report_pages
from faultline.course.experiments.background_load import open_proc
from faultline.course.experiments.conclusions import answer
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.experiment_runner import Plan, as_dict, is_reusable, run, stored
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment, errors_of, load_custom
from faultline.course.experiments.old_results import RENAMED
from faultline.course.experiments.subject import Subject, subject
from faultline.course.experiments.theory import explanation
from faultline_common.reporting.exit_codes import CommandError, UsageError, handle_hangup
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import sentence
from provision.system_programs import is_linux


class ExperimentList(TypedDict):
    """The built-in experiments."""

    #: Each experiment's `name`, the `lab` that it belongs to, and the `question` that it answers.
    experiments: list[dict[str, str]]


Questions = ExperimentList  # the name in earlier releases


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
    #: - `answer`: the conclusion and the median of each arm, as text.
    #: - `explanation`: the theory and how the measurements compare with it, as text. `why` has only
    #:   the theory.
    #: - `agrees`: whether the measurements match the predictions, or None if the runs cannot tell
    #:   or nothing was predicted.
    #: - `expected`: the prediction for each arm. Its `kind` is `ratio` (to the baseline) or
    #:   `figure`, with a range from `low` to `high`, or just the direction `higher` or `lower`.
    #: - `figures`, `unit`: each arm's measurements, one for each run, and their unit.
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
    #: - `yes`, `speed_up`, `file`: how the experiment was declared, and the file of a custom one.
    #: - `code`: the solution that was measured, or an empty string for faultline's own word count.
    results: list[dict[str, Any]]
    #: The reason for each experiment that cannot measure a solution.
    skipped: dict[str, str]


def experiments() -> Result[ExperimentList]:
    measured = subject()
    declared, lines = measured.experiments.values(), [report_pages.whose_code(measured.code)]
    for lab, of_lab in groupby(declared, key=lambda item: item.lab):
        lines += [lab, *(f"  {item.name:17} {item.question}" for item in of_lab)]
    lines.append(
        "\nUse `fab experiment NAME --quick` to run one experiment."
        "\nUse `fab report --quick` to run them all."
    )
    rows = [{"name": item.name, "lab": item.lab, "question": item.question} for item in declared]
    return Result(ExperimentList(experiments=rows), lines)


def experiment(name: str, plan: Plan, listener: Listener) -> Result[dict[str, Any]]:
    selected = _select(name, measured := subject())
    results, failed = _run([selected], measured, plan, listener, again=True)
    for error in failed.values():
        raise error
    _write_reports(plan.folder, measured, [selected], failed)
    files = (
        f"Wrote {plan.folder}/report.html and report.md, along with {selected.name}.png, .svg and "
        ".json."
    )
    lines = [report_pages.whose_code(measured.code), *_summary(results[0]), files]
    return Result(as_dict(results[0]), lines, " ".join(map(sentence, results[0].wrong)))


def _summary(result: ExperimentResult) -> list[str]:
    return [*filter(None, (result.question, answer(result), explanation(result)))]


def _select(name: str, measured: Subject) -> Experiment:
    """Look up a built-in experiment, or load one from a .py file.

    Raises CommandError if the name is unknown, the file cannot be loaded, or the loaded experiment
    has the same name as a built-in one.
    """
    declared = measured.experiments
    if name.endswith(".py"):
        experiment = load_custom(name)
        if experiment.name in declared:
            raise UsageError(
                f"{name}: A built-in experiment is already named {experiment.name}. Rename your "
                "function."
            )
        return replace(experiment, code=measured.code)
    name = RENAMED.get(name, name)
    for skipped, reason in measured.skipped.items():
        if skipped.name == name:
            raise UsageError(f"The {name} experiment cannot measure your solution. {reason}")
    if name not in declared:
        similar = difflib.get_close_matches(name, declared, 2)
        hint = "Run `fab experiments` to see the full list."
        if similar:
            hint = f"Did you mean {' or '.join(similar)}?"
        raise UsageError(f"There is no experiment named {name!r}. {hint}")
    return declared[name]


def report(plan: Plan, listener: Listener, lab: int | None = None) -> Result[Report]:
    """Run and report the experiments of one lab, or all of them if ``lab`` is None."""
    measured = subject()

    def is_wanted(item: Experiment) -> bool:
        return lab is None or item.lab == f"Lab {lab}"

    skipped = {item: reason for item, reason in measured.skipped.items() if is_wanted(item)}
    if not (selected := [*filter(is_wanted, measured.experiments.values())]):
        reason = min(skipped.values())
        raise UsageError(f"No experiment of lab {lab} can measure your solution. {reason}")
    results, failed = _run(selected, measured, plan, listener, again=False)
    _write_reports(plan.folder, measured, selected, failed)
    for name, error in failed.items():
        listener.warn(f"The {name} experiment failed: {error}")
    if failed:
        listener.warn("Run the same command again to retry the failed experiments.")
    page_name = "report" if lab is None else _page_name(f"Lab {lab}")
    page = f"{plan.folder}/{page_name}.html"
    lines = [report_pages.whose_code(measured.code)]
    lines += ["\n  ".join(_summary(result)) for result in results]
    lines += [f"Skipped: {item.question} {reason}" for item, reason in skipped.items()]
    lines.append(f"Wrote the report to {page} and {plan.folder}/{page_name}.md.")
    if lab is not None:
        lines.append(f"{plan.folder}/report.html has the results of all labs so far.")
    facts = Report(
        page=page,
        results=[as_dict(result) for result in results],
        skipped={item.name: reason for item, reason in skipped.items()},
    )
    wrong = " ".join(sentence(reason) for result in results for reason in result.wrong)
    return Result(facts, lines, wrong, reasons(failed))


def _run(
    selected: Sequence[Experiment],
    measured: Subject,
    plan: Plan,
    listener: Listener,
    *,
    again: bool,
) -> tuple[list[ExperimentResult], dict[str, CommandError]]:
    """Run the selected experiments and return (results, errors).

    The errors are keyed by experiment name. If an experiment has already been completed, its saved
    result is reused unless ``again`` is true.
    """
    if is_linux():
        open_proc()
    enter_place_of_hosts()
    handle_hangup()  # the hosts would survive a logout
    plan.folder.mkdir(parents=True, exist_ok=True)
    results, failed = [], {}
    with _lab(measured, quick=plan.quick) as lab, listener.activity() as show:
        for position, item in enumerate(selected, 1):
            result = stored(plan.folder, item.name)
            if again or not result or not is_reusable(result, item, plan, lab.meter):
                place = f"{position}/{len(selected)} " if len(selected) > 1 else ""
                progress = partial(_show, show, place)
                try:
                    with errors_of(item.file):
                        result = run(item, lab, plan, progress)
                except CommandError as error:
                    failed[item.name] = error
                    lab.reset()
                    continue
                finally:
                    lab.delete_text()
            results.append(result)
    return results, failed


def _write_reports(
    folder: Path,
    measured: Subject,
    selected: Sequence[Experiment],
    failed: Mapping[str, CommandError],
) -> None:
    """Write a report of all results so far, and one for the lab of each selected experiment.

    The other labs' reports are left alone, because they may describe an earlier solution.
    """
    results = _completed(folder, measured)
    selected_labs = {item.lab for item in selected if not item.file}
    report_pages.write(folder, results, _unanswered(measured, failed))
    for lab in selected_labs:
        of_lab = [result for result in results if result.lab == lab and not result.file]
        unanswered = _unanswered(measured, failed, lab)
        report_pages.write_pages(folder, _page_name(lab), of_lab, unanswered)


def _page_name(lab: str) -> str:
    """Return the file name of a lab's report without its suffix, such as `lab-3`."""
    return lab.lower().replace(" ", "-")


def _completed(folder: Path, measured: Subject) -> list[ExperimentResult]:
    """Return the complete results for the measured code, with the built-in experiments first."""
    built_in = measured.experiments
    custom = sorted(path.stem for path in folder.glob("*.json") if path.stem not in built_in)
    results = []
    for name in (*built_in, *custom):
        try:
            result = stored(folder, name)
        except (ValueError, TypeError, AttributeError):  # the user keeps other JSON files here
            continue
        if result and result.complete and result.code == measured.code:
            results.append(result)
    return results


def _unanswered(
    measured: Subject, failed: Mapping[str, CommandError], lab: str | None = None
) -> list[str]:
    """List the skipped and failed questions of one lab, or of all labs, with the reasons."""
    causes = dict(measured.skipped)
    for name, error in failed.items():
        causes[measured.experiments[name]] = f"It failed: {error}"
    return [
        f"{item.lab}: {item.question} {cause}"
        for item, cause in causes.items()
        if lab is None or item.lab == lab
    ]


def _show(show: Callable[[str], None], place: str, text: str) -> None:
    show(place + text)


@contextmanager
def _lab(measured: Subject, *, quick: bool) -> Iterator[LabCluster]:
    with tempfile.TemporaryDirectory(prefix="faultline-lab-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        with measured.lab(Path(folder), f"lab-{secrets.token_hex(3)}", quick=quick) as lab:
            yield lab
