"""Shrink a failing schedule within a time limit, although its replays may pass by chance."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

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
#: How many of the most suspicious attacks are tried before the systematic search starts.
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
    _anomaly: Sequence[str] = ()  # the first type of violation in the original failure
    _overhead: float = 0.0  # how much longer the last run took than its scenario

    def run(self, seconds: float) -> None:
        """Shrink the scenario and measure how often it fails, taking up to ``seconds`` in all."""
        __tracebackhide__ = True
        deadline, self._anomaly = self.now() + seconds, self.smallest.verdict.anomalies[:1]
        try:
            with suppress(OutOfTimeError):
                self._shrink(deadline - seconds * REPLAY_SHARE)
            with suppress(OutOfTimeError):
                self._replay(deadline)
        except Error as error:  # it must not hide the failure that has already been found
            self.error = str(error)

    def _shrink(self, deadline: float) -> None:
        __tracebackhide__ = True
        for steps in self._guesses():
            if len(steps) < len(self.smallest.scenario.steps) and self._fails(1, deadline, steps):
                break
        for tries in TRIES:
            fails, steps = partial(self._fails, tries, deadline), self.smallest.effective
            if len(kept := shrink(steps, fails)) == len(steps):
                fails(kept)  # the steps may all be needed, but the pauses may not
        self.is_minimal = True

    def _guesses(self) -> Iterator[Sequence[Step]]:
        """Yield the likeliest causes. Most bugs need only one attack, or two in a row."""
        conditions = self.smallest.scenario.conditions
        attacks: list[list[Step]] = []  # groups of overlapping faults
        for step in (step for step in self.smallest.effective if step not in conditions):
            if not attacks or step.at > max(one.until for one in attacks[-1]) + 0.05:
                attacks.append([])
            attacks[-1].append(step)
        places = (n for s in self.smallest.suspects for n, own in enumerate(attacks) if s in own)
        for place in [*dict.fromkeys(places)][:GUESSES]:
            attack = attacks[place]
            yield [*conditions, *(attack if len(attack) > 1 else map(_stretched, attack))]
            if place:
                yield [*conditions, *attacks[place - 1], *attack]

    def _replay(self, deadline: float) -> None:
        """Measure how often the result fails. Earlier runs are biased, so they do not count."""
        __tracebackhide__ = True
        has_stretched = False
        while len(self.replays) < REPLAYS:
            self.replays.append(self._outcome(self._play(self.smallest.scenario, deadline)))
            if self.replays.count(VALID) == 2 and not has_stretched:  # longer faults may do better
                has_stretched, scenario = True, self.smallest.scenario
                longer = [s if s in scenario.conditions else _stretched(s) for s in scenario.steps]
                # Leave enough time to replay the longer schedule.
                with suppress(OutOfTimeError):
                    self._fails(2, deadline - 2 * scenario.seconds - self._overhead, longer)
                if self.smallest.scenario != scenario:
                    self.replays.clear()

    def summary(self, before: int) -> str:
        """Say how far ``before`` faults were shrunk."""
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
        return " ".join(sentences)

    def _fails(self, tries: int, deadline: float, steps: Sequence[Step]) -> bool:
        __tracebackhide__ = True
        best = self.smallest.scenario
        conditions = [step for step in steps if step in best.conditions]
        scenario = replace(best, steps=tuple(conditions))
        if others := sorted((s for s in steps if s not in conditions), key=lambda step: step.at):
            scenario = Scenario.of(self._compact(others), conditions)
        while scenario != best and self._passes[scenario] < (tries if steps else 1):
            if self._outcome(played := self._play(scenario, deadline)) == INVALID:
                self.smallest = played
                return True
            self._passes[scenario] += 1
        return scenario == best

    def _outcome(self, played: Played) -> str:
        """Return a run's verdict, or UNKNOWN if it failed without the original anomaly."""
        is_different = played.is_invalid and not {*self._anomaly} <= {*played.verdict.anomalies}
        return UNKNOWN if is_different else played.verdict.verdict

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
