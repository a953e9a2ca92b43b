"""Play schedules until one of them fails, shrink it, and save and report the result."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from cgroups.common.wording import plural
from faultline.chaos.chaos_commands import load_written, rehearse
from faultline.chaos.chaos_options import ChaosOptions
from faultline.chaos.scenario import NONE, Scenario, Step, parse_step, require_faults
from faultline.chaos.scenario_runner import SCENARIO
from faultline.chaos.search import leaders
from faultline.chaos.search.aiming import Schedules, kinds_of
from faultline.chaos.search.chaos_verdict import ORIGINAL, ChaosVerdict, Finding, conclude
from faultline.chaos.search.client_runs import Played, Player
from faultline.chaos.search.minimize import Minimizer
from faultline.dispatch.core_cluster import ForkingCluster
from faultline.faults.targets import CLIENT
from faultline.history.recording import LOG, clock
from faultline.runs.record_history import keep_history
from faultline.runs.run_folders import RunFolders
from faultline.tasks.command import Command, Error
from faultline.tasks.option_types import Duration
from faultline.testing.clients.block import ClientPlan
from faultline.testing.fixture_environment import current_test
from faultline.testing.saved_runs import run_name
from provision.inventory.schema import Inventory
from provision.inventory.units import duration, one_of
from provision.reporting.exit_codes import UsageError

#: The defaults, in seconds, for the length of a run and of a fault, and for shrinking.
RUN_SECONDS, INTERVAL, SHRINK_SECONDS = 20.0, 2.5, 180.0


def search(
    inventory: Inventory,
    command: Command,
    clients: ClientPlan,
    leader: leaders.FindLeader | None,
    shrink_for: Duration,
    options: dict[str, Any],
    arguments: Mapping[str, object],
) -> ChaosVerdict:
    """Run `Cluster.chaos` with clients. ``options`` are the options of the chaos ``command``.

    ``arguments`` holds the arguments that a regression test must repeat. Raises CommandError if the
    test cannot start, or if a client fails.
    """
    __tracebackhide__ = True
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
    found = Search(inventory, ChaosOptions.parse(**options), clients, leader, steps, seconds).run()
    verdict = conclude(found, arguments, ForkingCluster(inventory.path))
    if test and verdict.run:  # pytest truncates values in assertions
        test.chaos_reports.append(str(verdict))
        test.runs.append(verdict.run)
    elif not verdict:
        LOG.warning("%s", verdict)
    return verdict


@dataclass(frozen=True)
class Search:
    """A chaos test with clients. ``steps`` is a schedule that was given as a list."""

    inventory: Inventory
    options: ChaosOptions
    clients: ClientPlan
    leader: leaders.FindLeader | None
    steps: Iterable[Any] | None
    shrink_seconds: float

    def run(self) -> list[Finding]:
        """Play the runs until one is invalid, and return them all."""
        __tracebackhide__ = True
        inventory, cluster = self.inventory, ForkingCluster(self.inventory.path)
        if not inventory.programs:
            raise UsageError("Chaos with clients needs [[programs]] in the inventory.")
        written = self._written()
        draw = self._schedules().draw if written is None else lambda _: written
        watch = self.leader and leaders.watching(cluster, inventory, self.clients, self.leader)
        found: list[Finding] = []
        began = clock()
        with self._folders.holding(inventory.runs.keep), watch or nullcontext() as watched:
            is_strict = bool(written) and not self.options.replay
            player = Player(cluster, inventory, self.clients, watched, is_strict)
            for number, drawn in enumerate(self.options.seeds, 1):
                seed = None if written else drawn
                title = f"run {number} of {len(self.options.seeds)}"
                title += "" if seed is None else f" (seed {seed})"
                try:
                    played = player.play(draw(drawn))
                except Error as error:
                    error.add_note(f"This happened in {title}.")
                    raise
                path = self._save(played, seed)
                if played.error:
                    played.error.add_note(f"This happened in {title}, which is saved in {path}")
                    raise played.error
                _say(f"{title} is {played.verdict.verdict}, saved in {path}")
                story = f"{title.capitalize()} was {played.verdict.verdict}"
                story += f", {clock() - began:.0f} s into the search."
                found.append(Finding.of(played, seed, path, story))
                if played.is_invalid:
                    found[-1] = self._shrink(found[-1], played, player)
                    break
        return found

    @property
    def _folders(self) -> RunFolders:
        return RunFolders(self.inventory.runs.folder)

    def _schedules(self) -> Schedules:
        options, kinds = self.options, kinds_of(self.inventory)
        require_faults(self.inventory, options.faults)
        return Schedules(
            self.inventory,
            [kinds[one_of(*kinds).option("faults", name)] for name in options.faults or kinds],
            options.seconds or RUN_SECONDS,
            options.interval or INTERVAL,
            options.intensity,
            has_leader=bool(self.leader),
        )

    def _written(self) -> Scenario | None:
        """Return the given schedule, if there is one. Raises UsageError if a step is invalid."""
        name = self.options.schedule or self.options.replay or "schedule"
        if self.steps is not None:
            scenario = _listed(self.steps, self.options.seconds)
        elif self.options.schedule or self.options.replay:
            scenario = load_written(self.inventory, self.options, [NONE], clients=True)
        else:
            return None
        for step in () if self.leader else scenario.steps:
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
        minimizer = Minimizer(played, player.play, self.options.interval or INTERVAL)
        minimizer.run(seconds)
        smallest, path = minimizer.smallest, found.path
        if smallest is not played:
            path = self._save(smallest, found.seed)
            with self._folders.as_owner():
                found.path.rename(path / ORIGINAL)
        story = f"{found.story} {minimizer.summary(len(played.scenario.steps))}"
        shrunk = Finding.of(smallest, found.seed, path, story)
        return shrunk._replace(replays=minimizer.replays, error=minimizer.error)

    def _save(self, played: Played, seed: int | None) -> Path:
        name, test = run_name(self.clients.function), current_test()
        files = {**played.logs, SCENARIO: played.scenario.dump()}
        return keep_history(
            self.inventory, name, played.operations, played.verdict, files,
            seed=seed, test=test.test if test else "",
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
