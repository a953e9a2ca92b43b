"""A scenario: faults with their times, drawn at random or loaded from a file. Pure.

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
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import toml

from faultline.faults.crash_worker import POINTS
from faultline.faults.names import BREAKS, ENDS
from faultline.faults.network import stalls
from provision.connect.factory import abilities
from provision.exit_codes import UsageError
from provision.inventory.fields import nearest
from provision.inventory.model import Inventory
from provision.text_file import parse_toml

#: The workload while which only the user's own clients run.
NONE = "none"
WORKLOADS = ("job", "stream", "map-reduce", NONE)
#: Limits for the duration of a fault, seconds.
SHORTEST, LONGEST = 2, 10

Draw = Callable[[random.Random, Inventory], str]


@dataclass(frozen=True)
class Step:
    """A command to run ``at`` seconds after the start; ``run`` is as typed, without `fab`."""

    at: float
    run: str

    @property
    def words(self) -> list[str]:
        return shlex.split(self.run)

    @property
    def is_end(self) -> bool:
        """True if the command ends faults."""
        return self.words[0] in ENDS or "--off" in self.words


@dataclass(frozen=True)
class Scenario:
    workload: str
    seconds: float
    steps: tuple[Step, ...]

    def dump(self) -> str:
        steps = [{"at": step.at, "run": step.run} for step in self.steps]
        return toml.dumps({"workload": self.workload, "seconds": self.seconds, "steps": steps})


def _worker(rng: random.Random, inventory: Inventory) -> str:
    host = rng.choice(inventory.hosts).name
    return f"--host {host} --worker {rng.randrange(inventory.workers.per_host)}"


def _redis(rng: random.Random, inventory: Inventory) -> str:
    return f"--host {rng.choice(inventory.redis_hosts).name}"


def _process(rng: random.Random, inventory: Inventory) -> str:
    own = [(program.name, host) for program in inventory.programs for host in program.hosts]
    name, host = rng.choice(own)
    return f"--process {name} --host {host}"


def _for(rng: random.Random) -> str:
    return f"--for {rng.randint(SHORTEST, LONGEST)}"


def _partition(rng: random.Random, inventory: Inventory) -> str:
    host = rng.choice(inventory.hosts).name
    of_packets = ("--loss 30", "--rate 1mbit") if abilities(inventory).has_firewall else ()
    cut = rng.choice((f"--isolate {host}", "--ring", *of_packets))
    return f"partition {cut} {_for(rng)}"


#: Functions that draw a fault's command, by the names that `--faults` takes, and those that draw
#: faults of the user's own programs.
FAULTS: dict[str, Draw] = {
    "kill-worker": lambda c, i: f"kill-worker {_worker(c, i)}",
    "pause": lambda c, i: f"pause-worker {_worker(c, i)} {_for(c)}",
    "slow": lambda c, i: f"slow-worker --cpu 10 {_worker(c, i)} {_for(c)}",
    "crash": lambda c, i: f"crash-worker --at {c.choice(list(POINTS))} {_worker(c, i)} {_for(c)}",
    "kill-driver": lambda c, i: f"kill-driver --host {c.choice(i.origins).name}",
    "kill-redis": lambda c, i: f"kill-redis {_redis(c, i)}",
    "stop-redis": lambda c, i: f"stop-redis {_redis(c, i)} {_for(c)}",
    "partition": _partition,
}
OWN_FAULTS: dict[str, Draw] = {
    "kill": lambda c, i: f"kill {_process(c, i)}",
    "pause": lambda c, i: f"pause {_process(c, i)} {_for(c)}",
    "slow": lambda c, i: f"slow --cpu 10 {_process(c, i)} {_for(c)}",
    "stop": lambda c, i: f"stop {_process(c, i)} {_for(c)}",
}


def faults_of(inventory: Inventory) -> dict[str, list[Draw]]:
    """Return the functions that draw faults of a cluster, by the names that `--faults` takes."""
    faults = FAULTS if inventory.cluster.counting else {"partition": _partition}
    tables = [faults, *[OWN_FAULTS] * bool(inventory.programs)]
    names = dict.fromkeys(name for table in tables for name in table)
    if stalls.refusal(inventory):
        del names["partition"]
    return {name: [table[name] for table in tables if name in table] for name in names}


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
    """Draw a scenario at random. The same arguments give the same one.

    ``intensity`` faults begin at a time, on average ``interval`` seconds after the last ones.
    """
    rng, start, steps = random.Random(seed), 0.0, []  # noqa: S311 - to be repeated, not secret
    by_name = faults_of(inventory)
    while (start := start + rng.uniform(0.5, 1.5) * interval) < seconds:
        for _ in range(intensity):
            functions = by_name[rng.choice(faults)]
            # A choice from one would change what a seed has drawn since the first release.
            function = rng.choice(functions) if len(functions) > 1 else functions[0]
            steps.append(Step(round(start, 1), function(rng, inventory)))
    return Scenario(workload, seconds, tuple(steps))


def load(text: str, name: str, workloads: Sequence[str] = WORKLOADS) -> Scenario:
    """Parse a scenario file called ``name``, whose workload is by default the first of these.

    Raises UsageError, which names the step.
    """
    document = parse_toml(text, name)
    if not document:
        raise UsageError(f"{name}: it is empty")
    workload = document.pop("workload", workloads[0])
    if workload not in workloads:
        raise UsageError(f"{name}: workload {workload!r}: allowed are {', '.join(workloads)}")
    rows = document.pop("steps", [])
    if not isinstance(rows, list):
        raise UsageError(f"{name}: steps is one table: write [[steps]] before each step")
    steps = [_step(row, f"{name}: step {number}") for number, row in enumerate(rows, 1)]
    seconds = document.pop("seconds", None)
    if document:
        raise UsageError(f"{name}: {next(iter(document))}: allowed are workload, seconds, steps")
    last = max((step.at for step in steps), default=0.0)
    if seconds is not None and not (isinstance(seconds, int | float) and seconds >= last):
        raise UsageError(f"{name}: seconds: a number is expected, not less than the last step's")
    return Scenario(workload, seconds or last + LONGEST, tuple(steps))


def _step(row: Any, name: str) -> Step:
    if not isinstance(row, dict) or row.keys() != {"at", "run"} or not isinstance(row["run"], str):
        raise UsageError(f'{name}: at = SECONDS and run = "COMMAND" are expected')
    if type(row["at"]) not in (int, float) or not 0 <= row["at"] < math.inf:
        raise UsageError(f"{name}: at = {row['at']!r}: seconds after the start are expected")
    if reason := _refusal(row["run"]):
        raise UsageError(f"{name}: run = {row['run']!r}: {reason}")
    return Step(float(row["at"]), row["run"])


def _refusal(run: str) -> str:
    """Return the reason why no cluster could run the command, or ""."""
    try:
        command, *options = shlex.split(run) or [""]
    except ValueError:  # shlex names no quote
        return "a quote is open: close it, or write \\ before an apostrophe"
    allowed = [*BREAKS, *ENDS]
    if command not in allowed:
        return nearest(command, allowed)
    if command == "wipe-redis" and "--yes" not in options:
        return "nobody can be asked during a run: add --yes"
    return ""
