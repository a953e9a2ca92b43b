"""Simplify a failing schedule, so that its story has only the steps that matter."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, groupby

from faultline.course.grader.sandbox.search.actions import PROCESS_VERBS, Action

#: A function that returns the actions that were possible if a schedule fails, and otherwise None.
Fails = Callable[[list[Action]], list[Action] | None]


def shrink(actions: list[Action], fails: Fails) -> list[Action]:
    """Simplify a failing schedule until no action can be removed."""
    tried = {tuple(actions)}
    while True:
        for candidate in _simplifications(actions):
            if tuple(candidate) in tried:
                continue
            tried.add(tuple(candidate))
            if (simpler := fails(candidate)) is not None:
                actions = simpler
                break
        else:
            return actions


def _simplifications(actions: list[Action]) -> Iterator[list[Action]]:
    """Remove runs of one subject's actions, then ever smaller parts of them, and then faults."""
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
