"""Play one scenario after another under a workload, save each run, and shrink a failure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import NamedTuple

from faultline.history.recording import clock
from faultline.testing.chaos.fault_choices import DEFAULT_KINDS, LINK_FAULTS
from faultline.testing.chaos.minimize import Minimizer, Shrunk
from faultline.testing.chaos.scenario import Planned, Scenario, fault_names, with_seeds
from faultline.testing.chaos.scenario_runner import PROBATION_SECONDS, Played, Workload, play
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural
from provision.inventory.schema import Inventory

#: How many runs in a row may be replaced because none of their faults had an effect.
REDRAWS = 5


class Plans(NamedTuple):
    """The source of a series of runs.

    - ``next``: plans another run, in which the faults with the given names must take effect.
    - ``requested``: the names of the faults that must take effect in at least one of the runs.
    """

    next: Callable[[frozenset[str]], Planned]
    requested: frozenset[str] = frozenset()


@dataclass(frozen=True)
class SavedRun:
    """A run and its directory.

    - ``title``: a phrase such as "run 2 of 10 (seed 7)".
    - ``seconds``: how long the run took.
    - ``series_seconds``: how long the series had taken when the run ended.
    """

    played: Played
    seed: int | None
    path: Path
    title: str
    seconds: float
    series_seconds: float
    shrunk: Shrunk | None = None

    @property
    def smallest(self) -> Played:
        """The result of shrinking the run, or else the run itself."""
        return self.shrunk.smallest if self.shrunk else self.played

    @property
    def replays(self) -> Sequence[str]:
        """The verdict of each replay of the smallest scenario."""
        return self.shrunk.replays if self.shrunk else ()


def repeating(written: Scenario, inventory: Inventory, *, is_replay: bool) -> Plans:
    """Plan runs of a written scenario. Any seeds that it leaves open differ for each run.

    Every step that the user wrote must take effect. A replayed step may have been random, so a
    replay only requires the faults that are never drawn unless the user names them.
    """
    rng = Random()  # noqa: S311 - not used for security

    def plan(required: frozenset[str]) -> Planned:
        scenario = with_seeds(written, inventory, rng)
        return Planned(scenario, is_strict=not is_replay, required=required)

    if not is_replay:
        return Plans(plan)
    default_names = {kind.drawn_as for kind in (*DEFAULT_KINDS, *LINK_FAULTS)}
    return Plans(plan, requested=fault_names(written.steps) - default_names)


def play_series(
    workload: Workload, plans: Plans, runs: int, listener: Listener
) -> Iterator[SavedRun]:
    """Play and save ``runs`` scenarios, and yield each run as it ends.

    The last run has to make up for the requested faults that have not taken effect by then. Raises
    CommandError if a run cannot start, or if its load fails.
    """
    __tracebackhide__ = True
    series_began = clock()
    untested = plans.requested
    for number in range(1, runs + 1):
        required = untested if number == runs else frozenset()
        for redraws_left in range(REDRAWS, -1, -1):
            plan = plans.next(required)
            title = f"run {number} of {runs}"
            if plan.seed is not None:
                title += f" (seed {plan.seed})"
            began = clock()
            played = _play_with_progress(workload, plan, title, listener)

            # A random run may only have drawn faults that the system never noticed.
            if not (played.is_idle and plan.seed is not None and redraws_left):
                break
            listener.say(f"{title} does not count, because none of its faults had an effect")

        untested -= fault_names(outcome.step for outcome in played.steps if outcome.took_effect)
        path = workload.save(played, plan.seed)
        if played.error:
            played.error.add_note(f"This happened in {title}, which is saved in {path}")
            raise played.error
        ended = clock()
        yield SavedRun(played, plan.seed, path, title, ended - began, ended - series_began)


def _play_with_progress(
    workload: Workload, plan: Planned, title: str, listener: Listener
) -> Played:
    __tracebackhide__ = True
    with listener.activity(0) as show:
        show(f"starting {title}, with {_faults(plan.scenario)} in {plan.scenario.seconds:.0f} s")
        try:
            return play(workload, plan, show)
        except CommandError as error:
            error.add_note(f"This happened in {title}.")
            raise


def _faults(scenario: Scenario) -> str:
    return plural(len(scenario.steps), "fault")


def shrink_run(
    workload: Workload, run: SavedRun, seconds: float, pause: float, listener: Listener
) -> SavedRun:
    """Shrink an invalid run for up to ``seconds``, and save the result.

    ``pause`` is the longest time without a fault that the scenario needs, in seconds.
    """
    __tracebackhide__ = True
    if not seconds or not run.played.is_repeatable:
        return run

    listener.say(f"shrinking {_faults(run.played.scenario)} for up to {seconds:g} s")
    # Probation only reveals a crash, so it would be wasted on a violation in the history.
    probation = PROBATION_SECONDS if run.played.may_have_crashed else 0.0
    with listener.activity(0) as show:

        def replay(scenario: Scenario) -> Played:
            __tracebackhide__ = True
            show(f"shrinking: retrying with {_faults(scenario)}")
            return play(workload, Planned(scenario), lambda _: None, probation)

        shrunk = Minimizer(run.played, replay, pause).run(seconds)

    if shrunk.smallest is run.played:
        smallest_path = run.path
    else:
        smallest_path = workload.save(shrunk.smallest, run.seed)
    reported_path = workload.keep_smallest(shrunk.smallest.scenario, smallest_path, run.path)
    return replace(run, path=reported_path, shrunk=shrunk)
