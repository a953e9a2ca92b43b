"""An experiment: a question, and arms whose figures answer it with yes or no."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import get_args

from faultline.experiments.figures import Yes
from faultline.experiments.lab import LabCluster

#: One measurement: a figure in the experiment's unit. Raises CommandError.
Measure = Callable[[], float]
#: Measurements by label. The others are compared with the first one; each mapping of a sequence is
#: such a group of its own.
Arms = Mapping[str, Measure] | Sequence[Mapping[str, Measure]]
#: The labs, in their order; each is a module of ``experiments/questions``.
LABS = ("lab0", "lab1", "lab2", "lab3", "lab4", "lab5", "mapreduce")
#: The lab of experiments that are declared elsewhere.
OWN = "Your own questions"


@dataclass(frozen=True)
class Experiment:
    """A declared experiment.

    ``unit`` names what its figures measure. ``speed_up`` says that they are efficiencies of
    numbers of workers, which its labels begin with. ``file`` is "" for the labs' experiments.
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
    """Declare a function as an experiment, which has its name. Its docstring is the question.

    The answer is yes if figures are ``yes``: "higher" or "lower" than those of the first arm, or
    "right", whatever they are. Raises ValueError.
    """
    if yes not in get_args(Yes):
        raise ValueError(
            f"The yes argument must be one of {', '.join(get_args(Yes))}, got {yes!r}."
        )

    def declare(arms: Callable[[LabCluster], Arms]) -> Experiment:
        question = " ".join((arms.__doc__ or "").split())
        name = arms.__name__.replace("_", "-")
        if not question:
            raise ValueError(f"{arms.__name__}() needs a docstring that states the question.")
        return Experiment(name, lab, question, unit, yes, speed_up, arms)

    return declare


def groups(arms: Arms) -> list[Mapping[str, Measure]]:
    """Return the groups of arms that are compared with each other."""
    return [arms] if isinstance(arms, Mapping) else list(arms)


def all_experiments() -> dict[str, Experiment]:
    """Return all experiments of the labs by name, in their order."""
    modules = [import_module(f"faultline.experiments.questions.{lab}") for lab in LABS]
    return {item.name: item for module in modules for item in declared(vars(module))}


def declared(names: Mapping[str, object]) -> list[Experiment]:
    """Return the experiments among a module's names."""
    return [value for value in names.values() if isinstance(value, Experiment)]
