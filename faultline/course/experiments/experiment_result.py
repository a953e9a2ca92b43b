"""The stored result of an experiment, and the display names of its arms and units.

Arm labels and units appear in --json output and in stored results, so they cannot change. ARMS and
UNITS map those of the built-in experiments to the wording used in answers, tables and charts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Literal, Self, TypedDict

from faultline.cluster.observe.timeline import timeline_chart
from faultline.cluster.observe.timeline.timeline_chart import Timeline

Yes = Literal["higher", "lower", "right"]
#: A run is "disturbed" if other programs use more than this fraction of the CPU.
BUSY = 0.1
#: The unit for experiments that measure the counts themselves.
WORDS_COUNTED = "counted words"
#: For each experiment, regular expressions that match whole arm labels, and their replacements.
ARMS = {
    "commits": {
        "ZINCRBY a word": "one ZINCRBY per word",
        "a pipeline of ZINCRBY": "pipelined ZINCRBY",
        "ZINCRBY in one step": "ZINCRBY in a Lua function",
        "a delta a split": "packed counts per split",
    },
    "skew": {
        "one ten times larger": "one large file",
        "the same, no file cut": "one large file, not split",
    },
    "half-speed": {"one at 100 %": "no straggler", r"one at (\d+) %": r"one worker at \1%"},
    "leases": {r"(\d+ s)": r"\1 lease", r"(\d+ s), two killed": r"\1 lease, two workers killed"},
    "speculation": {
        "without such copies": "without speculation",
        "with copies of its splits": "with speculation",
    },
    "duplicate-commits": {"one stands still .*": "one worker paused"},
    "failed-workers": {
        "none dies": "no crash",
        "one dies": "one worker crashes",
        "all die": "all workers crash",
    },
    "slow-workers": {
        "none": "no straggler",
        "one at 5 % of a core": "one worker at 5% of a core",
        "one stands still": "one worker paused",
    },
    "backpressure": {"no flood": "no overload"},
    "redis-crash": {"many files, a crash at once": "many files, early crash"},
    "before-reading": {"a crash": "one crash"},
    "checkpoints": {"none": "no checkpoints", "a log of each write": "append-only file"},
    "kills": {"(.+), every (.+)": r"\1, Redis killed every \2"},
    "synchronous": {"(.+), three (.+)": r"\1, three servers \2"},
    "servers-killed": {
        "none": "no server killed",
        "the primary": "primary killed",
        "two": "two servers killed",
        "one every 5 s": "one server killed every 5 s",
    },
    "rollback": {
        "one Redis, emptied": "single server wiped",
        "one of three emptied": "one of three replicas wiped",
    },
    "partitions": {r"(\d+) cut(s?)": r"\1 partition\2"},
    "sides": {
        "no cut": "no partition",
        "one (?:host )?cut off (.+)": r"one host isolated \1",
    },
    "retries": {
        "none dies": "no worker killed",
        "one is killed": "one worker killed",
        "all are killed": "all workers killed",
    },
    "backup-tasks": {
        "one, without": "without backup tasks",
        "one, with backup tasks": "with backup tasks",
    },
}
UNITS = {
    "MB a second": "MB/s",
    "splits counted twice, and added once": "duplicate commits ignored",
    "latency of 99 % of the files, ms": "99th percentile latency in ms",
    "latency of the slowest file, ms": "maximum latency in ms",
    "time of a commit, ms": "commit time in ms",
    "splits counted again": "splits recounted",
    "seconds of the repair": "repair time in seconds",
    "counted words": "words counted",
}


class Partition(TypedDict):
    """A period in which a host was isolated. ``healed`` is false if it outlasted the job."""

    host: str
    at: float
    until: float
    healed: bool


class Divergence(TypedDict):
    """How far the replicas drifted apart in one run. Times are in seconds since the job started.

    - ``missing``: the number of splits that each replica was missing at each time in ``seconds``,
      or None if it was not measured.
    - ``repairs``: the times at which splits were copied to a replica after a partition healed.
    - ``adoptions``: the times at which a host adopted the splits of an unreachable host.
    """

    seconds: list[float]
    missing: dict[str, list[float | None]]
    partitions: list[Partition]
    repairs: list[float]
    adoptions: list[float]


def divergence_of(timeline: Timeline, isolated: Sequence[str]) -> Divergence:
    """Return the divergence in a run, given the hosts that were isolated one after another."""
    columns, events = timeline.columns, timeline.events
    cuts = replace(timeline, events=[event for event in events if event["kind"] == "partition"])
    partitions = [
        Partition(host=host, at=at, until=until, healed=until < timeline.length)
        for host, (_, at, until) in zip(isolated, timeline_chart.bands(cuts), strict=False)
    ]
    # Repair also copies the odd split whose commit is still in flight, even without a partition.
    repairs = [event["at"] for event in events if event["kind"] == "repair"]
    return Divergence(
        seconds=[second or 0.0 for second in columns.get("second", ())],
        missing={
            host: values for host in timeline.hosts if (values := columns.get(f"lacks_{host}"))
        },
        partitions=partitions,
        repairs=[at for at in repairs if _follows_healing(at, partitions)],
        adoptions=[event["at"] for event in events if event["kind"] == "adoption"],
    )


def _follows_healing(at: float, partitions: Sequence[Partition]) -> bool:
    begun = [partition for partition in partitions if partition["at"] <= at]
    return bool(begun) and begun[-1]["until"] < at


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
    """The stored result of an experiment. `experiment_commands.Report` describes the fields.

    Each message in ``wrong`` starts with its arm's label. ``timelines`` and ``divergence`` come
    from each arm's last run that recorded them. ``scale`` is how much the workload was scaled up so
    that the faults would affect it.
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

    @property
    def complete(self) -> bool:
        return self.done == self.runs * len(self.figures)

    @property
    def done(self) -> int:
        return sum(map(len, self.figures.values()))

    @property
    def shares(self) -> list[float]:
        """The background CPU load during each run, omitting runs with no measurement."""
        return [share for shares in self.others.values() for share in shares if share is not None]

    @property
    def disturbed(self) -> list[tuple[int, str]]:
        """The runs that had too much background load, as (round, arm label) pairs."""
        if self.unit == WORDS_COUNTED:  # load cannot skew a count
            return []
        return [
            (number, label)
            for label, shares in self.others.items()
            for number, share in enumerate(shares)
            if (share or 0) > BUSY
        ]

    @property
    def disturbed_arms(self) -> set[str]:
        """The labels of the arms that had too much background load in any run."""
        return {label for _, label in self.disturbed}

    @property
    def is_withheld(self) -> bool:
        """Whether the conclusion is withheld because the machine was too busy.

        This only applies to performance experiments. Background load does not affect correctness.
        """
        return self.yes != "right" and bool(self.disturbed)

    @property
    def unit_name(self) -> str:
        """The unit as it is displayed in reports."""
        return UNITS.get(self.unit, self.unit)

    @property
    def is_duration(self) -> bool:
        """Whether a ratio reads "2 times as long" rather than "2 times as high"."""
        return self.unit.startswith("seconds")

    def arm_name(self, label: str) -> str:
        """Return the display name for an arm of the experiment."""
        for pattern, replacement in ARMS.get(self.name, {}).items():
            if match := re.fullmatch(pattern, label):
                return match.expand(replacement)
        return label

    def counts(self, label: str) -> bool:
        """Return True if all runs of the given experiment arm are valid."""
        return not any(reason.startswith(f"{label}: ") for reason in self.wrong)

    @classmethod
    def of(cls, stored: dict[str, Any]) -> Self:
        names = {item.name for item in fields(cls)}
        return cls(**{name: value for name, value in stored.items() if name in names})
