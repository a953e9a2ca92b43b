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
import shlex
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

import toml  # only for writing: tomllib cannot write, and toml rejects some valid TOML 1.0

from faultline.cluster.faults.kind import ANY, HOST, LINKS, Kind
from faultline.cluster.faults.network import stalls
from faultline.cluster.faults.registry import COMMANDS, KINDS, ended_by
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory
from provision.inventory.units import duration, one_of
from provision.text_files import parse_toml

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
#: The words that mark a fault as one that slows the system down, rather than stopping it.
SLOWDOWNS = frozenset(("--delay", "--loss", "--rate", "slow"))
#: These kinds always come first, in this order, so that old seeds produce the same scenarios.
FIRST = (
    "kill-worker", "pause-worker", "slow-worker", "crash-worker", "kill-driver", "kill-redis",
    "stop-redis", "partition", "kill", "pause", "slow", "stop",
)  # fmt: skip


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
    def seconds(self) -> float:
        """How long the step lasts. A kill gets a second, for the program to restart."""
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

        A partition that delays, drops or resets packets has a name of its own, if it is in
        ``names``.
        """
        for name in LINK_EFFECTS:
            if name in names and f"--{name}" in self.words:
                return name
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
        return [step for step in to_the_end if SLOWDOWNS.intersection(step.words)]

    def dump(self) -> str:
        steps = [{"at": step.at, "run": step.run} for step in self.steps]
        return toml.dumps({"workload": self.workload, "seconds": self.seconds, "steps": steps})


def draw_links(effects: Sequence[str], rng: random.Random, inventory: Inventory) -> str:
    """Return options for `partition` that apply one of ``effects`` to a random host's links."""
    names = rng.sample([host.name for host in inventory.hosts], len(inventory.hosts))
    pair = ":".join(names[:2])
    half = len(names) // 2
    shapes = [f"--isolate {names[0]}"] * 3 + [f"--between {pair}", f"--one-way {pair}"]
    if half > 1:
        shapes.append(f"--groups '{','.join(names[:half])}|{','.join(names[half:])}'")
    return f"{rng.choice(shapes)} {rng.choice(effects)}".strip()


def _link_fault(name: str, *effects: str) -> Kind:
    def refusal(inventory: Inventory) -> str:
        return stalls.refusal(inventory, packet_options=True) or PARTITION.refusal(inventory)

    return replace(PARTITION, drawn_as=name, draw=partial(draw_links, effects), refusal=refusal)


PARTITION = KINDS["partition"]
#: Variants of a partition that have their own `--faults` names.
LINK_EFFECTS = {
    "delay": ["--delay 50ms --jitter 40ms", "--delay 200ms", "--delay 600ms"],
    "loss": ["--loss 10", "--loss 30", "--loss 60"],
    "reset": ["--reset"],
}
LINK_FAULTS = tuple(_link_fault(name, *effects) for name, effects in LINK_EFFECTS.items())


def faults_of(inventory: Inventory, more: Sequence[Kind] = ()) -> dict[str, list[Kind]]:
    """Return the fault kinds available on a cluster, grouped by their `--faults` name.

    ``more`` adds kinds to the registered ones, such as LINK_FAULTS. Those are left out by default,
    because they would change the scenarios of old seeds.
    """
    later_names = [name for name in KINDS if name not in FIRST]
    registered_kinds = [KINDS[name] for name in (*FIRST, *later_names)]

    by_name: dict[str, list[Kind]] = {}
    for kind in (*registered_kinds, *more):
        if kind.drawn_as and _has_target(inventory, kind) and not kind.refusal(inventory):
            by_name.setdefault(kind.drawn_as, []).append(kind)
    return by_name


def _has_target(inventory: Inventory, kind: Kind) -> bool:
    """Return True if the cluster has something that a kind of fault can hit."""
    if kind.program in (LINKS, HOST):
        return True
    if kind.program == ANY:
        return bool(inventory.programs)
    # Any other kind targets a worker, the driver or Redis, which only the word count has.
    return inventory.cluster.counting


def refusals(inventory: Inventory, more: Sequence[Kind] = ()) -> dict[str, str]:
    """Map each unavailable `--faults` value to the reason that it is unavailable."""
    drawn = (kind for kind in (*KINDS.values(), *more) if kind.drawn_as)
    return {kind.drawn_as: reason for kind in drawn if (reason := kind.refusal(inventory))}


def require_faults(inventory: Inventory, faults: Sequence[str]) -> None:
    """Raise UsageError unless the cluster supports all of these `--faults` values."""
    refused = refusals(inventory, LINK_FAULTS)
    known = faults_of(inventory, LINK_FAULTS)
    for name in faults:
        if name in refused:
            raise UsageError(f"Cannot use --faults {name}. {refused[name]}")
        one_of(*known).option("--faults", name)


def draw_command(kind: Kind, rng: random.Random, inventory: Inventory) -> str:
    """Generate a random command line for a kind of fault, without its duration.

    Faults that work on any process, such as `kill`, are aimed at the user's programs.
    """
    options = kind.draw(rng, inventory) if kind.draw else kind.options
    words = [kind.name, options]
    if kind.program == ANY:
        targets = [
            f"--process {program.name} --host {host}"
            for program in inventory.programs
            for host in program.hosts
        ]
        words.append(rng.choice(targets))
    elif kind.program not in (LINKS, HOST):  # it targets a program of the word count
        hosts_by_program = {"driver": inventory.origins, "redis": inventory.redis_hosts}
        host = rng.choice(hosts_by_program.get(kind.program, inventory.hosts))
        words.append(f"--host {host.name}")
        if kind.program == "worker":
            words.append(f"--worker {rng.randrange(inventory.workers_of(host).per_host)}")
    return " ".join(filter(None, words))


def reachable_faults(inventory: Inventory, workload: str, faults: Sequence[str]) -> list[str]:
    """Return the `--faults` values that can take effect under a workload."""
    by_name = faults_of(inventory, LINK_FAULTS)
    # An armed fault, such as a crash point, only fires if there is a workload to trigger it.
    return [name for name in faults if workload != NONE or not by_name[name][0].firings]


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
    given workload.
    """
    by_name = faults_of(inventory, LINK_FAULTS)
    reachable = reachable_faults(inventory, workload, faults)
    if not faults:
        raise UsageError("This cluster does not support any of the faults that chaos can inject.")
    if not reachable:
        raise UsageError(
            f"--faults {','.join(faults)} would never fire with --workload {workload}."
        )

    rng = random.Random(seed)  # noqa: S311 - not used for security
    steps = []
    for start in _batch_times(rng, interval, seconds):
        for _ in range(intensity):
            kinds = by_name[rng.choice(reachable)]
            # Choosing from a single item still advances the generator, which would break old seeds.
            kind = rng.choice(kinds) if len(kinds) > 1 else kinds[0]
            run = draw_command(kind, rng, inventory)
            if kind.lasts:
                run += f" --for {rng.randint(SHORTEST, LONGEST)}"
            steps.append(Step(round(start, 1), run))
    return Scenario(workload, seconds, tuple(steps))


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
        return nearest(command, COMMANDS)
    if command in KINDS and KINDS[command].asks and "--yes" not in options:
        return "Commands cannot ask for confirmation during a run. Add --yes."
    return ""
