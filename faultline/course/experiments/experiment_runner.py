"""Run an experiment's arms one at a time, in a different order each round.

Each measurement is saved immediately, so that an interrupted experiment can be resumed. If a few
runs had too much background load, they are repeated at the end. If most did, they are kept, and the
report marks their figures.
"""

from __future__ import annotations

import json
import random
import statistics
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from faultline.cluster.runs.this_machine import describe_machine
from faultline.course.experiments.background_load import Meter
from faultline.course.experiments.conclusions import answer, format_share
from faultline.course.experiments.experiment_result import BUSY, ExperimentResult
from faultline.course.experiments.lab import FaultMissed, LabCluster
from faultline.course.experiments.model import Experiment, Measure, groups
from faultline.course.experiments.old_results import is_older_wording
from faultline.course.experiments.questions.lab4 import predates_raft
from faultline.course.experiments.theory import agrees, explanation
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_duration
from faultline_common.waiting import attempts
from faultline_common.wording import sentence
from provision import user_files

#: The largest fraction of an experiment's runs that is repeated automatically.
REPEATED_SHARE = 0.5
#: How long to wait for the load to drop before repeating runs, as a fraction of the time spent
#: measuring.
PATIENCE = 0.1
#: The upper limit of that wait.
PATIENCE_SECONDS = 15.0
#: How long the load must stay low for the machine to be considered idle.
QUIET_SECONDS = 1.0
Show = Callable[[str], None]


@dataclass(frozen=True)
class Plan:
    """Options for running an experiment.

    ``runs`` is the number of times to measure each arm. ``seed`` determines the order in which the
    arms run. If the user chose either of them, stored results must satisfy that choice.
    """

    folder: Path
    quick: bool
    runs: int
    seed: int
    chose_runs: bool = False
    chose_seed: bool = False

    def accepts(self, result: ExperimentResult) -> bool:
        """Return whether a stored result was measured at least as thoroughly as requested."""
        return not (
            (result.quick and not self.quick)
            or (self.chose_runs and result.runs < self.runs)
            or (self.chose_seed and result.seed != self.seed)
        )


def stored(folder: Path, name: str) -> ExperimentResult | None:
    """Return the stored result of an experiment, if there is one."""
    with suppress(FileNotFoundError):
        return ExperimentResult.of(json.loads((folder / f"{name}.json").read_text()))
    return None


def answers(result: ExperimentResult, experiment: Experiment) -> bool:
    """Return whether a stored result answers the experiment's question about the same code."""
    if predates_raft(result):
        return False
    return (result.yes, result.code) == (experiment.yes, experiment.code) and (
        result.question == experiment.question or is_older_wording(result.name, result.question)
    )


def run(experiment: Experiment, lab: LabCluster, plan: Plan, show: Show) -> ExperimentResult:
    """Run an experiment, measuring each arm ``plan.runs`` times.

    ``show`` is called with progress messages. If a job finishes before a fault can affect it, the
    whole experiment restarts with twice the workload.

    Raises CommandError if the experiment is invalid or a run fails.
    """
    result = stored(plan.folder, experiment.name)
    if (
        not result
        or (result.complete and not _is_worth_repeating(result))
        or not answers(result, experiment)
        or (result.quick, result.seed, result.runs) != (plan.quick, plan.seed, plan.runs)
    ):
        result = _new(experiment, plan)
    while True:
        lab.scale = result.scale
        lab.conditions.clear()
        lab.explain("")
        compared = groups(experiment.arms(lab))
        arms = {label: measure for group in compared for label, measure in group.items()}
        if len(arms) < 2:
            raise UsageError(
                f"The {experiment.name} experiment needs at least two arms to compare, but it has "
                f"{len(arms)}."
            )
        result.base = {label: next(iter(group)) for group in compared for label in group}
        result.figures = {label: result.figures.get(label, []) for label in arms}
        result.others = {
            label: result.others.get(label) or [None] * len(values)
            for label, values in result.figures.items()
        }
        try:
            _measure_and_repeat(result, arms, lab, plan.folder, show)
        except FaultMissed as missed:
            show(f"{experiment.name}: {missed} Retrying with more input.")
            result = _new(experiment, plan, scale=2 * result.scale)
        else:
            return result


def _new(experiment: Experiment, plan: Plan, scale: int = 1) -> ExperimentResult:
    return ExperimentResult(
        experiment.name, experiment.lab, experiment.question, experiment.unit, plan.quick,
        plan.seed, plan.runs, describe_machine(), yes=experiment.yes, speed_up=experiment.speed_up,
        file=experiment.file, scale=scale, compared=False, code=experiment.code,
    )  # fmt: skip


