"""Scenarios, which are schedules of faults. They are drawn by swarm.py, or loaded from a file.

A scenario file looks like this::

    workload = "job"
    seconds = 30

    [[steps]]
    at = 10
    run = "partition --isolate h1"

    [[steps]]
    at = 25
    run = "heal"

A step can also wait for an event (events.py). That is written as an option of its command, as in
`kill --host {source} --on-log 'became leader'`, so a step is always just a time and a string.
"""

from __future__ import annotations

import math
import random
import re
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import toml  # only for writing: tomllib cannot write, and toml rejects some valid TOML 1.0

from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.kinds.custom import INJECT
from faultline.cluster.faults.registry import COMMANDS, KINDS, ended_by
from faultline.cluster.faults.targets import CLIENT
from faultline.testing.chaos.fault_choices import (
    DAMAGE_FAULTS,
    LINK_FAULTS,
    SLOWING_OPTIONS,
)
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.traits import Trait
from provision.files.text_files import parse_toml
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The empty workload, for runs in which the user's clients provide the load.
NONE = "none"
WORKLOADS = ("job", "stream", "map-reduce", "mixed", "slow-job", NONE)
#: How long a fault without --for is assumed to last, in seconds.
LONGEST = 10
#: How long the load runs before the first fault, in seconds.
START_SECONDS = 1.0
#: The largest --seed that a step gets. Short seeds are easier to read in a schedule.
LARGEST_STEP_SEED = 999_999
#: The files in a run's directory that hold its scenario, and the result of shrinking it.
SCENARIO = "scenario.toml"
SMALLEST = "smallest.toml"
#: The options with which a step waits for an event. They are not passed to its command.
ON_LOG = "--on-log"
ON_ACK = "--on-ack"
WITHIN = "--within"
#: How long a step waits for its event by default, in seconds.
EVENT_SECONDS = 10.0
#: Stands for the host on which the latest event happened.
SOURCE = "{source}"


class Event(NamedTuple):
    """What a step waits for: ON_LOG and a regular expression, or ON_ACK and an operation's name."""

    option: str
    text: str
    seconds: float


@dataclass(frozen=True)
class Step:
    """One step of a scenario.

    ``run`` is a command without the leading `fab`, and ``at`` is its start time in seconds.
    """

    at: float
    run: str

    @property
    def words(self) -> list[str]:
        """The command's words, without the options that describe an event."""
        return _split_off_event(self.run)[0]

    @property
    def event(self) -> Event | None:
        """The event that the step waits for once it is due, if any."""
        _, values = _split_off_event(self.run)
        seconds = duration(0).optional(WITHIN, values.get(WITHIN), EVENT_SECONDS)
        for option in (ON_LOG, ON_ACK):
            if option in values:
                return Event(option, values[option], seconds)
        return None

    @property
    def is_end(self) -> bool:
        """True if the command heals faults."""
        return ended_by(self.words) is not None

    @property
    def kind(self) -> Kind | None:
        """The kind of fault that the command injects, or None if it heals faults."""
        return None if self.is_end else KINDS[self.words[0]]

    @property
    def traits(self) -> Sequence[Trait]:
        """What the step's fault does. It is empty if the command heals faults."""
        return self.kind.traits if self.kind else ()

    @property
    def custom_name(self) -> str:
        """The name of the user's fault that the step injects, or "" for any other step."""
        return self.words[1] if Trait.CUSTOM in self.traits else ""

    @property
    def only_slows(self) -> bool:
        """True if the fault slows the system down, rather than stopping it."""
        return Trait.SLOWS in self.traits or not SLOWING_OPTIONS.isdisjoint(self.words)

    def has_option(self, option: str) -> bool:
        return any(word.partition("=")[0] == option for word in self.words)

    @property
    def seconds(self) -> float:
        """How long the step lasts. A kill or a custom fault without --for gets a second."""
        words = [part for word in self.words for part in word.split("=", 1)]
        if "--for" in words[:-1]:
            return duration(0).option("--for", words[words.index("--for") + 1])
        return LONGEST if self.kind and self.kind.lasts else 1

    def with_source(self, host: str) -> Step:
        return replace(self, run=self.run.replace(SOURCE, host))

    @property
    def until(self) -> float:
        """The time at which the step is over."""
        return self.at + self.seconds

    def fault_name(self, names: Collection[str]) -> str:
        """Return the `--faults` name of a step that injects a fault.

        An option such as --delay or --truncate gives a fault a name of its own, if that is in
        ``names``.
        """
        if self.custom_name:
            return self.custom_name

        for variant in (*LINK_FAULTS, *DAMAGE_FAULTS):
            if variant.drawn_as in names and f"--{variant.drawn_as}" in self.words:
                return variant.drawn_as
        kind = KINDS[self.words[0]]
        return kind.drawn_as or kind.name


