"""Scenarios, which are fault schedules generated at random or loaded from a file.

A scenario file looks like this::

    workload = "job"
    seconds = 30

    [[steps]]
    at = 10
    run = "partition --isolate h1"

    [[steps]]
    at = 25
    run = "heal"
"""

from __future__ import annotations

import math
import random
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import toml  # only for writing: tomllib cannot write, and toml rejects some valid TOML 1.0

from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.kinds.custom import INJECT, random_seed_option
from faultline.cluster.faults.registry import COMMANDS, KINDS, ended_by
from faultline.testing.chaos import fault_choices
from faultline.testing.chaos.fault_choices import (
    DAMAGE_FAULTS,
    LINK_FAULTS,
    SLOWING_OPTIONS,
    Choices,
)
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.traits import Trait
from provision.files.text_files import parse_toml
from provision.host.layout import program_names
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The empty workload, for runs in which the user's clients provide the load.
NONE = "none"
WORKLOADS = ("job", "stream", "map-reduce", "mixed", "slow-job", NONE)
#: The minimum and maximum duration of a fault, in seconds.
SHORTEST = 2
LONGEST = 10
#: How long the user's clients run before the first fault, in seconds.
START_SECONDS = 1.0
#: The files in a run's directory that hold its scenario, and the result of shrinking it.
SCENARIO = "scenario.toml"
SMALLEST = "smallest.toml"


@dataclass(frozen=True)
class Step:
    """One step of a scenario.

    ``run`` is a command without the leading `fab`, and ``at`` is its start time in seconds.
    """

    at: float
    run: str

    @property
    def words(self) -> list[str]:
        return shlex.split(self.run)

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


def within_custom_limits(steps: Sequence[Step], kinds: Iterable[Kind]) -> list[Step]:
    """Leave out each random step that would make too many of the user's faults active at once."""
    limits = {kind.name: kind.max_active for kind in kinds if kind.is_custom}
    kept = []
    custom_steps: list[Step] = []
    for step in sorted(steps, key=lambda step: step.at):
        if step.custom_name:
            active = [other for other in custom_steps if other.until > step.at] + [step]
            if len(active) > min(limits[other.custom_name] for other in active):
                continue
            custom_steps.append(step)
        kept.append(step)
    return kept


def with_damage_on_one_host(steps: Sequence[Step], inventory: Inventory, seed: int) -> list[Step]:
    """Move all the random steps that damage a program's files to the same host.

    Healing does not undo the damage, and no system can survive if every copy is hit in turn. A step
    is left out if it would start during the previous one.
    """
    rng = random.Random(f"damage {seed}")  # noqa: S311 - must be reproducible
    hosts = rng.sample(inventory.hosts, len(inventory.hosts))
    kept = []
    busy_until = -math.inf
    for step in sorted(steps, key=lambda step: step.at):
        if Trait.DAMAGES_DATA not in step.traits:
            kept.append(step)
        elif step.at >= busy_until:
            program = step.words[step.words.index("--process") + 1]
            host = next(host for host in hosts if program in program_names(inventory, host))
            kept.append(replace(step, run=re.sub(r"--host \S+", f"--host {host.name}", step.run)))
            busy_until = step.until
    return kept


def with_seeds(scenario: Scenario, inventory: Inventory, rng: random.Random) -> Scenario:
    """Add --seed to each step whose fault needs one, so that a replay can repeat it."""
    seeded_names = {fault.name for fault in inventory.faults if fault.uses_seed}
    steps = []
    for step in scenario.steps:
        needs_seed = step.custom_name in seeded_names or Trait.DAMAGES_DATA in step.traits
        if needs_seed and not step.has_option("--seed"):
            steps.append(replace(step, run=f"{step.run} {random_seed_option(rng, inventory)}"))
        else:
            steps.append(step)
    return replace(scenario, steps=tuple(steps))


def reachable_faults(choices: Choices, workload: str, faults: Sequence[str]) -> list[str]:
    """Return the `--faults` values, or else the default ones, that can affect a workload."""
    # An armed fault, such as a crash point, only fires if there is a workload to trigger it.
    return [name for name in faults or choices if workload != NONE or not choices[name][0].firings]


def draw(
    inventory: Inventory,
    workload: str,
    faults: Sequence[str],
    *,
    seconds: float,
    interval: float,
    intensity: int,
    seed: int,
) -> Scenario:
    """Generate a random scenario. The same arguments always produce the same scenario.

    Faults start in batches. ``intensity`` is the batch size, and ``interval`` is the average number
    of seconds between batches. Raises UsageError if none of the faults can take effect under the
    given workload. If ``faults`` is empty, the default faults are used.
    """
    by_name = fault_choices.choices(inventory, faults)
    reachable = reachable_faults(by_name, workload, faults)
    if not by_name:
        raise UsageError("This cluster does not support any of the faults that chaos can inject.")
    if not reachable:
        raise UsageError(
            f"--faults {','.join(by_name)} would never fire with --workload {workload}."
        )

    rng = random.Random(seed)  # noqa: S311 - not used for security
    steps = []
    for start in _batch_times(rng, interval, seconds):
        for _ in range(intensity):
            kinds = by_name[rng.choice(reachable)]
            # Choosing from a single item still advances the generator, which would break old seeds.
            kind = rng.choice(kinds) if len(kinds) > 1 else kinds[0]
            run = fault_choices.draw_command(kind, rng, inventory)
            if kind.lasts:
                run += f" --for {rng.randint(SHORTEST, LONGEST)}"
            steps.append(Step(round(start, 1), run))

    steps = with_damage_on_one_host(steps, inventory, seed)
    all_kinds = [kind for kinds in by_name.values() for kind in kinds]
    return Scenario(workload, seconds, tuple(within_custom_limits(steps, all_kinds)))


def _batch_times(rng: random.Random, interval: float, seconds: float) -> Iterator[float]:
    """Yield random times before ``seconds``, which are ``interval`` apart on average.

    Old seeds rely on each time being drawn only after the faults of the previous batch.
    """
    start = 0.0
    while True:
        start += rng.uniform(0.5, 1.5) * interval
        if start >= seconds:
            return
        yield start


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
        command, *options = shlex.split(run) or [""]
    except ValueError:  # shlex's own message is not helpful
        return "A closing quote is missing. Escape literal apostrophes with a backslash."
    if command not in COMMANDS:
        return f"{nearest(command, COMMANDS)} For your own faults, write `inject NAME`."
    lacks_name = not options or options[0].startswith("-")
    if command == INJECT.name and lacks_name:
        return "Put the name of the fault first, as in `inject leave --host h2`."
    if command in KINDS and KINDS[command].asks and "--yes" not in options:
        return "Commands cannot ask for confirmation during a run. Add --yes."
    return ""
