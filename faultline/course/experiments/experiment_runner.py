"""Run an experiment's arms one at a time, in a different order each round.

Each measurement is saved immediately, so that an interrupted experiment can be resumed. If a few
runs had too much background load, they are repeated at the end. If most did, they are kept, and the
report marks their figures.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from faultline.cluster.runs.this_machine import describe_machine
from faultline.course.experiments.background_load import Meter
from faultline.course.experiments.conclusions import answer
from faultline.course.experiments.experiment_result import BUSY_THRESHOLD, ExperimentResult, RunId
from faultline.course.experiments.lab import FaultMissed, LabCluster
from faultline.course.experiments.metric import format_share
from faultline.course.experiments.model import ArmTable, Experiment, Measure, arms_of
from faultline.course.experiments.questions.lab4 import predates_raft
from faultline.course.experiments.theory import agrees, explanation
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_duration
from faultline_common.waiting import attempts
from faultline_common.wording import sentence
from faultline_migrations.experiments import FORMAT, FORMAT_KEY, format_of, upgrade_result
from provision.files import user_files

#: The largest fraction of an experiment's runs that is repeated automatically.
MAX_REPEATED_SHARE = 0.5
#: How long to wait for the load to drop before repeating runs, as a fraction of the time spent
#: measuring.
PATIENCE_SHARE = 0.1
#: The upper limit of that wait.
PATIENCE_SECONDS = 15.0
#: How long the load must stay low for the machine to be considered idle.
QUIET_SECONDS = 1.0
#: A function that shows a progress message.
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
        has_less_input = result.quick and not self.quick
        has_fewer_runs = self.chose_runs and result.runs < self.runs
        has_other_seed = self.chose_seed and result.seed != self.seed
        return not (has_less_input or has_fewer_runs or has_other_seed)

    def matches(self, result: ExperimentResult) -> bool:
        """Return whether a stored result was measured with exactly these options."""
        return result.quick == self.quick and result.runs == self.runs and result.seed == self.seed


def run(experiment: Experiment, lab: LabCluster, plan: Plan, show: Show) -> ExperimentResult:
    """Run an experiment, measuring each arm ``plan.runs`` times.

    ``show`` is called with progress messages. If a job finishes before a fault can affect it, the
    whole experiment restarts with twice the workload.

    Raises CommandError if the experiment is invalid or a run fails.
    """
    result = load_result(plan.folder, experiment.name)
    if not result or not _can_resume(result, experiment, plan):
        result = _empty_result(experiment, plan)

    while True:
        arms = _set_up_arms(experiment, lab, result)
        try:
            _Runner(result, arms, lab, plan.folder, show).run()
        except FaultMissed as missed:
            show(f"{experiment.name}: {missed} Retrying with more input.")
            result = _empty_result(experiment, plan, scale=2 * result.scale)
        else:
            return result


def _empty_result(experiment: Experiment, plan: Plan, scale: int = 1) -> ExperimentResult:
    return ExperimentResult(
        name=experiment.name,
        lab=experiment.lab,
        question=experiment.question,
        unit=experiment.metric.key or experiment.metric.heading,
        quick=plan.quick,
        seed=plan.seed,
        runs=plan.runs,
        machine=describe_machine(),
        yes=experiment.yes,
        speed_up=experiment.speed_up,
        file=experiment.file,
        scale=scale,
        compared=False,
        code=experiment.code,
    )


def _set_up_arms(
    experiment: Experiment, lab: LabCluster, result: ExperimentResult
) -> dict[str, Measure]:
    """Prepare the lab and ``result`` for an experiment, and return its arms by key.

    Raises UsageError if there are too few arms, or if their values do not fit the quantity.
    """
    lab.scale = result.scale
    lab.conditions.clear()
    lab.explain("")  # forget the previous experiment's theory

    arms = arms_of(experiment, lab)
    _check_arms(experiment, arms)

    result.metric = experiment.metric
    result.quantity = experiment.quantity
    result.arms = arms.declared
    result.base = arms.baselines
    _add_new(result.conditions, lab.conditions)
    result.figures = {key: result.figures.get(key, []) for key in arms.measures}
    result.others = {key: result.others.get(key, []) for key in arms.measures}
    return arms.measures


def _check_arms(experiment: Experiment, arms: ArmTable) -> None:
    if len(arms.measures) < 2:
        raise UsageError(
            f"The {experiment.name} experiment needs at least two arms to compare, but it has "
            f"{len(arms.measures)}."
        )

    values = [arm.value for arm in arms.declared.values() if arm.value is not None]
    if experiment.quantity and len(values) < 2:
        raise UsageError(
            f"The {experiment.name} experiment has a quantity, so at least two of its arms need a "
            'value. Declare them like Arm("8 files", value=8).'
        )
    if values and not (experiment.quantity or experiment.speed_up):
        raise UsageError(
            f"The arms of the {experiment.name} experiment have values, but it has no quantity. "
            'Declare it like @experiment(quantity="number of files").'
        )


@dataclass(frozen=True)
class _Runner:
    """Measures an experiment's ``arms``, and saves ``result`` in ``folder`` after each run."""

    result: ExperimentResult
    arms: Mapping[str, Measure]
    lab: LabCluster
    folder: Path
    show: Show

    def run(self) -> None:
        """Take all measurements. If a burst of background load skewed a few, repeat those once."""
        result = self.result
        began = time.monotonic()
        self._measure_outstanding_runs()

        is_mostly_busy = len(result.disturbed_runs) > MAX_REPEATED_SHARE * result.completed_runs
        if _is_worth_repeating(result) and not is_mostly_busy:
            self._repeat_when_quiet(seconds_spent=time.monotonic() - began)

    def _repeat_when_quiet(self, seconds_spent: float) -> None:
        """Wait briefly for the background load to drop. If it does, repeat the skewed runs."""
        patience = min(PATIENCE_SECONDS, PATIENCE_SHARE * seconds_spent)
        longest_wait = format_duration(max(patience, QUIET_SECONDS))
        self.show(f"{self.result.name}: waiting up to {longest_wait} for background load to drop")

        if _becomes_quiet(self.lab.meter, patience):
            self._measure_outstanding_runs()

    def _measure_outstanding_runs(self) -> None:
        """Measure the missing runs or, if there are none, repeat those that load has skewed."""
        repeats = self.result.disturbed_runs if self.result.is_complete else []
        self._measure_in_order(self._schedule(repeats), are_repeats=bool(repeats))

    def _measure_in_order(self, runs: list[RunId], *, are_repeats: bool) -> None:
        """Measure the given runs, showing the progress and saving the result after each."""
        result = self.result
        began = time.monotonic()

        for runs_done, run_id in enumerate(runs):
            message = self._describe_run(run_id, is_repeat=are_repeats)
            if runs_done > 0:
                seconds_per_run = (time.monotonic() - began) / runs_done
                message += self._outlook(seconds_left=seconds_per_run * (len(runs) - runs_done))
            self.show(message)

            self._measure(run_id)
            if are_repeats:
                result.repeated += 1
            if result.is_complete:
                _add_theory(result, self.lab)
            save(self.folder, result)

    def _describe_run(self, run_id: RunId, *, is_repeat: bool) -> str:
        result = self.result
        action = "repeating run" if is_repeat else "run"
        arm = result.arm(run_id.key).name
        return f"{result.name}: {action} {run_id.round + 1} of {result.runs} ({arm})"

    def _schedule(self, repeats: list[RunId]) -> list[RunId]:
        """Return the missing runs and the ``repeats``, in the order in which to measure them."""
        runs = []
        for round_number in range(self.result.runs):
            for key in _round_order(self.arms, self.result.seed, round_number):
                run_id = RunId(round_number, key)
                is_missing = round_number >= len(self.result.figures[key])
                if is_missing or run_id in repeats:
                    runs.append(run_id)
        return runs

    def _outlook(self, seconds_left: float) -> str:
        """Return the end of a progress message: the time left, and the load if it is too high."""
        text = f", about {format_duration(seconds_left)} left"
        if self.lab.meter.share > BUSY_THRESHOLD:
            text += f", {format_share(self.lab.meter.share)} background load"
        return text

    def _measure(self, run_id: RunId) -> None:
        """Run an arm once, and record its figure together with what the lab observed."""
        result = self.result
        lab = self.lab
        key = run_id.key

        lab.conditions.clear()
        lab.effects.clear()
        lab.compared = False
        with lab.meter.measuring():
            figure = float(self.arms[key]())

        background_loads = result.others[key]
        effects = result.effects.setdefault(key, [])
        _replace_or_append(result.figures[key], run_id.round, figure)
        _replace_or_append(background_loads, run_id.round, lab.meter.share)
        _replace_or_append(effects, run_id.round, list(lab.effects))

        result.compared |= lab.compared
        result.estimated |= lab.meter.has_estimated
        _add_new(result.conditions, lab.conditions)
        _add_new(result.setups.setdefault(key, []), lab.conditions)
        self._take_problems_and_charts(key)

    def _take_problems_and_charts(self, key: str) -> None:
        """Move the latest run's problems and charts from the lab to the result."""
        result = self.result
        lab = self.lab

        if lab.wrong:
            problems = " ".join(sentence(problem) for problem in lab.wrong)
            result.wrong.append(f"{key}: {problems}")
            lab.wrong.clear()

        if lab.timeline:
            arm_number = list(self.arms).index(key) + 1
            file_name = f"{result.name}-{arm_number}.png"
            (self.folder / file_name).write_bytes(lab.timeline)
            result.timelines[key] = file_name
            lab.timeline = b""

        if lab.divergence:
            result.divergence[key] = lab.divergence
            lab.divergence = None