def _split_off_event(run: str) -> tuple[list[str], dict[str, str]]:
    """Return the words of a step's command, and the value of each option of its event."""
    command_words = []
    values = {}
    words = iter(shlex.split(run))
    for word in words:
        option, equals, value = word.partition("=")
        if option in (ON_LOG, ON_ACK, WITHIN):
            values[option] = value if equals else next(words, "")
        else:
            command_words.append(word)
    return command_words, values


@dataclass(frozen=True)
class Scenario:
    workload: str
    seconds: float
    steps: tuple[Step, ...]

    @classmethod
    def of(cls, steps: Sequence[Step], conditions: Sequence[Step] = ()) -> Scenario:
        """Return a scenario without a workload, which ends when the last of ``steps`` is over."""
        return cls(NONE, round(max(step.until for step in steps), 3), (*conditions, *steps))

    @property
    def conditions(self) -> list[Step]:
        """The faults that slow the system down for the whole run."""
        from_the_start = [step for step in self.steps if step.at == 0]
        to_the_end = [step for step in from_the_start if step.until > self.seconds + 0.001]
        return [step for step in to_the_end if step.only_slows]

    def dump(self) -> str:
        steps = [{"at": step.at, "run": step.run} for step in self.steps]
        return toml.dumps({"workload": self.workload, "seconds": self.seconds, "steps": steps})


@dataclass(frozen=True)
class Planned:
    """A scenario to play, and what a valid run of it has to show.

    - ``seed``: its seed, if it is random.
    - ``is_strict``: True if every step must take effect, because the user wrote it.
    - ``required``: the `--faults` names of the faults that must take effect.
    """

    scenario: Scenario
    seed: int | None = None
    is_strict: bool = False
    required: frozenset[str] = frozenset()


def fault_names(steps: Iterable[Step]) -> frozenset[str]:
    """Return the `--faults` names of the faults that these steps aim at the servers."""
    variant_names = {kind.drawn_as for kind in (*LINK_FAULTS, *DAMAGE_FAULTS)}
    return frozenset(
        step.fault_name(variant_names)
        for step in steps
        if not step.is_end and not any(map(CLIENT.fullmatch, step.words))
    )


def random_seed_option(rng: random.Random) -> str:
    return f"--seed {rng.randint(0, LARGEST_STEP_SEED)}"


def with_seeds(scenario: Scenario, inventory: Inventory, rng: random.Random) -> Scenario:
    """Add --seed to each step whose fault needs one, so that a replay can repeat it."""
    seeded_names = {fault.name for fault in inventory.faults if fault.uses_seed}
    steps = []
    for step in scenario.steps:
        needs_seed = step.custom_name in seeded_names or Trait.DAMAGES_DATA in step.traits
        if needs_seed and not step.has_option("--seed"):
            steps.append(replace(step, run=f"{step.run} {random_seed_option(rng)}"))
        else:
            steps.append(step)
    return replace(scenario, steps=tuple(steps))


