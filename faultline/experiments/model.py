"""Define experiments, which answer a yes/no question by comparing configurations called arms."""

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

    - ``unit``: the unit of measurement.
    - ``speed_up``: whether the experiment measures parallel efficiency. If so, each arm's label
      must start with the number of workers.
    - ``file``: the file that defines the experiment, or "" if it is built in.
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

    - "higher" or "lower": an arm's result is higher (or lower) than the first arm's result.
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
    """Return an experiment's arms as a list of groups. Only arms in the same group are compared."""
    return [arms] if isinstance(arms, Mapping) else list(arms)


def all_experiments() -> dict[str, Experiment]:
    """Return the built-in experiments in course order, keyed by name."""
    modules = [import_module(f"faultline.experiments.questions.{lab}") for lab in LABS]
    return {item.name: item for module in modules for item in declared(vars(module))}


def declared(names: Mapping[str, object]) -> list[Experiment]:
    """Return the experiments in a module's namespace."""
    return [value for value in names.values() if isinstance(value, Experiment)]
