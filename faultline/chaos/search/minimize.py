"""Shrink a failing schedule within a time limit, although its replays may pass by chance."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from cgroups.common.wording import plural
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.search.aiming import START_SECONDS
from faultline.chaos.search.client_runs import Played
from faultline.history.recording import clock
from faultline.history.shrinking import shrink
from faultline.history.verdict import INVALID, UNKNOWN, VALID
from faultline.tasks.command import Error

#: How many times a schedule must pass before we believe that it does. Most bugs fail every time, so
#: the first round tries each schedule only once.
TRIES = 1, 3
#: How many of the most suspicious faults are tried before the systematic search starts.
GUESSES = 3
#: How many times the smallest schedule is replayed, and the share of the time that is left for it.
REPLAYS, REPLAY_SHARE = 5, 0.3


class OutOfTimeError(Exception):
    """Another run would not finish before the deadline."""


@dataclass
class Minimizer:
    """Shrinks the scenario of ``smallest``, which is always the smallest failure found so far.

    ``pause`` is the longest time without a fault that a schedule keeps, in seconds. Afterwards,
    ``is_minimal`` says whether there was time to try removing every step, ``replays`` has the
    verdict of each replay of the result, and ``error`` is the error that ended a run, if any.
    """

    smallest: Played
    play: Callable[[Scenario], Played]
    pause: float
    now: Callable[[], float] = clock
    is_minimal: bool = False
    replays: list[str] = field(default_factory=list)
    error: str = ""
    _passes: Counter[Scenario] = field(default_factory=Counter)
    _overhead: float = 0.0  # how much longer the last run took than its scenario

    def run(self, seconds: float) -> None:
        """Shrink the scenario and measure how often it fails, taking up to ``seconds`` in all."""
        __tracebackhide__ = True
        deadline = self.now() + seconds
        try:
            with suppress(OutOfTimeError):
                self._shrink(deadline - seconds * REPLAY_SHARE)
            with suppress(OutOfTimeError):
                self._replay(deadline)
        except Error as error:  # it must not hide the failure that has already been found
            self.error = str(error)

    def _shrink(self, deadline: float) -> None:
        __tracebackhide__ = True
        # Most bugs need only the first fault that is active during the violation, or a few more.
        if len(self.smallest.scenario.steps) > 1 and (suspects := self.smallest.suspects[:GUESSES]):
            first, *others = ([_stretched(step)] for step in suspects)
            any(self._fails(1, deadline, steps) for steps in (first, suspects, *others))
        for tries in TRIES:
            fails, steps = partial(self._fails, tries, deadline), self.smallest.effective
            if len(kept := shrink(steps, fails)) == len(steps):
                fails(kept)  # the steps may all be needed, but the pauses may not
        self.is_minimal = True

    def _replay(self, deadline: float) -> None:
        """Measure how often the result fails. Earlier runs are biased, so they do not count."""
        __tracebackhide__ = True
        has_stretched = False
        while len(self.replays) < REPLAYS:
            self.replays.append(self._play(self.smallest.scenario, deadline).verdict.verdict)
            if self.replays.count(VALID) == 2 and not has_stretched:  # longer faults may do better
                has_stretched, unreliable = True, self.smallest
                self._fails(2, deadline, [*map(_stretched, unreliable.scenario.steps)])
                if self.smallest is not unreliable:
                    self.replays.clear()

    def summary(self, before: int) -> str:
        """Say how far ``before`` faults were shrunk, and how reliably the result fails."""
        after = len(self.smallest.scenario.steps)
        sentences = []
        if not after:
            sentences.append("The test also fails without any faults.")
        elif after < before:
            sentences.append(f"Its {before} faults shrank to {after}.")
        if self.error:
            sentences.append("An error ended the attempt to shrink and replay it (see below).")
        elif after > 1 and not self.is_minimal:
            sentences.append("Shrinking ran out of time, so a longer `shrink_for` may help.")
        elif after == before > 1:
            sentences.append(f"None of its {before} faults could be removed.")
        if self.replays:
            rate = f"{self.replays.count(INVALID)} of {plural(len(self.replays), 'replay')}"
            unknown = f" ({n} unknown)" if (n := self.replays.count(UNKNOWN)) else ""
            sentences.append(f"The schedule below reproduced the bug in {rate}{unknown}.")
        return " ".join(sentences)

    def _fails(self, tries: int, deadline: float, steps: Sequence[Step]) -> bool:
        __tracebackhide__ = True
        best = self.smallest.scenario
        scenario = Scenario.of(self._compact(steps)) if steps else replace(best, steps=())
        while scenario != best and self._passes[scenario] < (tries if steps else 1):
            if (played := self._play(scenario, deadline)).is_invalid:
                self.smallest = played
                return True
            self._passes[scenario] += 1
        return scenario == best

    def _play(self, scenario: Scenario, deadline: float) -> Played:
        __tracebackhide__ = True
        if (began := self.now()) + scenario.seconds + self._overhead > deadline:
            raise OutOfTimeError
        played = self.play(scenario)
        if played.error:
            raise played.error
        self._overhead = self.now() - began - scenario.seconds
        return played

    def _compact(self, steps: Sequence[Step]) -> list[Step]:
        """Move the steps earlier to shorten long pauses. Overlapping steps stay as they are."""
        moved, busy_until, saved = [], START_SECONDS - self.pause, 0.0
        for step in steps:
            saved += max(0, step.at - busy_until - self.pause)
            busy_until = max(busy_until, step.until)
            moved.append(replace(step, at=round(step.at - saved, 3)))
        return moved


def _stretched(step: Step) -> Step:
    """Double a fault's duration. The one that was drawn may have been only just long enough."""
    seconds = round(2 * (step.until - step.at), 3)
    return replace(step, run=re.sub(r"--for[ =]\S+", f"--for {seconds:g}", step.run))