def load(text: str, name: str, workloads: Sequence[str] = WORKLOADS) -> Scenario:
    """Parse a scenario file, using ``name`` in error messages.

    The workload must be one of ``workloads`` and defaults to the first. Raises UsageError if the
    scenario is invalid.
    """
    document = parse_toml(text, name)
    if not document:
        raise UsageError(f"{name} is empty.")

    workload = document.get("workload", workloads[0])
    if workload not in workloads:
        raise UsageError(
            f"{name}: Cannot use workload {workload!r}. Choose from {', '.join(workloads)}."
        )

    rows = document.get("steps", [])
    if not isinstance(rows, list):
        raise UsageError(
            f"{name}: 'steps' must be an array of tables. Start each step with [[steps]]."
        )
    steps = [parse_step(row, f"{name}, step {number}") for number, row in enumerate(rows, 1)]

    for key in document:
        if key not in ("workload", "seconds", "steps"):
            raise UsageError(
                f"{name}: Unknown key {key!r}. Valid keys are 'workload', 'seconds' and 'steps'."
            )

    seconds = _parse_seconds(document.get("seconds"), steps, name)
    return Scenario(workload, seconds, tuple(steps))


def _parse_seconds(seconds: object, steps: Sequence[Step], name: str) -> float:
    """Return a scenario's length. If it is missing or 0, leave time for the last step to end."""
    last_start = max((step.at for step in steps), default=0.0)
    default = last_start + LONGEST
    if seconds is None:
        return default
    if isinstance(seconds, int | float) and seconds >= last_start:
        return seconds or default
    raise UsageError(
        f"{name}: 'seconds' must be a number and must be at least {last_start:g}"
        f" (the time of the last step), got {seconds!r}."
    )


def parse_step(row: object, name: str) -> Step:
    """Convert a table of a scenario file to a step. Raises UsageError if it is invalid."""
    if not isinstance(row, dict) or row.keys() != {"at", "run"} or not isinstance(row["run"], str):
        raise UsageError(
            f'{name}: A step must have exactly two keys, at = SECONDS and run = "COMMAND".'
        )
    is_number = type(row["at"]) in (int, float)  # `isinstance` would also accept True and False
    if not (is_number and 0 <= row["at"] < math.inf):
        raise UsageError(
            f"{name}: 'at' must be a non-negative number of seconds, got {row['at']!r}."
        )
    if reason := _refusal(row["run"]):
        raise UsageError(f"{name}: Cannot run {row['run']!r}. {reason}")
    return Step(float(row["at"]), row["run"])


def _refusal(run: str) -> str:
    """Return an error message if the command is not allowed in scenarios, or "" if it is."""
    try:
        words, event_values = _split_off_event(run)
    except ValueError:  # shlex's own message is not helpful
        return "A closing quote is missing. Escape literal apostrophes with a backslash."
    command, *options = words or [""]
    if command not in COMMANDS:
        return f"{nearest(command, COMMANDS)} For your own faults, write `inject NAME`."
    lacks_name = not options or options[0].startswith("-")
    if command == INJECT.name and lacks_name:
        return "Put the name of the fault first, as in `inject leave --host h2`."
    if command in KINDS and KINDS[command].asks and "--yes" not in options:
        return "Commands cannot ask for confirmation during a run. Add --yes."
    return _event_refusal(event_values) if event_values else ""


def _event_refusal(values: Mapping[str, str]) -> str:
    """Return an error message if the options of a step's event are invalid, or "" if not."""
    if (ON_LOG in values) == (ON_ACK in values):
        return f"A step waits for one event, so it needs either {ON_LOG} or {ON_ACK}."
    for option, value in values.items():
        if not value:
            return f"{option} needs a value."
    try:
        re.compile(values.get(ON_LOG, ""))
        duration(0).optional(WITHIN, values.get(WITHIN), EVENT_SECONDS)
    except re.PatternError as error:
        return f"{ON_LOG} must be a regular expression: {error}."
    except UsageError as error:
        return str(error)
    return ""
