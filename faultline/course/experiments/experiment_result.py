"""An experiment's measurements, as they are stored and as --json prints them."""

from __future__ import annotations

import statistics
from dataclasses import dataclass, field, fields
from math import inf
from typing import Any, Literal, NamedTuple, Self, TypedDict

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.metric import RUNNING_TIME, WORDS_COUNTED, Metric
from faultline.course.experiments.replica_divergence import Divergence

#: When an experiment answers yes: if an arm's result is higher or lower than its baseline's, or if
#: the word counts are right.
Yes = Literal["higher", "lower", "right"]
#: A run is "disturbed" if other programs use more than this fraction of the CPU.
BUSY_THRESHOLD = 0.1
#: The prefix for problems that make a run inconclusive rather than wrong.
UNKNOWN = "unknown"


def divide(numerator: float, denominator: float) -> float:
    """Divide two measurements. Two zeros are equal, and anything else is infinitely above zero."""
    if denominator:
        return numerator / denominator
    return inf if numerator else 1.0


class RunId(NamedTuple):
    """One run of an experiment. Every arm runs once in each round, and rounds count from 0."""

    round: int
    key: str


class Expected(TypedDict):
    """The prediction for one arm of an experiment.

    A "ratio" prediction gives a range relative to the baseline, and a "figure" prediction gives an
    absolute range. The "higher" and "lower" predictions give only a direction.
    """

    kind: Literal["ratio", "figure", "higher", "lower"]
    low: float | None
    high: float | None


@dataclass
class ExperimentResult:
    """The stored result of an experiment. `run_and_report.Report` describes the fields.

    Their names are the keys of the JSON file, so they cannot change. Every dict is indexed by the
    arms' keys, and each message in ``wrong`` starts with its arm's key. ``arms`` leaves out those
    that were declared as plain strings. ``timelines`` and ``divergence`` come from each arm's last
    run that recorded them. ``scale`` is how much the workload was scaled up so that the faults
    would affect it. ``setups`` says which of the ``conditions`` each arm used. ``yes`` is empty if
    the question cannot be answered with yes or no.
    """

    name: str
    lab: str
    question: str
    unit: str
    quick: bool
    seed: int
    runs: int
    machine: str
    figures: dict[str, list[float]] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)
    timelines: dict[str, str] = field(default_factory=dict)
    yes: Yes | Literal[""] = ""
    speed_up: bool = False
    base: dict[str, str] = field(default_factory=dict)
    effects: dict[str, list[list[str]]] = field(default_factory=dict)
    conditions: list[str] = field(default_factory=list)
    scale: int = 1
    file: str = ""
    compared: bool = True
    others: dict[str, list[float | None]] = field(default_factory=dict)
    repeated: int = 0
    why: str = ""
    expected: dict[str, Expected] = field(default_factory=dict)
    estimated: bool = False
    divergence: dict[str, Divergence] = field(default_factory=dict)
    code: str = ""
    metric: Metric = RUNNING_TIME
    quantity: str = ""
    arms: dict[str, Arm] = field(default_factory=dict)
    setups: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def from_json(cls, stored: dict[str, Any]) -> Self:
        """Decode a stored result, ignoring derived keys such as its answer."""
        result = cls(**{declared.name: stored[declared.name] for declared in fields(cls)})
        result.arms = {key: Arm(**arm) for key, arm in stored["arms"].items()}
        result.metric = Metric(**stored["metric"])
        return result

    @property
    def asks_about_correctness(self) -> bool:
        """Whether the question is if the counts are right, rather than how the arms compare."""
        return self.yes == "right"

    @property
    def measures_counts(self) -> bool:
        """Whether the figures are the word counts themselves."""
        return self.unit == WORDS_COUNTED.key

    @property
    def is_complete(self) -> bool:
        return self.completed_runs == self.runs * len(self.figures)

    @property
    def completed_runs(self) -> int:
        """The number of runs so far, over all arms."""
        return sum(len(values) for values in self.figures.values())

    @property
    def background_loads(self) -> list[float]:
        """The background CPU load during each run, omitting runs with no measurement."""
        return [load for loads in self.others.values() for load in loads if load is not None]

    @property
    def disturbed_runs(self) -> list[RunId]:
        """The runs that had too much background load."""
        if self.measures_counts:  # load cannot skew a count
            return []

        disturbed = []
        for key, loads in self.others.items():
            for round_number, load in enumerate(loads):
                if load is not None and load > BUSY_THRESHOLD:
                    disturbed.append(RunId(round_number, key))
        return disturbed

    @property
    def disturbed_arms(self) -> set[str]:
        """The keys of the arms that had too much background load in any run."""
        return {run.key for run in self.disturbed_runs}

    @property
    def is_withheld(self) -> bool:
        """Whether the conclusion is withheld because the machine was too busy.

        This only applies to performance experiments. Background load does not affect correctness.
        """
        return not self.asks_about_correctness and bool(self.disturbed_runs)

    @property
    def groups(self) -> list[list[str]]:
        """The keys of the arms in each group, starting with its baseline."""
        keys_by_baseline: dict[str, list[str]] = {}
        for key in self.figures:
            keys_by_baseline.setdefault(self.base[key], []).append(key)
        return list(keys_by_baseline.values())

    @property
    def shared_setup(self) -> list[str]:
        """The conditions that every arm is known to have used."""
        setups = [self.setups.get(key, []) for key in self.figures]
        return [
            condition
            for condition in self.conditions
            if all(condition in setup for setup in setups)
        ]

    def arm(self, key: str) -> Arm:
        """Return an arm's declaration, or make one up for an arm that is a plain string."""
        if key in self.arms:
            return self.arms[key]

        # In an experiment about speed-up, the string starts with the number of workers.
        first_word, _, _ = key.partition(" ")
        if self.speed_up and first_word.isdecimal():
            return Arm(key, value=int(first_word), max_figure=1)
        return Arm(key)

    def label_in_sentence(self, key: str) -> str:
        """Return an arm's label. A plain string is quoted, because it may not fit the sentence."""
        return self.arms[key].label if key in self.arms else f'"{key}"'

    def name_in_sentence(self, key: str) -> str:
        """Return `label_in_sentence`, followed by the arm's series if it has one."""
        return self.arms[key].name if key in self.arms else f'"{key}"'

    def curve(self, keys: list[str]) -> dict[str, float]:
        """Return the value of each of the given arms that has one, in ascending order."""
        values = {}
        for key in keys:
            value = self.arm(key).value
            if value is not None:
                values[key] = value
        return {key: values[key] for key in sorted(values, key=values.__getitem__)}

    def median(self, key: str) -> float:
        return statistics.median(self.figures[key])

    def ratios(self, key: str, baseline: str) -> list[float]:
        """Divide each run by the baseline's run from the same round, which saw a similar load."""
        pairs = zip(self.figures[key], self.figures[baseline], strict=False)
        return [divide(figure, baseline_figure) for figure, baseline_figure in pairs]

    def problems_of(self, key: str) -> list[str]:
        """Return a message for each of an arm's runs that was wrong or inconclusive."""
        return [problem for problem in self.wrong if problem.startswith(f"{key}: ")]

    def is_valid(self, key: str) -> bool:
        """Return whether all runs of an arm are valid."""
        return not self.problems_of(key)

    def has_valid_figures(self, key: str) -> bool:
        """Return whether an arm has run, and all of its runs are valid."""
        return bool(self.figures[key]) and self.is_valid(key)
