"""Validate the arguments of `chaos(clients=...)`."""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from faultline.cluster.commands.command import Command, Error, Options
from faultline.cluster.commands.option_types import Duration
from faultline.cluster.faults.targets import CLIENT
from faultline.history.availability import HEAL, judge_availability
from faultline.history.circumstances import Circumstances
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.scenario import NONE, Scenario, Step, parse_step
from faultline.testing.chaos.search import leaders
from faultline.testing.chaos.written_scenarios import load_written, rehearse
from faultline.testing.clients.block import ClientPlan
from faultline.testing.fixture_environment import current_test
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The default number of runs, unless one of the options for a single run is set.
RUNS = 10
SINGLE_RUN_OPTIONS = ("seed", "duration", "schedule", "replay")
#: The options that only make sense for random faults.
RANDOM_OPTIONS = ("seed", "faults", "interval", "intensity")
#: The default time limit for shrinking a random schedule.
SHRINK_SECONDS = 180.0


@dataclass(frozen=True)
class SearchOptions:
    """The options of `fab chaos`, a schedule that was passed as a list, and the time to shrink."""

    chaos: ChaosOptions
    listed: Scenario | None
    shrink_seconds: float

    @classmethod
    def parse(cls, command: Command, options: Options, shrink_for: Duration) -> SearchOptions:
        """Validate the ``options`` of the chaos ``command``. Raises UsageError for a bad one."""
        options = dict(options)
        if all(options.get(name) is None for name in ("runs", *SINGLE_RUN_OPTIONS)):
            options["runs"] = RUNS
        if (test := current_test()) and test.replay:
            options = {"runs": options.get("runs"), "replay": test.replay}
            shrink_for = None
        pairs = None
        if not isinstance(options.get("schedule"), str | os.PathLike | None):
            pairs = options.pop("schedule")
        options = command.checked(options)
        _reject_conflicts(options, is_listed=pairs is not None)

        chaos = _parse_with_any_seed(options)
        listed = None if pairs is None else _listed(pairs, chaos.seconds)
        if isinstance(shrink_for, timedelta):
            shrink_for = shrink_for.total_seconds()
        is_random = not (listed or chaos.schedule or chaos.replay)
        seconds = duration(0).optional("shrink_for", shrink_for, SHRINK_SECONDS if is_random else 0)
        return cls(chaos, listed, seconds if chaos.shrinks else 0)

    def written_scenario(self, inventory: Inventory, *, has_leader: bool) -> Scenario | None:
        """Return the user's schedule, if there is one. Raises UsageError if a step is invalid."""
        scenario = self.listed or load_written(inventory, self.chaos, [NONE], clients=True)
        if not scenario:
            return None
        name = self.chaos.schedule or self.chaos.replay or "schedule"
        for step in scenario.steps:
            if (role := leaders.ROLE.search(step.run)) and not has_leader:
                raise UsageError(f"{name} uses {role[0]}, so it needs the `leader` function.")
        rehearse(str(inventory.path), [_stand_in(step, inventory) for step in scenario.steps], name)
        return scenario


def _stand_in(step: Step, inventory: Inventory) -> Step:
    """Return a version of a step that can be tried before there are any clients or a leader."""
    if any(CLIENT.fullmatch(word) for word in step.words):
        return Step(0, "heal")
    return leaders.resolved(step, leaders.candidates(inventory))


def _reject_conflicts(options: Options, *, is_listed: bool) -> None:
    for name in ("workload", "input"):
        if name in options:
            raise UsageError(f"{name} cannot be used with clients, which provide their own load.")
    if is_listed:
        _reject(options, (*RANDOM_OPTIONS, "replay"), "schedule")
    for source in ("schedule", "replay"):
        if options.get(source):
            _reject(options, (*RANDOM_OPTIONS, "duration"), source)


def _reject(options: Options, names: Iterable[str], source: str) -> None:
    for name in names:
        if name in options:
            raise UsageError(f"{name} cannot be used with {source}, which determines the faults.")


def _parse_with_any_seed(options: Options) -> ChaosOptions:
    """Validate the options, but also accept the negative seeds of swarm testing."""
    seed = str(options.get("seed"))
    if not seed.startswith("-"):
        return ChaosOptions.parse(**options)
    unsigned: Options = {**options, "seed": seed.removeprefix("-")}
    parsed = ChaosOptions.parse(**unsigned)
    return replace(parsed, seed=parsed.seed and -parsed.seed)


def _listed(pairs: Iterable[object], seconds: float | None) -> Scenario:
    """Convert (seconds, command) pairs to a scenario. Raises UsageError if they are invalid."""
    steps = []
    for number, pair in enumerate(pairs, 1):
        match pair:
            case [at, str(run)]:
                steps.append(parse_step({"at": at, "run": run}, f"schedule, step {number}"))
            case _:
                raise UsageError(
                    f'schedule, step {number}: Expected a pair such as (1, "kill --host h2"), got'
                    f" {pair!r}."
                )
    if seconds is None and steps:
        return Scenario.of(steps)
    if seconds is None or any(step.at >= seconds for step in steps):
        raise UsageError("The schedule must start before the run ends. Pass a longer `duration`.")
    return Scenario(NONE, seconds, tuple(steps))


def host_function(name: str, function: Any) -> leaders.FindLeader | None:
    """Return the argument ``name``. Raises Error unless it is None or a function of one host."""
    if function is None:
        return None
    try:
        inspect.signature(function).bind("host")
    except (TypeError, ValueError):
        raise Error(f"{name} must be a function that takes (host), got {function!r}.") from None
    checked: leaders.FindLeader = function
    return checked


def availability_arguments(availability: object, clients: ClientPlan) -> Options:
    """Return the arguments for `judge_availability`. Raises UsageError if they are invalid."""
    if availability is None:
        return {}
    arguments: Options = {"within": availability, "after": HEAL}
    if isinstance(availability, Mapping):
        arguments = dict(availability)
    try:
        if not isinstance(arguments.get("clients"), str | None):
            arguments["clients"] = sorted(arguments["clients"])
        judge_availability([], Circumstances(clients=list(clients.places)), **arguments)
    except (TypeError, ValueError) as error:
        raise UsageError(f"Cannot use availability={availability!r}. {error}") from None
    return arguments
