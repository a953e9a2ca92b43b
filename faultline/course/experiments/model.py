"""Define experiments, and load the built-in ones or a user's own.

An experiment answers a yes/no question by comparing configurations called arms.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from typing import Any, get_args

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.experiment_result import Yes
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.metric import Metric, metric_for_unit
from faultline.imports import installed_first
from faultline_common.reporting.exit_codes import CommandError, UsageError
from provision.files.text_files import read_text

#: A function that takes one measurement, in the experiment's unit. It may raise CommandError.
Measure = Callable[[], float]
#: Maps each arm, or just its label, to its measurement function. The first arm is the baseline.
#: The keys are `Arm | str`, but that type would reject a dict that has only one of the two.
ArmGroup = Mapping[Any, Measure]
#: One group of arms, or several groups that each have their own baseline.
Arms = ArmGroup | Sequence[ArmGroup]
#: The modules in ``experiments/questions``, in course order.
LABS = ("lab0", "lab1", "lab2", "lab3", "lab4", "lab5", "mapreduce")
#: The heading under which custom experiments are listed.
CUSTOM_HEADING = "Your own questions"


@dataclass(frozen=True)
class Experiment:
    """An experiment defined with the `experiment` decorator.

    - ``metric``: what it measures.
    - ``quantity``: what it varies, or "" if its arms are not values of one quantity.
    - ``speed_up``: whether the experiment measures parallel efficiency. If so, each arm's value is
      its number of workers, and an arm that is a plain string must start with that number.
    - ``file``: the file that defines the experiment, or "" if it is built in.
    - ``code``: the solution that it measures, or "" for faultline's own word count.
    """

    name: str
    lab: str
    question: str
    metric: Metric
    quantity: str
    yes: Yes
    speed_up: bool
    arms: Callable[[LabCluster], Arms]
    file: str = ""
    code: str = ""


def experiment(
    lab: str = CUSTOM_HEADING,
    unit: str | Metric = "seconds",
    *,
    yes: Yes = "higher",
    quantity: str = "",
    speed_up: bool = False,
) -> Callable[[Callable[[LabCluster], Arms]], Experiment]:
    """Turn a function into an experiment, using its docstring as the question.

    The experiment is named after the function. ``yes`` sets the condition for answering yes:

    - "higher" or "lower": an arm's result is higher (or lower) than the first arm's result.
    - "right": all word counts are correct.

    If the arms are values of one ``quantity``, such as "number of files", give each `Arm` its
    value. The report then draws a curve and describes its trend.

    Raises ValueError if ``yes`` has any other value, or if the docstring is missing.
    """
    choices = get_args(Yes)
    if yes not in choices:
        raise ValueError(f"The `yes` argument must be one of {', '.join(choices)}, got {yes!r}.")

    metric = unit if isinstance(unit, Metric) else metric_for_unit(unit)

    def declare(arms: Callable[[LabCluster], Arms]) -> Experiment:
        name = arms.__name__.replace("_", "-")
        question = on_one_line(arms.__doc__ or "")
        if not question:
            raise ValueError(f"{arms.__name__}() needs a docstring that states the question.")
        return Experiment(name, lab, question, metric, quantity, yes, speed_up, arms)

    return declare


def on_one_line(text: str) -> str:
    return " ".join(text.split())


@dataclass
class ArmTable:
    """An experiment's arms by their keys. ``declared`` leaves out those that are plain strings."""

    measures: dict[str, Measure] = field(default_factory=dict)
    baselines: dict[str, str] = field(default_factory=dict)
    declared: dict[str, Arm] = field(default_factory=dict)

    def add_group(self, group: ArmGroup) -> None:
        """Add arms that are compared with each other. The first one is their baseline."""
        keys = []
        for arm, measure in group.items():
            key = arm.key if isinstance(arm, Arm) else arm
            keys.append(key)

            self.measures[key] = measure
            self.baselines[key] = keys[0]
            if isinstance(arm, Arm):
                self.declared[key] = arm


def arms_of(experiment: Experiment, lab: LabCluster) -> ArmTable:
    """Call an experiment's function, which prepares its input in ``lab``, and return its arms."""
    arms = experiment.arms(lab)
    groups = [arms] if isinstance(arms, Mapping) else arms

    table = ArmTable()
    for group in groups:
        table.add_group(group)
    return table


def all_experiments(labs: Sequence[str] = LABS) -> dict[str, Experiment]:
    """Return the built-in experiments in course order, keyed by name."""
    experiments = {}
    for lab in labs:
        module = import_module(f"faultline.course.experiments.questions.{lab}")
        for declared in _experiments_in(vars(module)):
            experiments[declared.name] = declared
    return experiments


def _experiments_in(namespace: Mapping[str, object]) -> list[Experiment]:
    """Return the experiments in a module's namespace."""
    return [value for value in namespace.values() if isinstance(value, Experiment)]


def load_custom(path: str) -> Experiment:
    """Run a Python file and return the experiment it defines.

    Raises CommandError if the file is missing, fails to run, or does not define exactly one
    experiment.
    """
    if not Path(path).is_file():
        raise UsageError(f"The file {path} does not exist.")

    experiments = _experiments_in(_run_file(path))
    if len(experiments) != 1:
        raise UsageError(
            f"{path} must define exactly one experiment, but it defines {len(experiments)}. "
            "Decorate a single function with @experiment(...)."
        )
    return replace(experiments[0], file=path)


def _run_file(path: str) -> dict[str, object]:
    """Run a user's file, which may import the modules beside it, and return its namespace."""
    namespace: dict[str, object] = {"__name__": Path(path).stem, "__file__": path}
    sys.path.insert(0, str(Path(path).absolute().parent))
    with errors_of(path):
        code = compile(read_text(path), path, "exec")
        exec(code, namespace)  # noqa: S102 - the user's own program

    # The libraries for the report are not imported yet, and the user's files must not shadow them.
    sys.path[:] = installed_first()
    return namespace


@contextmanager
def errors_of(path: str) -> Iterator[None]:
    """Convert exceptions from the user's file into a CommandError with the line number."""
    try:
        yield
    except CommandError:
        raise
    except (Exception, SystemExit) as error:
        if not path:  # the experiment is built in
            raise
        raise UsageError(_describe_error(error, path)) from error


def _describe_error(error: BaseException, path: str) -> str:
    """Return an exception's type and message, after the line of ``path`` that led to it."""
    if isinstance(error, SyntaxError):
        line = error.lineno
        message = error.msg
    else:
        frames = traceback.extract_tb(error.__traceback__)
        users_frames = [frame for frame in frames if frame.filename == path]
        line = users_frames[-1].lineno if users_frames else None
        message = str(error)

    location = f"{path}, line {line}" if line else path
    return f"{location}: {type(error).__name__}: {message}"