def _measure_and_repeat(
    result: ExperimentResult, arms: Mapping[str, Measure], lab: LabCluster, folder: Path, show: Show
) -> None:
    """Take all measurements, and repeat once any that a passing burst of load has skewed."""
    began = time.monotonic()
    _measure(result, arms, lab, folder, show)
    is_mostly_busy = len(result.disturbed) > REPEATED_SHARE * result.done
    if is_mostly_busy or not _is_worth_repeating(result):
        return

    patience = min(PATIENCE_SECONDS, PATIENCE * (time.monotonic() - began))
    limit = format_duration(max(patience, QUIET_SECONDS))
    show(f"{result.name}: waiting up to {limit} for background load to drop")
    if _becomes_quiet(lab.meter, patience):
        _measure(result, arms, lab, folder, show)


def is_reusable(result: ExperimentResult, experiment: Experiment, plan: Plan, meter: Meter) -> bool:
    """Return whether a report can use a stored result without measuring anything.

    Runs that were skewed by background load are only repeated if the machine is quiet now.
    Otherwise, resuming a report on a busy machine would start it from the beginning.
    """
    if not (result.complete and answers(result, experiment) and plan.accepts(result)):
        return False
    return not (_is_worth_repeating(result) and _becomes_quiet(meter, seconds=0))


def _is_worth_repeating(result: ExperimentResult) -> bool:
    """Return whether to repeat the runs that were skewed by background load.

    Nothing is repeated if any run was invalid, because overwriting that run could hide a wrong
    count.
    """
    return result.is_withheld and not result.wrong


def _becomes_quiet(meter: Meter, seconds: float) -> bool:
    for _ in attempts(seconds, every=0):
        with meter.measuring():
            time.sleep(QUIET_SECONDS)
        if meter.share <= BUSY:
            return True
    return False


def _measure(
    result: ExperimentResult, arms: Mapping[str, Measure], lab: LabCluster, folder: Path, show: Show
) -> None:
    """Take an experiment's remaining measurements.

    If the experiment is already complete, repeat the runs that were skewed by background load.
    """
    began, again = time.monotonic(), result.disturbed if result.complete else []
    order = [
        (number, label)
        for number in range(result.runs)
        for label in _round_order(arms, result.seed, number)
        if number >= len(result.figures[label]) or (number, label) in again
    ]
    for done, (number, label) in enumerate(order):
        action = "repeating run" if again else "run"
        text = f"{result.name}: {action} {number + 1} of {result.runs} ({result.arm_name(label)})"
        if done:
            seconds_each = (time.monotonic() - began) / done
            text += f", about {format_duration(seconds_each * (len(order) - done))} left"
            if lab.meter.share > BUSY:
                text += f", {format_share(lab.meter.share)} background load"
        show(text)
        lab.effects.clear()
        lab.compared = False
        with lab.meter.measuring():
            figure = float(arms[label]())
        place = slice(number, number + 1)
        result.figures[label][place] = [figure]
        result.others[label][place] = [lab.meter.share]
        result.effects.setdefault(label, [])[place] = [[*lab.effects]]
        if again:
            result.repeated += 1
        result.compared |= lab.compared
        result.estimated |= lab.meter.estimates
        result.conditions += (text for text in lab.conditions if text not in result.conditions)
        if lab.wrong:
            result.wrong.append(f"{label}: {' '.join(map(sentence, lab.wrong))}")
            lab.wrong.clear()
        if lab.timeline:
            picture = f"{result.name}-{list(arms).index(label) + 1}.png"
            (folder / picture).write_bytes(lab.timeline)
            result.timelines[label] = picture
            lab.timeline = b""
        if lab.divergence:
            result.divergence[label] = lab.divergence
            lab.divergence = None
        if result.complete:
            _add_theory(result, lab)
        save(folder, result)


def _add_theory(result: ExperimentResult, lab: LabCluster) -> None:
    """Add the predictions to a result. Raises UsageError if they refer to an unknown arm."""
    medians = {label: statistics.median(values) for label, values in result.figures.items()}
    expected = lab.expected(medians) if callable(lab.expected) else lab.expected
    if unknown := expected.keys() - medians.keys():
        raise UsageError(
            f"{result.name}: explain() refers to an unknown arm, {min(unknown)!r}. The arms are "
            f"{', '.join(medians)}."
        )
    result.why, result.expected = lab.why, dict(expected)


def _round_order(arms: Iterable[str], seed: int, number: int) -> list[str]:
    """Return the order in which to run an experiment's arms in one round.

    The list is randomly rotated and possibly reversed, rather than shuffled. Adjacent arms often
    use the same cluster settings, so keeping them together avoids slow reprovisioning.
    """
    rng = random.Random(f"{seed} {number}")  # noqa: S311
    labels = list(arms)
    start = rng.randrange(len(labels))
    return [*labels[start:], *labels[:start]][:: rng.choice((1, -1))]


def as_dict(result: ExperimentResult) -> dict[str, Any]:
    """Convert a result to a dict for JSON, including derived fields such as the answer."""
    return {
        **asdict(result),
        "answer": answer(result),
        "explanation": explanation(result),
        "agrees": agrees(result),
        "disturbed": len(result.disturbed),
    }


def save(folder: Path, result: ExperimentResult) -> None:
    text = json.dumps(as_dict(result), indent=1) + "\n"
    user_files.write(folder / f"{result.name}.json", text.encode())
