"""Play schedules until one of them fails, shrink it, and save and report the result."""

from __future__ import annotations

import inspect
import itertools
import os
import secrets
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from faultline.chaos.chaos_commands import load_written, rehearse
from faultline.chaos.chaos_options import ChaosOptions
from faultline.chaos.scenario import NONE, Scenario, Step, parse_step, require_faults
from faultline.chaos.scenario_runner import SCENARIO
from faultline.chaos.search import leaders
from faultline.chaos.search.aiming import Schedules, kinds_of
from faultline.chaos.search.chaos_verdict import ORIGINAL, ChaosVerdict, Finding, conclude
from faultline.chaos.search.client_runs import Played, Player
from faultline.chaos.search.minimize import Minimizer
from faultline.chaos.search.swarm import Swarm
from faultline.dispatch.core_cluster import ForkingCluster
from faultline.faults.targets import CLIENT
from faultline.history.availability import AVAILABILITY, HEAL, judge_availability
from faultline.history.circumstances import Circumstances
from faultline.history.recording import LOG, clock
from faultline.runs.record_history import keep_history
from faultline.runs.run_folders import RunFolders
from faultline.tasks.command import Command, Error
from faultline.tasks.option_types import Duration
from faultline.testing.clients.block import ClientPlan
from faultline.testing.fixture_environment import current_test
from faultline.testing.saved_runs import run_name
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import plural
from provision.inventory.schema import Inventory
from provision.inventory.units import duration, one_of

#: The defaults, in seconds, for the length of a run and of a fault, and for shrinking.
RUN_SECONDS, INTERVAL, SHRINK_SECONDS = 20.0, 2.5, 180.0
#: The default number of runs, and how many runs in a row may be redrawn because nothing happened.
RUNS, REDRAWS = 10, 5


def search(
    inventory: Inventory,
    command: Command,
    clients: ClientPlan,
    shrink_for: Duration,
    options: dict[str, Any],
    arguments: Mapping[str, Any],
) -> ChaosVerdict:
    """Run `Cluster.chaos` with clients. ``options`` are the options of the chaos ``command``.

    ``arguments`` holds the arguments that a regression test must repeat. Raises CommandError if the
    test cannot start, or if a client fails.
    """
    __tracebackhide__ = True
    if all(options.get(key) is None for key in ("runs", "seed", "duration", "schedule", "replay")):
        options["runs"] = RUNS
    test = current_test()
    if test and test.replay:
        options, shrink_for = {"runs": options.get("runs"), "replay": test.replay}, None
    is_list = not isinstance(options.get("schedule"), str | os.PathLike | None)
    steps = options.pop("schedule") if is_list else None
    options = command.checked(options)
    for name in ("workload", "input"):
        if name in options:
            raise UsageError(f"{name} cannot be used with clients, which provide their own load.")
    if given := "schedule" if is_list else next(filter(options.get, ("schedule", "replay")), ""):
        fixed = ("seed", "faults", "interval", "intensity", "replay" if is_list else "duration")
        for name in filter(options.__contains__, fixed):
            raise UsageError(f"{name} cannot be used with {given}, which determines the faults.")
    if isinstance(shrink_for, timedelta):
        shrink_for = shrink_for.total_seconds()
    seconds = duration(0).optional("shrink_for", shrink_for, 0.0 if given else SHRINK_SECONDS)
    leader, setup = _function("leader", arguments), _function("setup", arguments)
    availability = _availability(arguments.get(AVAILABILITY), clients)
    player = Player(ForkingCluster(inventory.path), inventory, clients, leader, setup, availability)
    found = Search(inventory, _parse(options), player, steps, seconds).run()
    verdict = conclude(found, arguments, player.cluster)
    if test and verdict.run:  # pytest truncates values in assertions
        test.chaos_reports.append(str(verdict))
        test.runs.append(verdict.run)
    elif not verdict:
        LOG.warning("%s", verdict)
    return verdict


def _parse(options: dict[str, Any]) -> ChaosOptions:
    """Validate the options. Swarm testing has the negative seeds, which count downwards."""
    seed = str(options.pop("seed", -1 - secrets.randbelow(10**6)))
    parsed = ChaosOptions.parse(seed=seed.removeprefix("-"), **options)
    negated = range(-parsed.seeds.start, -parsed.seeds.stop, -1)
    return replace(parsed, seeds=negated) if seed.startswith("-") else parsed


def _function(name: str, arguments: Mapping[str, Any]) -> leaders.FindLeader | None:
    if (given := arguments.get(name)) is not None:
        try:
            inspect.signature(given).bind("host")
        except (TypeError, ValueError):
            raise Error(f"{name} must be a function that takes (host), got {given!r}.") from None
    return given


def _availability(given: Any, clients: ClientPlan) -> dict[str, Any]:
    """Return the arguments for `judge_availability`. Raises UsageError if they are invalid."""
    if given is None:
        return {}
    arguments = dict(given) if isinstance(given, Mapping) else {"within": given, "after": HEAL}
    try:
        if not isinstance(arguments.get("clients"), str | None):
            arguments["clients"] = sorted(arguments["clients"])
        judge_availability([], Circumstances(clients=[*clients.places]), **arguments)
    except (TypeError, ValueError) as error:
        raise UsageError(f"Cannot use availability={given!r}. {error}") from None
    return arguments


