"""Run the search in the submission's interpreter. launcher.py provides its settings.

The result is a `Search`, which is written to the file that is open as standard input.
"""

from __future__ import annotations

import gc
import json
import mmap
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import islice
from pathlib import Path

from redis import ResponseError

from faultline.course.grader.sandbox.lab_tests import SEARCH
from faultline.course.grader.sandbox.sandbox_messages import Search, Task
from faultline.course.grader.sandbox.search import identities, schedules, stdlib_patches
from faultline.course.grader.sandbox.search.clock import Clock
from faultline.course.grader.sandbox.search.schedules import FAULT_FREE, Plan, play
from faultline.course.grader.sandbox.search.servers import Server
from faultline.course.grader.sandbox.search.simulated_processes import HOME, Hang, Unsearchable
from faultline.course.grader.sandbox.search.story import NarratedWorld
from faultline.course.grader.sandbox.search.world import Setup, World
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural


class Searcher:
    """Tries a task's plans. ``passed`` has a flag for each, and a last one to end `run_share`."""

    def __init__(self, task: Task, setup: Setup, passed: mmap.mmap) -> None:
        self._task, self._setup, self._passed = task, setup, passed
        self._deadline = time.monotonic() + task.seconds
        self._has_hung = False

    def _plans(self) -> Iterator[tuple[str, Plan]]:
        task = self._task
        if task.replay:
            yield "from --replay", partial(play, task.replay)
            return
        for script in FAULT_FREE[: None if (task.fault, task.lab) == (SEARCH, 5) else 1]:
            yield "without faults", partial(play, script)
        for plan in schedules.single_faults(task.fault, task.lab, self._rehearse):
            yield "with a single fault at each step", plan
        for plan in schedules.two_rounds() if (task.fault, task.lab) == (SEARCH, 5) else ():
            yield "with two partitions", plan
        for number in range(task.schedules if task.fault == SEARCH else 0):
            plan = partial(schedules.at_random, f"{task.seed} {number}")
            yield f"at random (seed {task.seed})", plan

    def _rehearse(self, plan: Plan) -> World:
        with World(self._setup) as world:
            world.run(plan, finish=False)
        return world

    def _failing(self, plan: Plan, patience: tuple[bool, ...] = (False, True)) -> list[str] | None:
        """Return the actions that a plan takes if it fails in every world, and otherwise None."""
        for is_patient in patience:
            gc.collect()
            with World(self._setup, is_patient=is_patient) as world:
                if not (failure := world.run(plan)):
                    return None
            self._has_hung |= isinstance(failure, Hang)
            plan = partial(play, ",".join(world.actions))
            if self._has_hung:
                break
        return world.actions

    def run_share(self, lane: int) -> None:
        """Run every other plan, until either process finds one that does not pass."""
        with suppress(Unsearchable):
            for number, (_, plan) in islice(enumerate(self._plans()), lane, None, 2):
                is_over = self._passed[-1] or time.monotonic() > self._deadline
                if is_over or self._failing(plan) is not None:
                    break
                self._passed[number] = 1
            else:
                return
        self._passed[-1] = 1

    def search(self) -> Search:
        """Report the first plan that fails, so that the result does not depend on timing."""
        tried: Counter[str] = Counter()
        result = Search(result="correct", cause="", covered="")
        try:
            for number, (kind, plan) in enumerate(self._plans()):
                if not self._passed[number] and time.monotonic() > self._deadline:
                    result["cause"] = "The search ran out of time. Try a longer --timeout."
                    break
                tried[kind] += 1
                if not self._passed[number] and (actions := self._failing(plan)) is not None:
                    result = self._explain(self._shrink(actions) if number else actions, number)
                    break
        except Unsearchable as reason:
            result["cause"] = f"The submission cannot be searched, because it {reason}."
        if self._task.replay and not result["cause"]:
            result["cause"] = "This schedule passes. Leave out --replay to try the others."
        if result["cause"] and "steps" not in result:
            result["result"] = "unknown"
        kinds = format_list(f"{number:,} {kind}" for kind, number in tried.items())
        result["covered"] = f"Tried {plural(tried.total(), 'schedule')}{': ' * bool(kinds)}{kinds}."
        return result

    def _shrink(self, actions: list[str]) -> list[str]:
        def fails(patience: tuple[bool, ...], candidate: list[str]) -> list[str] | None:
            is_late = self._has_hung or time.monotonic() > self._deadline
            return None if is_late else self._failing(partial(play, ",".join(candidate)), patience)

        if fails((True,), [FAULT_FREE[0]]) is not None:
            raise Unsearchable("keeps state outside of Redis from one schedule to the next")
        shortest = schedules.shrink(actions, partial(fails, (False,)))
        return fails((True,), shortest) or schedules.shrink(actions, partial(fails, (False, True)))

    def _explain(self, actions: list[str], number: int) -> Search:
        schedule = ",".join(actions) or "h1:last"
        with NarratedWorld(self._setup) as world:
            if not (failure := world.run(partial(play, schedule))):
                raise Unsearchable("failed once, but not when the same schedule ran again")
            words = {word for counts in world.replicas.values() for word in counts}
            is_simplest = not (number or failure.args or self._task.replay)
            if is_simplest and words != world.expected().keys() and (words or self._task.lab == 2):
                raise Unsearchable("does not count the right words. Fix the words test first")
            return Search(
                result="wrong", cause=str(failure) or world.conclusion(), covered="",
                output="\n".join(world.system.output), expected=world.expected(),
                schedule=schedule, steps=world.story(),
            )  # fmt: skip


def main() -> None:
    settings, result = json.loads(sys.argv[2]), os.dup(0)
    task, folder = Task(**settings["task"]), Path(settings["folder"])
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    del ResponseError.__init__  # the story shows the error replies (see sitecustomize.py)
    clients = [
        import_module(f"faultline.course.grader.sandbox.clients.{n}") for n in ("client", "driver")
    ]
    sys.path[0] = HOME
    del sys.argv[1:]
    with suppress(ImportError):  # import it once, rather than in a simulated process
        import_module("pandas")
    # A second process, with servers of its own, helps to find the schedules that pass.
    passed = mmap.mmap(-1, task.schedules + 100_000)
    lane = int(not (helper := os.fork()))
    servers = {names[0]: Server(folder, *names) for names in settings["lanes"][lane]}
    clock = Clock(folder / f"clock{lane}")
    clock.advance(1)
    if any(int(server.ask("TIME")[0]) != clock.time() for server in servers.values()):
        sys.exit("This Redis server does not follow the simulated clock.")
    stdlib_patches.install({host: server.address for host, server in servers.items()})
    if task.lab == 5:
        identities.use_separate_hash_seeds()
    gc.freeze()
    gc.disable()  # finalizers must run at the same point every time
    setup = Setup(task.lab, servers, clock, settings["paths"], settings["count"], *clients)
    with World(setup) as world:
        if not world.supports_client():
            sys.exit("The search does not support this version of redis-py.")
    searcher = Searcher(task, setup, passed)
    searcher.run_share(lane)
    if helper:
        os.waitpid(helper, 0)
        with open(result, "w") as file:
            json.dump(searcher.search(), file)
    os._exit(0)


if __name__ == "__main__":
    main()
