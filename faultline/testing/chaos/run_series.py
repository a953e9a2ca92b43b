"""Play a series of scenarios under a workload, save each run, and shrink a failure."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import NamedTuple

from faultline.history.recording import clock
from faultline.testing.chaos.copies.pool import ClusterPool, Finished, Task
from faultline.testing.chaos.fault_choices import DEFAULT_KINDS, LINK_FAULTS
from faultline.testing.chaos.minimize import Minimizer, ScenarioFor, Shrunk
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.scenario import Planned, Scenario, fault_names, with_seeds
from faultline.testing.chaos.scenario_runner import PROBATION_SECONDS, Played
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural
from provision.inventory.schema import Inventory

#: How many runs in a row may be replaced because none of their faults had an effect.
REDRAWS = 5


class Plans(NamedTuple):
    """The source of a series of runs.

    - ``next``: plans another run, in which the faults with the given names must take effect.
    - ``requested``: the names of the faults that must take effect in at least one of the runs.
    - ``observe``: is told of each result, so that later plans can take it into account.
    """

    next: Callable[[frozenset[str]], Planned]
    requested: frozenset[str] = frozenset()
    observe: Callable[[Played], None] = lambda _: None


@dataclass(frozen=True)
class SavedRun:
    """A run and its directory.

    - ``number``: its place in the series, from 1. Runs may end in another order.
    - ``title``: a phrase such as "run 2 of 10 (seed 7)".
    - ``seconds``: how long the run took.
    - ``series_seconds``: how long the series had taken when the run ended.
    """

    played: Played
    seed: int | None
    path: Path
    number: int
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
    pool: ClusterPool, plans: Plans, runs: int, listener: Listener
) -> Generator[SavedRun]:
    """Play and save ``runs`` scenarios, and yield each run as it ends.

    The last run has to make up for the requested faults that have not taken effect by then. Raises
    CommandError if a run cannot start, or if its load fails.
    """
    __tracebackhide__ = True
    with listener.activity(0) as show:
        series = _Series(pool, plans, runs, listener, show)
        if plans.requested:  # the last run needs to know the results of all the others
            yield from series.play(range(1, runs))
            yield from series.play([runs])
        else:
            yield from series.play(range(1, runs + 1))


class _Series:
    def __init__(
        self, pool: ClusterPool, plans: Plans, runs: int, listener: Listener, show: Show
    ) -> None:
        self._pool = pool
        self._plans = plans
        self._runs = runs
        self._listener = listener
        self._show = show
        self._began = clock()
        self._untested = plans.requested
        self._shown_task: Task | None = None  # only one run at a time shows its progress

    def play(self, numbers: Sequence[int], redraws_left: int = REDRAWS) -> Iterator[SavedRun]:
        """Play the runs with these numbers, and then replace those that tested nothing."""
        __tracebackhide__ = True
        idle_numbers = []
        for run in self._pool.play_each(len(numbers), lambda index: self._task(numbers[index])):
            if run.task is self._shown_task:
                self._shown_task = None

            # A random run may only have drawn faults that the system never noticed.
            if run.played.is_idle and run.task.plan.seed is not None and redraws_left:
                idle_numbers.append(numbers[run.number])
                self._listener.say(
                    f"{run.task.title} does not count, because none of its faults had an effect"
                )
            else:
                yield self._save(run, numbers[run.number])

        if idle_numbers:
            yield from self.play(idle_numbers, redraws_left - 1)

    def _task(self, number: int) -> Task:
        plan = self._plans.next(self._untested if number == self._runs else frozenset())
        title = f"run {number} of {self._runs}"
        if plan.seed is not None:
            title += f" (seed {plan.seed})"
        if self._shown_task:
            return Task(plan, title)

        scenario = plan.scenario
        self._show(f"starting {title}, with {_faults(scenario)} in {scenario.seconds:.0f} s")
        self._shown_task = Task(plan, title, self._show)
        return self._shown_task

    def _save(self, run: Finished, number: int) -> SavedRun:
        """Save a run and learn from it. Raises the error of its load, if that failed."""
        __tracebackhide__ = True
        played = run.played
        seed = run.task.plan.seed
        title = run.task.title
        path = self._pool.workload.save(played, seed)
        if played.error:
            played.error.add_note(f"This happened in {title}, which is saved in {path}")
            raise played.error

        self._untested -= fault_names(
            outcome.step for outcome in played.steps if outcome.took_effect
        )
        self._plans.observe(played)
        return SavedRun(played, seed, path, number, title, run.seconds, clock() - self._began)


def _faults(scenario: Scenario) -> str:
    return plural(len(scenario.steps), "fault")


def shrink_run(
    pool: ClusterPool, run: SavedRun, seconds: float, pause: float, listener: Listener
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

        def replay_each(count: int, scenario_for: ScenarioFor) -> Iterator[Played]:
            __tracebackhide__ = True

            def task_for(index: int) -> Task | None:
                scenario = scenario_for(index)
                if scenario is None:
                    return None
                show(f"shrinking: retrying with {_faults(scenario)}")
                return Task(Planned(scenario), "a replay", probation=probation, is_replay=True)

            return (replay.played for replay in pool.play_each(count, task_for))

        shrunk = Minimizer(run.played, replay_each, pause).run(seconds)

    workload = pool.workload
    if shrunk.smallest is run.played:
        smallest_path = run.path
    else:
        smallest_path = workload.save(shrunk.smallest, run.seed)
    reported_path = workload.keep_smallest(shrunk.smallest.scenario, smallest_path, run.path)
    return replace(run, path=reported_path, shrunk=shrunk)
