"""Try a test's plans in order, and explain the first one that fails."""

from __future__ import annotations

import gc
import mmap
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count, islice, takewhile

from faultline.course.grader.sandbox.sandbox_messages import Search, Task
from faultline.course.grader.sandbox.search.actions import (
    Action,
    Verb,
    format_schedule,
    parse_schedule,
)
from faultline.course.grader.sandbox.search.schedules.schedule_shrinking import shrink
from faultline.course.grader.sandbox.search.schedules.scripts import replay
from faultline.course.grader.sandbox.search.schedules.search_strategies import (
    RACES_PER_SCHEDULE,
    Stage,
    strategy_for,
)
from faultline.course.grader.sandbox.search.search_settings import LANES
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Hang, Unsearchable
from faultline.course.grader.sandbox.search.stories.step_recorder import StepRecorder
from faultline.course.grader.sandbox.search.stories.story import tell
from faultline.course.grader.sandbox.search.worlds.world import Plan, Setup, World
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: More plans than any test has, apart from its random ones.
MAX_SYSTEMATIC_PLANS = 100_000
#: The worlds in which to run a plan, by whether they are patient.
QUICKLY = (False,)
PATIENTLY = (True,)
QUICKLY_THEN_PATIENTLY = (False, True)
#: The most actions to name when --replay skips some.
MAX_SKIPPED_NAMES = 10
#: --replay cannot be empty, so a schedule without actions is printed as one that has no effect.
EMPTY_SCHEDULE = [Action("h1", Verb.REPAIR_LAST)]


class Scoreboard:
    """Which plans have passed, in memory that is shared with the lanes that are forked later."""

    def __init__(self, task: Task) -> None:
        random_plans = (1 + RACES_PER_SCHEDULE) * task.schedules
        self._passed = mmap.mmap(-1, random_plans + MAX_SYSTEMATIC_PLANS)
        self._is_closed = mmap.mmap(-1, 1)

    def mark_passed(self, number: int) -> None:
        self._passed[number] = 1

    def has_passed(self, number: int) -> bool:
        return bool(self._passed[number])

    def close(self) -> None:
        """Tell the other lanes to stop."""
        self._is_closed[0] = 1

    @property
    def is_closed(self) -> bool:
        return bool(self._is_closed[0])


@dataclass(frozen=True)
class Trial:
    """A plan, its position among all plans, and the stage that it belongs to."""

    number: int
    stage: Stage
    plan: Plan


