"""`fab experiments`, `experiment` and `report`: arguments as typed in, an exit code out. 1: a count
was wrong."""

from __future__ import annotations

import difflib
import secrets
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import groupby
from pathlib import Path

from faultline.control.progress_bar import show_activity
from faultline.experiments import own
from faultline.experiments import report as pages
from faultline.experiments.figures import Result, answer
from faultline.experiments.lab import LabCluster
from faultline.experiments.model import Experiment, all_experiments
from faultline.experiments.running import answers, run, stored
from faultline.own_cluster import enter_place_of_hosts
from provision.exit_codes import DONE, FAILED, UNKNOWN, CommandError, UsageError
from provision.inventory.units import Typed, count
from provision.output import print_answer, print_json, print_text

#: Current names of experiments, by their former ones.
FORMER = {"thief": "duplicate-commits"}
#: Default number of runs of each arm.
QUICK_RUNS, FULL_RUNS = 1, 3


def experiments(*, as_json: bool) -> int:
    declared = all_experiments().values()
    if as_json:
        rows = [
            {"name": item.name, "lab": item.lab, "question": item.question} for item in declared
        ]
        print_json({"experiments": rows})
        return DONE
    for lab, of_lab in groupby(declared, key=lambda item: item.lab):
        print_text(f"{lab}")
        for item in of_lab:
            print_text(f"  {item.name:17} {item.question}")
    print_text("\nrun one: fab experiment NAME --quick; all: fab report --quick")
    return DONE


def experiment(
    name: Typed, *, folder: str, quick: bool, runs: Typed, seed: str, as_json: bool
) -> int:
    selected = _select(name or "")
    results, failed = _run([selected], Path(folder), quick, runs, seed, again=True)
    for error in failed.values():
        raise error
    _write_page(Path(folder))
    files = f"for a report: {folder}/report.html, report.md, {selected.name}.png, .svg, .json"
    lines = [results[0].question, answer(results[0]), files]
    print_answer(results[0].as_dict(), lines, as_json=as_json)
    return FAILED if results[0].wrong else DONE


def _select(name: str) -> Experiment:
    """Return the experiment with a name, or that of a user's file. Raises CommandError."""
    declared = all_experiments()
    if name.endswith(".py"):
        experiment = own.load(name)
        if experiment.name in declared:
            raise UsageError(
                f"{name}: {experiment.name} is an experiment of the labs: rename yours"
            )
        return experiment
    name = FORMER.get(name, name)
    if name not in declared:
        similar = difflib.get_close_matches(name, declared, 2)
        hint = f"; did you mean {' or '.join(similar)}?" if similar else "; see: fab experiments"
        raise UsageError(f"{name or 'no name'}: no such experiment{hint}")
    return declared[name]


def report(*, folder: str, quick: bool, runs: Typed, seed: str, as_json: bool) -> int:
    declared = list(all_experiments().values())
    results, failed = _run(declared, Path(folder), quick, runs, seed, again=False)
    _write_page(Path(folder))
    for name, error in failed.items():
        print_text(f"{name}: not measured: {error}", sys.stderr)
    if failed:
        print_text("the same command tries these again", sys.stderr)
    page = f"{folder}/report.html"
    lines = [f"{result.question}\n  {answer(result)}" for result in results]
    lines.append(f"the page: {page}; as Markdown: {folder}/report.md")
    facts = {"page": page, "results": [result.as_dict() for result in results]}
    print_answer(facts, lines, as_json=as_json)
    if failed:
        return UNKNOWN
    return FAILED if any(result.wrong for result in results) else DONE


def _run(
    selected: Sequence[Experiment],
    folder: Path,
    quick: bool,
    runs: Typed,
    seed: str,
    *,
    again: bool,
) -> tuple[list[Result], dict[str, CommandError]]:
    """Return the results, and the errors of experiments without one, by name.

    ``again`` repeats experiments that are complete.
    """
    number = count(1, 1000).option("--runs", runs) if runs else QUICK_RUNS if quick else FULL_RUNS
    start = count().option("--seed", seed)
    enter_place_of_hosts()
    folder.mkdir(parents=True, exist_ok=True)
    results, failed = [], {}
    with _lab(quick=quick) as lab, show_activity() as show:
        for position, item in enumerate(selected, 1):
            result = stored(folder, item.name)
            if (
                again
                or not result
                or not result.complete
                or not answers(result, item)
                or (result.quick and not quick)
            ):
                place = f"{position}/{len(selected)} " if len(selected) > 1 else ""
                try:
                    with own.errors_of(item.file):
                        result = run(item, lab, folder, number, start, partial(_show, show, place))
                except CommandError as error:
                    failed[item.name] = error
                    lab.reset()
                    continue
                finally:
                    lab.delete_text()
            results.append(result)
    return results, failed


def _write_page(folder: Path) -> None:
    """Write a page with all complete experiments, in the order of the labs, then the user's own."""
    names = all_experiments()
    others = sorted(path.stem for path in folder.glob("*.json") if path.stem not in names)
    results = [stored(folder, name) for name in (*names, *others)]
    pages.write(folder, [result for result in results if result and result.complete])


def _show(show: Callable[[str], None], place: str, text: str) -> None:
    show(place + text)


@contextmanager
def _lab(*, quick: bool) -> Iterator[LabCluster]:
    with tempfile.TemporaryDirectory(prefix="faultline-lab-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        with LabCluster(Path(folder), f"lab-{secrets.token_hex(3)}", quick=quick) as lab:
            yield lab