@dataclass(frozen=True)
class Search:
    """A chaos test with clients. ``steps`` is a schedule that was given as a list."""

    inventory: Inventory
    options: ChaosOptions
    player: Player
    steps: Iterable[Any] | None
    shrink_seconds: float

    def run(self) -> list[Finding]:
        """Play the runs until one is invalid, and return them all."""
        __tracebackhide__ = True
        if not self.inventory.programs:
            raise UsageError("Chaos with clients needs [[programs]] in the inventory.")
        written, planned = self._written(), self.options.seeds
        player = replace(self.player, is_strict=bool(written) and not self.options.replay)
        seeds, began, redrawn = itertools.count(planned.start, planned.step), clock(), 0
        found: list[Finding] = []
        with RunFolders(self.inventory.runs.folder).holding(self.inventory.runs.keep):
            while len(found) < len(planned):
                scenario = written or self._draw(drawn := next(seeds))
                seed = None if written else drawn
                title = f"run {len(found) + 1} of {len(planned)}"
                title += "" if seed is None else f" (seed {seed})"
                try:
                    played = player.play(scenario)
                except Error as error:
                    error.add_note(f"This happened in {title}.")
                    raise
                # A swarm may pick only faults that this system never notices.
                if played.is_idle and (seed or 0) < 0 and redrawn < REDRAWS:
                    _say(f"{title} does not count, because none of its faults had an effect")
                    redrawn += 1
                    continue
                path, redrawn = self._save(played, seed), 0
                if played.error:
                    played.error.add_note(f"This happened in {title}, which is saved in {path}")
                    raise played.error
                _say(f"{title} is {played.verdict.verdict}, saved in {path}")
                story = f"{title.capitalize()} was {played.verdict.verdict}"
                story += f", {clock() - began:.0f} s into the search."
                found.append(Finding(scenario, played.verdict, seed, path, story, played.missed))
                if played.is_invalid:
                    found[-1] = self._shrink(found[-1], played, player)
                    break
        return found

    def _draw(self, seed: int) -> Scenario:
        options, kinds = self.options, kinds_of(self.inventory)
        require_faults(self.inventory, options.faults)
        settings = Schedules(
            self.inventory,
            [kinds[one_of(*kinds).option("faults", name)] for name in options.faults or kinds],
            options.seconds or RUN_SECONDS,
            options.interval or INTERVAL,
            options.intensity,
            has_leader=bool(self.player.leader),
        )
        if seed >= 0:
            return settings.draw(seed)
        # An outage can only exceed its limit if nothing else happens for longer than that.
        wanted = self.player.availability
        rest = wanted["within"] + 1 if wanted else 0
        return Swarm(settings, seed, rest, 0 if wanted.get("after") == HEAL else rest).draw()

    def _written(self) -> Scenario | None:
        """Return the given schedule, if there is one. Raises UsageError if a step is invalid."""
        name = self.options.schedule or self.options.replay or "schedule"
        if self.steps is not None:
            scenario = _listed(self.steps, self.options.seconds)
        elif self.options.schedule or self.options.replay:
            scenario = load_written(self.inventory, self.options, [NONE], clients=True)
        else:
            return None
        for step in () if self.player.leader else scenario.steps:
            if role := leaders.ROLE.search(step.run):
                raise UsageError(f"{name} uses {role[0]}, so it needs the `leader` function.")
        hosts = leaders.candidates(self.inventory)
        trial = tuple(  # faults cannot be tried on clients that are not running yet
            Step(0, "heal")
            if any(map(CLIENT.fullmatch, step.words))
            else leaders.resolved(step, hosts)
            for step in scenario.steps
        )
        rehearse(str(self.inventory.path), replace(scenario, steps=trial), name)
        return scenario

    def _shrink(self, found: Finding, played: Played, player: Player) -> Finding:
        """Shrink a failure. Its run directory replaces the original one, and contains it."""
        __tracebackhide__ = True
        if not (self.options.shrinks and (seconds := self.shrink_seconds)):
            return found
        _say(f"shrinking {plural(len(played.scenario.steps), 'fault')} for up to {seconds:g} s")
        player = replace(player, probation=0) if played.verdict.witness else player  # saves time
        minimizer = Minimizer(played, player.play, self.options.interval or INTERVAL)
        minimizer.run(seconds)
        smallest, path, seed = minimizer.smallest, found.path, found.seed
        if smallest is not played:
            path = self._save(smallest, seed)
            with RunFolders(self.inventory.runs.folder).as_owner():
                found.path.rename(path / ORIGINAL)
        story = f"{found.story} {minimizer.summary(len(played.scenario.steps))}".strip()
        shrunk = Finding(smallest.scenario, smallest.verdict, seed, path, story, smallest.missed)
        return shrunk._replace(replays=minimizer.replays, error=minimizer.error)

    def _save(self, played: Played, seed: int | None) -> Path:
        name, test = run_name(self.player.clients.function), current_test()
        files = {**played.logs, SCENARIO: played.scenario.dump()}
        return keep_history(
            self.inventory, name, played.operations, played.verdict, files,
            seed=seed, test=test.test if test else "", availability=self.player.availability,
        )  # fmt: skip


def _listed(pairs: Iterable[Any], seconds: float | None) -> Scenario:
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


def _say(text: str) -> None:
    """Show progress, which `pytest -s` displays while the test runs."""
    sys.stderr.write(f"faultline: {text}\n")