class Searcher:
    """Searches in one lane."""

    def __init__(self, task: Task, setup: Setup, scoreboard: Scoreboard) -> None:
        self._task = task
        self._setup = setup
        self._scoreboard = scoreboard
        self._deadline = time.monotonic() + task.seconds
        self._has_hung = False
        self._tried: Counter[str] = Counter()
        #: The plans of each stage that has been reached. Listing them takes many rehearsals.
        self._plans: dict[str, list[Plan]] = {}

    def run_share(self, lane: int) -> None:
        """Run this lane's share of the plans, until any lane finds one that does not pass."""
        shared_stages = takewhile(lambda stage: not stage.runs_alone, self._stages())
        try:
            for trial in islice(self._trials(shared_stages), lane, None, LANES):
                should_stop = self._scoreboard.is_closed or self._is_out_of_time()
                if should_stop or self._failing_actions(trial.plan) is not None:
                    self._scoreboard.close()
                    return
                self._scoreboard.mark_passed(trial.number)
        except Unsearchable:
            self._scoreboard.close()

    def conclude(self) -> Search:
        """Run the plans that have not passed yet, and return the verdict.

        The first plan that fails is reported, so that the result does not depend on timing.
        """
        skipped: dict[int, Action] = {}
        try:
            skipped = self._skipped_actions()
            result = self._first_failure()
        except Unsearchable as reason:
            result = _unknown(f"The submission cannot be searched, because it {reason}.")

        result["covered"] = _coverage(self._tried)
        if skipped:
            result["covered"] += f" {_describe_skipped(skipped)}"
        return result

    def _skipped_actions(self) -> dict[int, Action]:
        """Return the actions in --replay that are impossible, by their positions from 1."""
        skipped = {}

        def replay_and_watch(world: World) -> None:
            for position, action in enumerate(parse_schedule(self._task.replay), 1):
                skipped_before = len(world.skipped)
                world.act(action)
                if len(world.skipped) > skipped_before:
                    skipped[position] = action

        if self._task.replay:
            self._rehearse(replay_and_watch)
        return skipped

    def _first_failure(self) -> Search:
        for trial in self._trials(self._stages()):
            has_passed = self._scoreboard.has_passed(trial.number)
            if not has_passed and self._is_out_of_time():
                return _unknown("The search ran out of time. Try a longer --timeout.")

            self._tried[trial.stage.description] += 1
            if has_passed:
                continue
            if (actions := self._failing_actions(trial.plan)) is not None:
                is_first = trial.number == 0
                return self._explain(actions if is_first else self._shrink(actions), is_first)

        if self._task.replay:
            return _unknown("This schedule passes. Leave out --replay to try the others.")
        return Search(result="correct", cause="", covered="")

    def _stages(self) -> Iterator[Stage]:
        if self._task.replay:
            yield Stage("from --replay", [partial(replay, parse_schedule(self._task.replay))])
        else:
            yield from strategy_for(self._task).stages(self._task, self._rehearse)

    def _trials(self, stages: Iterable[Stage]) -> Iterator[Trial]:
        numbers = count()
        for stage in stages:
            for plan in self._plans_of(stage):
                yield Trial(next(numbers), stage, plan)

    def _plans_of(self, stage: Stage) -> Iterable[Plan]:
        if stage.may_be_huge:
            return stage.plans
        if stage.description not in self._plans:
            self._plans[stage.description] = list(stage.plans)
        return self._plans[stage.description]

    def _is_out_of_time(self) -> bool:
        return time.monotonic() > self._deadline

    def _rehearse(self, plan: Plan) -> World:
        with self._setup.new_world() as world:
            world.run(plan, finish=False)
        return world

    def _failing_actions(
        self, plan: Plan, worlds: Sequence[bool] = QUICKLY_THEN_PATIENTLY
    ) -> list[Action] | None:
        """Return the actions that a plan takes if it fails in every world, and otherwise None."""
        for is_patient in worlds:
            gc.collect()
            with self._setup.new_world(is_patient=is_patient) as world:
                failure = world.run(plan)
            if not failure:
                return None

            self._has_hung |= isinstance(failure, Hang)
            if self._has_hung:
                break
            plan = partial(replay, world.actions)
        return world.actions

    def _shrink(self, actions: list[Action]) -> list[Action]:
        def fails(worlds: Sequence[bool], plan: Plan) -> list[Action] | None:
            if self._has_hung or self._is_out_of_time():
                return None
            return self._failing_actions(plan, worlds)

        def shrink_in(worlds: Sequence[bool]) -> list[Action]:
            return shrink(actions, lambda candidate: fails(worlds, partial(replay, candidate)))

        simplest = next(self._trials(self._stages()))  # it has passed before
        if fails(PATIENTLY, simplest.plan) is not None:
            raise Unsearchable("keeps state outside of Redis from one schedule to the next")

        # Shrinking quickly may end at a schedule that only fails for lack of patience.
        shortest = shrink_in(QUICKLY)
        return fails(PATIENTLY, partial(replay, shortest)) or shrink_in(QUICKLY_THEN_PATIENTLY)

    def _explain(self, actions: list[Action], is_first: bool) -> Search:
        recorder = StepRecorder(self._setup)
        with recorder.world as world:
            failure = world.run(partial(replay, actions))
            if not failure:
                raise Unsearchable("failed once, but not when the same schedule ran again")

            is_simplest = is_first and not self._task.replay
            if is_simplest and not failure.args and world.has_wrong_words():
                raise Unsearchable("does not count the right words. Fix the words test first")

            output = "\n".join(world.system.output)
            story = tell(recorder, failure)
            return Search(
                result="wrong",
                cause=story.cause,
                covered="",
                output=output,
                expected=story.expected,
                schedule=format_schedule(actions or EMPTY_SCHEDULE),
                steps=story.steps,
            )


def _unknown(cause: str) -> Search:
    return Search(result="unknown", cause=cause, covered="")


def _describe_skipped(skipped: dict[int, Action]) -> str:
    names = [f"{action} (number {position})" for position, action in skipped.items()]
    if len(names) > MAX_SKIPPED_NAMES:
        names[MAX_SKIPPED_NAMES:] = [f"{len(names) - MAX_SKIPPED_NAMES:,} more"]

    actions = plural(len(skipped), "action that was", "actions that were")
    return f"Skipped {actions} not possible at that point: {format_list(names)}."


def _coverage(tried: Counter[str]) -> str:
    total = plural(tried.total(), "schedule")
    if not tried:
        return f"Tried {total}."

    stages = format_list(f"{number:,} {description}" for description, number in tried.items())
    return f"Tried {total}: {stages}."