def _replace_or_append[T](values: list[T], index: int, value: T) -> None:
    if index < len(values):
        values[index] = value
    else:
        values.append(value)


def _add_new[T](values: list[T], additions: Iterable[T]) -> None:
    for value in additions:
        if value not in values:
            values.append(value)


def _round_order(arms: Iterable[str], seed: int, round_number: int) -> list[str]:
    """Return the order in which to run an experiment's arms in one round.

    The list is randomly rotated and possibly reversed, rather than shuffled. Adjacent arms often
    use the same cluster settings, so keeping them together avoids slow reprovisioning.
    """
    rng = random.Random(f"{seed} {round_number}")  # noqa: S311 - must be reproducible
    keys = list(arms)
    start = rng.randrange(len(keys))
    order = keys[start:] + keys[:start]

    is_reversed = rng.choice((False, True))
    if is_reversed:
        order.reverse()
    return order


def _add_theory(result: ExperimentResult, lab: LabCluster) -> None:
    """Add the predictions to a result. Raises UsageError if they refer to an unknown arm."""
    medians = {key: result.median(key) for key in result.figures}
    expected = lab.expected(medians) if callable(lab.expected) else lab.expected

    if unknown_arms := expected.keys() - medians.keys():
        raise UsageError(
            f"{result.name}: explain() refers to an unknown arm, {min(unknown_arms)!r}. The arms "
            f"are {', '.join(medians)}."
        )

    result.why = lab.why
    result.expected = dict(expected)


