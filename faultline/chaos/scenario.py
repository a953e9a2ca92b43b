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
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import toml

from faultline.faults.kind import ANY, HOST, LINKS, Kind
from faultline.faults.registry import COMMANDS, KINDS, ended_by
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import UsageError
from provision.text_files import parse_toml

#: The empty workload, for runs in which the user's clients provide the load.
NONE = "none"
WORKLOADS = ("job", "stream", "map-reduce", "mixed", "slow-job", NONE)
#: The minimum and maximum duration of a fault, in seconds.
SHORTEST, LONGEST = 2, 10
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


@dataclass(frozen=True)
class Scenario:
    workload: str
    seconds: float
    steps: tuple[Step, ...]

    def dump(self) -> str:
        steps = [{"at": step.at, "run": step.run} for step in self.steps]
        return toml.dumps({"workload": self.workload, "seconds": self.seconds, "steps": steps})


def faults_of(inventory: Inventory) -> dict[str, list[Kind]]:
    """Return the fault kinds available on a cluster, grouped by their `--faults` name."""
    has_target = {ANY: bool(inventory.programs), LINKS: True, HOST: True}
    by_name: dict[str, list[Kind]] = {}
    for kind in (KINDS[name] for name in dict.fromkeys([*FIRST, *KINDS])):
        can_hit = has_target.get(kind.program, inventory.cluster.counting)
        if kind.drawn_as and can_hit and not kind.refusal(inventory):
            by_name.setdefault(kind.drawn_as, []).append(kind)
    return by_name


def refusals(inventory: Inventory) -> dict[str, str]:
    """Map each unavailable `--faults` value to the reason that it is unavailable."""
    drawn = (kind for kind in KINDS.values() if kind.drawn_as)
    return {kind.drawn_as: reason for kind in drawn if (reason := kind.refusal(inventory))}


def _command(kind: Kind, rng: random.Random, inventory: Inventory) -> str:
    """Generate a random command line for a kind of fault.

    Faults that work on any process, such as `kill`, are aimed at the user's programs.
    """
    words = [kind.name, kind.draw(rng, inventory) if kind.draw else kind.options]
    if kind.program == ANY:
        own = [(program.name, host) for program in inventory.programs for host in program.hosts]
        words.append("--process {} --host {}".format(*rng.choice(own)))
    elif kind.program not in (LINKS, HOST):
        hosts = {"driver": inventory.origins, "redis": inventory.redis_hosts}
        words.append(f"--host {rng.choice(hosts.get(kind.program, inventory.hosts)).name}")
    if kind.program == "worker":
        words.append(f"--worker {rng.randrange(inventory.workers.per_host)}")
    if kind.lasts:
        words.append(f"--for {rng.randint(SHORTEST, LONGEST)}")
    return " ".join(filter(None, words))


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
    rng, start, steps = random.Random(seed), 0.0, []  # noqa: S311 - not used for security
    by_name = faults_of(inventory)
    # An armed fault, such as a crash point, only fires if there is a workload to trigger it.
    reached = [name for name in faults if workload != NONE or not by_name[name][0].firings]
    if not faults:
        raise UsageError("This cluster does not support any of the faults that chaos can inject.")
    if not reached:
        raise UsageError(
            f"--faults {','.join(faults)} would never fire with --workload {workload}."
        )
    while (start := start + rng.uniform(0.5, 1.5) * interval) < seconds:
        for _ in range(intensity):
            kinds = by_name[rng.choice(reached)]
            # Choosing from a single item still advances the generator, which would break old seeds.
            kind = rng.choice(kinds) if len(kinds) > 1 else kinds[0]
            steps.append(Step(round(start, 1), _command(kind, rng, inventory)))
    return Scenario(workload, seconds, tuple(steps))


def load(text: str, name: str, workloads: Sequence[str] = WORKLOADS) -> Scenario:
    """Parse a scenario file, using ``name`` in error messages.

    The workload must be one of ``workloads`` and defaults to the first. Raises UsageError if the
    scenario is invalid.
    """
    document = parse_toml(text, name)
    if not document:
        raise UsageError(f"{name} is empty.")
    workload = document.pop("workload", workloads[0])
    if workload not in workloads:
        raise UsageError(
            f"{name}: Cannot use workload {workload!r}. Choose from {', '.join(workloads)}."
        )
    rows = document.pop("steps", [])
    if not isinstance(rows, list):
        raise UsageError(
            f"{name}: 'steps' must be an array of tables. Start each step with [[steps]]."
        )
    steps = [_step(row, f"{name}, step {number}") for number, row in enumerate(rows, 1)]
    seconds = document.pop("seconds", None)
    if document:
        key = next(iter(document))
        raise UsageError(
            f"{name}: Unknown key {key!r}. Valid keys are 'workload', 'seconds' and 'steps'."
        )
    last = max((step.at for step in steps), default=0.0)
    if seconds is not None and not (isinstance(seconds, int | float) and seconds >= last):
        raise UsageError(
            f"{name}: 'seconds' must be a number and must be at least {last:g}"
            f" (the time of the last step), got {seconds!r}."
        )
    return Scenario(workload, seconds or last + LONGEST, tuple(steps))


def _step(row: Any, name: str) -> Step:
    if not isinstance(row, dict) or row.keys() != {"at", "run"} or not isinstance(row["run"], str):
        raise UsageError(
            f'{name}: A step must have exactly two keys, at = SECONDS and run = "COMMAND".'
        )
    if type(row["at"]) not in (int, float) or not 0 <= row["at"] < math.inf:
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
