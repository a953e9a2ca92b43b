"""Validate the arguments of `chaos(clients=...)`."""

from __future__ import annotations

import inspect
import os
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

from faultline.cluster.commands.command import Command, Error, Options
from faultline.cluster.commands.option_types import Duration
from faultline.cluster.faults.targets import CLIENT
from faultline.history.availability import HEAL, judge_availability
from faultline.history.circumstances import Circumstances
from faultline.history.modeling.model_runner import Model, ModelClass
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.roles import ROLE, candidates, resolved
from faultline.testing.chaos.scenario import NONE, ON_ACK, Scenario, Step, parse_step
from faultline.testing.chaos.search import leaders
from faultline.testing.chaos.search.client_runs import Setup
from faultline.testing.chaos.search.user_check import Check
from faultline.testing.chaos.written_scenarios import load_written, rehearse
from faultline.testing.clients.block import ClientPlan
from faultline.testing.clients.client_process import ClientHistory, Host
from faultline.testing.fixture_environment import current_test
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The default number of runs, unless one of the options for a single run is set.
RUNS = 30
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
        requested = _with_default_runs(options)
        test = current_test()
        if test and test.replay:  # --faultline-replay overrides what the test asks for
            replay_options = {name: requested.get(name) for name in ("runs", "jobs")}
            replay_options["replay"] = test.replay
            return cls._validate(command, replay_options, shrink_for=None)
        return cls._validate(command, requested, shrink_for)

    @classmethod
    def _validate(cls, command: Command, options: Options, shrink_for: Duration) -> SearchOptions:
        # The command only accepts a name or a path as its schedule, so a list is checked later.
        is_listed = not isinstance(options.get("schedule"), str | os.PathLike | None)
        command_options = dict(options)
        if is_listed:
            del command_options["schedule"]

        validated = command.validate_options(command_options)
        _reject_conflicts(validated, is_listed=is_listed)
        chaos = ChaosOptions.parse(**validated)
        listed = _listed_scenario(options["schedule"], chaos.seconds) if is_listed else None

        is_written = is_listed or chaos.schedule or chaos.replay
        shrink_seconds = _shrink_seconds(shrink_for, default=0 if is_written else SHRINK_SECONDS)
        return cls(chaos, listed, shrink_seconds if chaos.shrinks else 0)

    def written_scenario(self, inventory: Inventory, *, has_leader: bool) -> Scenario | None:
        """Return the user's schedule, if there is one. Raises UsageError if a step is invalid."""
        scenario = self.listed or load_written(inventory, self.chaos, [NONE], clients=True)
        if not scenario:
            return None
        name = self.chaos.schedule or self.chaos.replay or "schedule"
        for step in scenario.steps:
            role = ROLE.search(step.run)
            if role and not has_leader:
                raise UsageError(f"{name} uses {role[0]}, so it needs the `leader` function.")

        stand_ins = [_stand_in(step, inventory) for step in scenario.steps]
        rehearse(str(inventory.path), stand_ins, name)
        return scenario


def _with_default_runs(options: Options) -> Options:
    """Return the options with the default number of runs, unless they describe a single run."""
    is_single_run = any(options.get(name) is not None for name in SINGLE_RUN_OPTIONS)
    if is_single_run or options.get("runs") is not None:
        return options
    return {**options, "runs": RUNS}


def _shrink_seconds(shrink_for: Duration, default: float) -> float:
    """Convert the `shrink_for` argument to seconds. Raises UsageError if it is invalid."""
    if isinstance(shrink_for, timedelta):
        shrink_for = shrink_for.total_seconds()
    return duration(0).optional("shrink_for", shrink_for, default)


def _stand_in(step: Step, inventory: Inventory) -> Step:
    """Return a version of a step that can be tried before there are any clients or a leader."""
    if any(CLIENT.fullmatch(word) for word in step.words):
        return Step(step.at, f"heal {ON_ACK} write" if step.event else "heal")
    return resolved(step, candidates(inventory))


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


def _listed_scenario(pairs: Iterable[object], seconds: float | None) -> Scenario:
    """Convert (seconds, command) pairs to a scenario. Raises UsageError if they are invalid.

    If ``seconds`` is None, the scenario lasts as long as its steps do.
    """
    steps = [_listed_step(pair, number) for number, pair in enumerate(pairs, 1)]
    if seconds is None:
        if not steps:  # the run would take no time at all
            raise UsageError(RUN_IS_TOO_SHORT)
        return Scenario.of(steps)

    if any(step.at >= seconds for step in steps):
        raise UsageError(RUN_IS_TOO_SHORT)
    return Scenario(NONE, seconds, tuple(steps))


def _listed_step(pair: object, number: int) -> Step:
    """Convert a (seconds, command) pair to a step. Raises UsageError if it is invalid."""
    location = f"schedule, step {number}"
    match pair:
        case [at, str(run)]:
            return parse_step({"at": at, "run": run}, location)
        case _:
            raise UsageError(
                f'{location}: Expected a pair such as (1, "kill --host h2"), got {pair!r}.'
            )


def validated_leader(function: Any) -> leaders.FindLeader | None:
    """Return the argument `leader`. Raises Error unless it is None or a function of one host."""
    if function is not None and not _takes(function, "host"):
        raise Error(f"leader must be a function that takes (host), got {function!r}.")
    checked: leaders.FindLeader | None = function
    return checked


def validated_setup(function: Any) -> Setup | None:
    """Return the argument `setup` as a function of (history, host). Raises Error if it is invalid.

    A function that can do with one argument only gets the host, even if it accepts a second.
    """
    if function is None:
        return None
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Error("setup cannot be a generator, because its body would not run. Remove `yield`.")

    if _takes(function, "host"):
        return partial(_call_with_host, function)
    if not _takes(function, "history", "host"):
        raise Error(
            f"setup must be a function that takes (host) or (history, host), got {function!r}."
        )
    checked: Setup = function
    return checked


def _call_with_host(function: Callable[[Host], object], _: ClientHistory, host: Host) -> object:
    return function(host)


def validated_model(model: Any) -> ModelClass | None:
    """Return the argument `model`. Raises ModelError unless it is None or a usable class."""
    if model is not None:
        Model(model)
    checked: ModelClass | None = model
    return checked


def validated_check(function: Any) -> Check | None:
    """Return the argument `check`. Raises Error unless it is None or a function of a history."""
    if function is None:
        return None
    if isinstance(function, type):
        raise Error(
            f"check must be a function, got the class {function.__qualname__}."
            " If it is a model, pass it as `model`."
        )
    if not _takes(function, "history"):
        raise Error(f"check must be a function that takes (history), got {function!r}.")

    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise Error("check cannot be async, because its body would not run. Use a plain `def`.")
    if inspect.isgeneratorfunction(function):
        raise Error(
            "check cannot be a generator, because its body would not run."
            " Use `assert` instead of `yield`."
        )
    checked: Check = function
    return checked


def _takes(function: Any, *parameters: str) -> bool:
    """Return True if a function can be called with one argument for each of ``parameters``."""
    try:
        inspect.signature(function, annotation_format=Format.STRING).bind(*parameters)
    except TypeError, ValueError:
        return False
    return True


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
