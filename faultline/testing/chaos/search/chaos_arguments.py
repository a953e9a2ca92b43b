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
RUN_IS_TOO_SHORT = "The schedule must start before the run ends. Pass a longer `duration`."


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
        is_single_run = any(options.get(name) is not None for name in SINGLE_RUN_OPTIONS)
        if options.get("runs") is None and not is_single_run:
            options["runs"] = RUNS

        test = current_test()
        if test and test.replay:  # --faultline-replay overrides what the test asks for
            options = {"runs": options.get("runs"), "replay": test.replay}
            shrink_for = None

        # The command only accepts a name or a path as its schedule, so set a list of steps aside.
        pairs = None
        if not isinstance(options.get("schedule"), str | os.PathLike | None):
            pairs = options.pop("schedule")
        options = command.validate_options(options)
        _reject_conflicts(options, is_listed=pairs is not None)

        chaos = _parse_with_any_seed(options)
        listed = None if pairs is None else _listed(pairs, chaos.seconds)
        is_random = not (listed or chaos.schedule or chaos.replay)
        seconds = _shrink_seconds(shrink_for, default=SHRINK_SECONDS if is_random else 0)
        return cls(chaos, listed, seconds if chaos.shrinks else 0)

    def written_scenario(self, inventory: Inventory, *, has_leader: bool) -> Scenario | None:
        """Return the user's schedule, if there is one. Raises UsageError if a step is invalid."""
        scenario = self.listed or load_written(inventory, self.chaos, [NONE], clients=True)
        if not scenario:
            return None
        name = self.chaos.schedule or self.chaos.replay or "schedule"
        for step in scenario.steps:
            role = leaders.ROLE.search(step.run)
            if role and not has_leader:
                raise UsageError(f"{name} uses {role[0]}, so it needs the `leader` function.")

        stand_ins = [_stand_in(step, inventory) for step in scenario.steps]
        rehearse(str(inventory.path), stand_ins, name)
        return scenario


def _shrink_seconds(shrink_for: Duration, default: float) -> float:
    """Convert the `shrink_for` argument to seconds. Raises UsageError if it is invalid."""
    if isinstance(shrink_for, timedelta):
        shrink_for = shrink_for.total_seconds()
    return duration(0).optional("shrink_for", shrink_for, default)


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

    if seconds is None:  # the run lasts as long as its steps do
        if not steps:
            raise UsageError(RUN_IS_TOO_SHORT)
        return Scenario.of(steps)

    if any(step.at >= seconds for step in steps):
        raise UsageError(RUN_IS_TOO_SHORT)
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

    arguments: Options
    if isinstance(availability, Mapping):
        arguments = dict(availability)
    else:  # a bare number is the time limit after each heal
        arguments = {"within": availability, "after": HEAL}

    try:
        if not isinstance(arguments.get("clients"), str | None):
            arguments["clients"] = sorted(arguments["clients"])  # a list can be saved as JSON
        # Checking an empty history reveals bad arguments before any run has started.
        judge_availability([], Circumstances(clients=list(clients.hosts_by_client)), **arguments)
    except (TypeError, ValueError) as error:
        raise UsageError(f"Cannot use availability={availability!r}. {error}") from None
    return arguments
