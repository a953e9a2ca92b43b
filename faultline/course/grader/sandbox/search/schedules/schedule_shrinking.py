"""Simplify a failing schedule, so that its story has only the steps that matter."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, groupby

from faultline.course.grader.sandbox.search.actions import (
    PROCESS_VERBS,
    SENDING_VERBS,
    Action,
    Verb,
    parse_schedule,
)

#: The waits to try, longest first. A failure may need one key to expire before another does.
WAITS = parse_schedule("h1:wait,h1:wait:10,h1:wait:5,h1:wait:2,h1:wait:1")
#: A function that returns the actions that were possible if a schedule fails, and otherwise None.
Fails = Callable[[list[Action]], list[Action] | None]
#: A longer schedule has a step for each word of a large file, and takes too long to run repeatedly.
MAX_ACTIONS = 5000
#: Give up after running this many actions in candidates that pass. A failure that needs most of a
#: long schedule would otherwise use up the time limit. Unlike time, this limit is repeatable.
MAX_WASTED_ACTIONS = 10_000


def shrink(actions: list[Action], fails: Fails) -> list[Action]:
    """Simplify a failing schedule until no action can be removed, or that takes too long."""
    if len(actions) > MAX_ACTIONS:
        return actions

    tried = {tuple(actions)}
    wasted_actions = 0
    while True:
        for candidate in _simplifications(actions):
            if tuple(candidate) in tried:
                continue
            tried.add(tuple(candidate))
            if (simpler := fails(candidate)) is not None:
                actions = simpler
                break

            wasted_actions += len(candidate)
            if wasted_actions > MAX_WASTED_ACTIONS:
                return actions
        else:
            return actions


def _simplifications(actions: list[Action]) -> Iterator[list[Action]]:
    """Remove runs of one subject's actions, then ever smaller parts of them, and then faults.

    Only if none of that works, let time pass in a simpler way.
    """
    runs = [list(run) for _, run in groupby(actions, lambda action: action.subject)]
    for size in (4, 2, 1):
        for start in reversed(range(len(runs))):
            yield list(chain(*runs[:start], *runs[start + size :]))

    for size in (16, 4, 2, 1):
        stride = max(1, size // 2)
        for start in reversed(range(0, len(actions), stride)):
            yield actions[:start] + actions[start + size :]

    for index, action in enumerate(actions):
        if action.verb in PROCESS_VERBS:
            yield [*actions[:index], Action(action.subject), *actions[index + 1 :]]

    for wait in WAITS:
        yield from _with_wait(runs, wait)


def _with_wait(runs: list[list[Action]], wait: Action) -> Iterator[list[Action]]:
    """Put a wait in place of commands that may only matter because they take time.

    A repair that runs into timeouts, for example, can be what lets a key expire.
    """
    for position, run in enumerate(runs):
        if all(action.verb in SENDING_VERBS for action in run):
            yield list(chain(*runs[:position], [wait], *runs[position + 1 :]))

    # A lost command may be needed, although only its timeout matters and not its loss.
    actions = list(chain(*runs))
    for index, action in enumerate(actions):
        if action.verb in (Verb.LOSE_REQUEST, Verb.LOSE_REPLY):
            delivered = Action(action.subject, thread=action.thread)
            yield [*actions[:index], delivered, wait, *actions[index + 1 :]]
