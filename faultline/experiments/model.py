"""Define experiments, which answer a yes/no question by comparing variants called arms."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import get_args

from faultline.experiments.figures import Yes
from faultline.experiments.lab import LabCluster

#: A function that takes one measurement, in the experiment's unit. It may raise CommandError.
Measure = Callable[[], float]
#: Maps each arm's label to its measurement function. The first arm is the baseline. Use a sequence
#: of mappings to define several groups, each with its own baseline.
Arms = Mapping[str, Measure] | Sequence[Mapping[str, Measure]]
#: The modules in ``experiments/questions``, in course order.
LABS = ("lab0", "lab1", "lab2", "lab3", "lab4", "lab5", "mapreduce")
#: The heading under which custom experiments are listed.
OWN = "Your own questions"


@dataclass(frozen=True)
class Experiment:
    """An experiment defined with the `experiment` decorator.

    ``unit`` is the unit of its measurements. If ``speed_up`` is true, the measurements are parallel
    efficiencies, and each arm's label starts with its number of workers. ``file`` is empty for
    built-in experiments.
    """

    name: str
    lab: str
    question: str
    unit: str
    yes: Yes
    speed_up: bool
    arms: Callable[[LabCluster], Arms]
    file: str = ""


def experiment(
    lab: str = OWN, unit: str = "seconds", *, yes: Yes = "higher", speed_up: bool = False
) -> Callable[[Callable[[LabCluster], Arms]], Experiment]:
    """Turn a function into an experiment, using its docstring as the question.

    The experiment is named after the function. ``yes`` sets the condition for answering yes:

    - "higher" or "lower": an arm (variant) measures higher or lower than the first arm.
    - "right": all word counts are correct.

    Raises ValueError if ``yes`` has any other value, or if the docstring is missing.
    """
    if yes not in get_args(Yes):
        raise ValueError(
            f"The `yes` argument must be one of {', '.join(get_args(Yes))}, got {yes!r}."
        )

    def declare(arms: Callable[[LabCluster], Arms]) -> Experiment:
        question = " ".join((arms.__doc__ or "").split())
        name = arms.__name__.replace("_", "-")
        if not question:
            raise ValueError(f"{arms.__name__}() needs a docstring that states the question.")
        return Experiment(name, lab, question, unit, yes, speed_up, arms)

    return declare


def groups(arms: Arms) -> list[Mapping[str, Measure]]:
    """Return an experiment's arms (variants) in groups. Arms are compared within a group."""
    return [arms] if isinstance(arms, Mapping) else list(arms)


def all_experiments() -> dict[str, Experiment]:
    """Return the built-in experiments in course order, keyed by name."""
    modules = [import_module(f"faultline.experiments.questions.{lab}") for lab in LABS]
    return {item.name: item for module in modules for item in declared(vars(module))}


def declared(names: Mapping[str, object]) -> list[Experiment]:
    """Return the experiments in a module's namespace."""
    return [value for value in names.values() if isinstance(value, Experiment)]