def _is_worth_repeating(result: ExperimentResult) -> bool:
    """Return whether to repeat the runs that were skewed by background load.

    Nothing is repeated if any run was invalid, because overwriting that run could hide a wrong
    count.
    """
    return result.is_withheld and not result.wrong


def _becomes_quiet(meter: Meter, seconds: float) -> bool:
    """Wait up to ``seconds`` for the background load to drop, and return whether it did.

    The load is measured at least once.
    """
    for _ in attempts(seconds, every=0):
        with meter.measuring():
            time.sleep(QUIET_SECONDS)
        if meter.share <= BUSY_THRESHOLD:
            return True
    return False


# Stored results.


def answers_question(result: ExperimentResult, experiment: Experiment) -> bool:
    """Return whether a stored result answers the experiment's question about the same code."""
    if predates_raft(result):
        return False
    if result.yes != experiment.yes or result.code != experiment.code:
        return False
    return result.question == experiment.question


def _can_resume(result: ExperimentResult, experiment: Experiment, plan: Plan) -> bool:
    """Return whether a stored result has runs left to measure, and fits what is asked for."""
    has_runs_left = not result.is_complete or _is_worth_repeating(result)
    return has_runs_left and answers_question(result, experiment) and plan.matches(result)


def is_reusable(result: ExperimentResult, experiment: Experiment, plan: Plan, meter: Meter) -> bool:
    """Return whether a report can use a stored result without measuring anything.

    Runs that were skewed by background load are only repeated if the machine is quiet now.
    Otherwise, resuming a report on a busy machine would start it from the beginning.
    """
    if not (result.is_complete and answers_question(result, experiment) and plan.accepts(result)):
        return False

    if not _is_worth_repeating(result):
        return True

    is_quiet_now = _becomes_quiet(meter, seconds=0)
    return not is_quiet_now


def load_result(folder: Path, name: str) -> ExperimentResult | None:
    """Return the stored result of an experiment, if there is one.

    Raises UsageError if a newer version of faultline stored it.
    """
    path = folder / f"{name}.json"
    try:
        stored = json.loads(path.read_text())
    except FileNotFoundError:
        return None

    if format_of(stored) > FORMAT:
        raise UsageError(
            f"{path} was written by a newer version of faultline. Upgrade faultline, or choose a "
            "different directory with --folder."
        )
    return ExperimentResult.from_json(upgrade_result(stored))


def as_dict(result: ExperimentResult) -> dict[str, Any]:
    """Convert a result to a dict for JSON, including derived fields such as the answer."""
    return {
        **asdict(result),
        "answer": answer(result),
        "explanation": explanation(result),
        "agrees": agrees(result),
        "disturbed": len(result.disturbed_runs),
    }


def save(folder: Path, result: ExperimentResult) -> None:
    text = json.dumps({FORMAT_KEY: FORMAT, **as_dict(result)}, indent=1) + "\n"
    user_files.write(folder / f"{result.name}.json", text.encode())
