"""An experiment's measurements, as they are stored and as --json prints them."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any, Literal, NamedTuple, Self, TypedDict

from faultline.course.experiments.display_names import arm_display_name, unit_display_name
from faultline.course.experiments.replica_divergence import Divergence

#: When an experiment answers yes: if an arm's result is higher or lower than its baseline's, or if
#: the word counts are right.
Yes = Literal["higher", "lower", "right"]
#: A run is "disturbed" if other programs use more than this fraction of the CPU.
BUSY_THRESHOLD = 0.1
#: The unit for experiments that measure the counts themselves.
WORDS_COUNTED = "counted words"
#: The prefix for problems that make a run inconclusive rather than wrong.
UNKNOWN = "unknown"


class RunId(NamedTuple):
    """One run of an experiment. Every arm runs once in each round, and rounds count from 0."""

    round: int
    label: str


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

    Their names are the keys of the JSON file, so they cannot change. Every dict is keyed by arm
    label, and each message in ``wrong`` starts with its arm's label. ``timelines`` and
    ``divergence`` come from each arm's last run that recorded them. ``scale`` is how much the
    workload was scaled up so that the faults would affect it.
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

    @classmethod
    def from_json(cls, stored: dict[str, Any]) -> Self:
        """Decode a stored result, ignoring derived keys such as its answer."""
        names = {declared.name for declared in fields(cls)}
        return cls(**{name: value for name, value in stored.items() if name in names})

    @property
    def asks_about_correctness(self) -> bool:
        """Whether the question is if the counts are right, rather than how the arms compare."""
        return self.yes == "right"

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
        if self.unit == WORDS_COUNTED:  # load cannot skew a count
            return []

        disturbed = []
        for label, loads in self.others.items():
            for round_number, load in enumerate(loads):
                if load is not None and load > BUSY_THRESHOLD:
                    disturbed.append(RunId(round_number, label))
        return disturbed

    @property
    def disturbed_arms(self) -> set[str]:
        """The labels of the arms that had too much background load in any run."""
        return {run.label for run in self.disturbed_runs}

    @property
    def is_withheld(self) -> bool:
        """Whether the conclusion is withheld because the machine was too busy.

        This only applies to performance experiments. Background load does not affect correctness.
        """
        return not self.asks_about_correctness and bool(self.disturbed_runs)

    @property
    def unit_name(self) -> str:
        """The unit as it is displayed in reports."""
        return unit_display_name(self.unit)

    @property
    def is_duration(self) -> bool:
        """Whether a ratio reads "2 times as long" rather than "2 times as high"."""
        return self.unit.startswith("seconds")

    def arm_name(self, label: str) -> str:
        """Return the display name for an arm of the experiment."""
        return arm_display_name(self.name, label)

    def problems_of(self, label: str) -> list[str]:
        """Return a message for each of an arm's runs that was wrong or inconclusive."""
        return [problem for problem in self.wrong if problem.startswith(f"{label}: ")]

    def is_valid(self, label: str) -> bool:
        """Return whether all runs of an arm are valid."""
        return not self.problems_of(label)
