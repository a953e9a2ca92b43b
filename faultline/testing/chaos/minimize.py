"""Shrink a failing scenario within a time limit, although its replays may pass by chance."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from faultline.history.recording import clock
from faultline.history.shrinking import shrink_in_batches
from faultline.history.verdict import INVALID, UNKNOWN, VALID
from faultline.testing.chaos.nemesis import StepOutcome
from faultline.testing.chaos.scenario import LONGEST, NONE, START_SECONDS, Scenario, Step
from faultline.testing.chaos.scenario_runner import Played
from faultline_common.reporting.exit_codes import CommandError

#: How many times a scenario must pass before we believe that it does, in each round of shrinking.
#: Most bugs fail every time, so the first round tries each scenario only once.
TRIES = (1, 3)
#: How many of the most suspicious attacks are tried before the systematic search starts.
GUESSES = 3
#: How many times the smallest scenario is replayed.
REPLAYS = 5
#: The share of the time that is left for those replays.
REPLAY_SHARE = 0.3
#: If this many replays pass, longer faults are tried.
PASSES_BEFORE_STRETCHING = 2
#: A fault that starts within this many seconds of the end of another belongs to the same attack.
OVERLAP_SECONDS = 0.05

#: Returns the scenario with an index just before it is played, or None to skip it.
ScenarioFor = Callable[[int], Scenario | None]
#: Plays a number of scenarios, perhaps several at once, and yields each result as it comes.
PlayEach = Callable[[int, ScenarioFor], Iterator[Played]]


class OutOfTimeError(Exception):
    """Another run would not finish before the deadline."""


@dataclass(frozen=True)
class Shrunk:
    """The smallest failure that shrinking found.

    - ``steps_before``: the number of steps in the original scenario.
    - ``is_minimal``: True if there was time to try removing every step.
    - ``replays``: the verdict of each replay of the smallest scenario.
    - ``error``: the error that ended the attempt, if any.
    """

    smallest: Played
    steps_before: int
    is_minimal: bool
    replays: Sequence[str]
    error: str


class Minimizer:
    """Shrinks the scenario of a ``failure``, by playing parts of it.

    ``pause`` is the longest time without a fault that a scenario keeps, in seconds.
    """

    def __init__(
        self,
        failure: Played,
        play_each: PlayEach,
        pause: float,
        now: Callable[[], float] = clock,
    ) -> None:
        self._original = failure
        self._smallest = failure
        self._play_each = play_each
        self._pause = pause
        self._now = now
        self._replays: list[str] = []
        self._passes: Counter[Scenario] = Counter()
        self._overhead = 0.0  # how much longer the last run took than its scenario

    def run(self, seconds: float) -> Shrunk:
        """Shrink the scenario and measure how often it fails, taking up to ``seconds`` in all."""
        __tracebackhide__ = True
        deadline = self._now() + seconds
        is_minimal = False
        problem = ""
        try:
            with suppress(OutOfTimeError):
                self._shrink(deadline - seconds * REPLAY_SHARE)
                is_minimal = True
            with suppress(OutOfTimeError):
                self._replay(deadline)
        except CommandError as error:  # it must not hide the failure that has already been found
            problem = str(error)
        steps_before = len(self._original.scenario.steps)
        return Shrunk(self._smallest, steps_before, is_minimal, self._replays, problem)

    def _shrink(self, deadline: float) -> None:
        """Remove steps from the smallest scenario for as long as it keeps failing."""
        __tracebackhide__ = True
        # A good guess saves most of the runs that the systematic search would need.
        step_count = len(self._original.scenario.steps)
        guesses = [guess for guess in _guesses(self._original) if len(guess) < step_count]
        self._any_failing(tries=1, deadline=deadline, candidates=guesses)

        for tries in TRIES:
            any_failing = partial(self._any_failing, tries, deadline)
            steps = [outcome.step for outcome in _possible_causes(self._smallest)]
            needed_steps = shrink_in_batches(steps, any_failing)
            if len(needed_steps) == len(steps):
                any_failing([steps])  # no step could be removed, but the pauses may be shortened

    def _replay(self, deadline: float, *, may_stretch: bool = True) -> None:
        """Replay the smallest scenario to measure how often it fails.

        The runs during shrinking do not count, because the scenario was chosen for failing in them.
        """
        __tracebackhide__ = True
        scenario = self._smallest.scenario
        for played in self._play_before(deadline, [scenario] * REPLAYS):
            outcome = self._outcome(played)
            self._replays.append(outcome)
            is_unreliable = self._replays.count(VALID) == PASSES_BEFORE_STRETCHING
            if may_stretch and outcome == VALID and is_unreliable:
                self._try_longer_faults(deadline)
            if self._smallest.scenario != scenario:
                self._replays.clear()  # they were replays of the shorter faults
                self._replay(deadline, may_stretch=False)
                return

    def _try_longer_faults(self, deadline: float) -> None:
        """Double the length of the faults, and keep that scenario if the test still fails."""
        __tracebackhide__ = True
        scenario = self._smallest.scenario
        conditions = scenario.conditions
        custom_steps = [step for step in scenario.steps if step.custom_name]
        # Longer custom faults could overlap, which a search must not make them do.
        fixed_steps = [*conditions, *custom_steps] if len(custom_steps) > 1 else conditions
        longer = [step if step in fixed_steps else _stretched(step) for step in scenario.steps]
        time_for_a_replay = 2 * scenario.seconds + self._overhead
        with suppress(OutOfTimeError):
            self._any_failing(tries=2, deadline=deadline - time_for_a_replay, candidates=[longer])

    def _any_failing(
        self, tries: int, deadline: float, candidates: Iterable[Sequence[Step]]
    ) -> Sequence[Step] | None:
        """Play each set of steps up to ``tries`` times, and return the first one that fails.

        The run that fails is kept as the smallest failure.
        """
        __tracebackhide__ = True
        smallest = self._smallest.scenario
        steps_of = {_with_only(steps, smallest, self._pause): steps for steps in candidates}
        if smallest in steps_of:
            return steps_of[smallest]  # it is already known to fail

        scenarios = []
        for scenario in steps_of:
            passes_needed = tries if scenario.steps else 1  # without faults, a failure is unlikely
            # Runs that passed in an earlier round count towards the tries.
            scenarios += [scenario] * (passes_needed - self._passes[scenario])

        for played in self._play_before(deadline, scenarios):
            if self._outcome(played) == INVALID:
                self._smallest = played
                return steps_of[played.scenario]
            self._passes[played.scenario] += 1
        return None

    def _outcome(self, played: Played) -> str:
        """Return a run's verdict, or UNKNOWN if it failed without the original main anomaly."""
        main_anomaly = set(self._original.verdict.anomalies[:1])
        if played.is_invalid and not main_anomaly.issubset(played.verdict.anomalies):
            return UNKNOWN
        return played.verdict.verdict

    def _play_before(self, deadline: float, scenarios: Sequence[Scenario]) -> Iterator[Played]:
        """Yield a run of each scenario. At the end, raise OutOfTimeError if any was left out."""
        __tracebackhide__ = True
        began: dict[Scenario, float] = {}
        left_out: list[Scenario] = []

        def scenario_for(index: int) -> Scenario | None:
            scenario = scenarios[index]
            if left_out or self._now() + scenario.seconds + self._overhead > deadline:
                left_out.append(scenario)
                return None
            began[scenario] = self._now()
            return scenario

        for played in self._play_each(len(scenarios), scenario_for):
            if played.error:
                raise played.error
            seconds = self._now() - began[played.scenario]
            self._overhead = max(0, seconds - played.scenario.seconds)
            yield played
        if left_out:
            raise OutOfTimeError


def _possible_causes(failure: Played) -> list[StepOutcome]:
    """Return the steps that took effect before the violation was complete."""
    witness = failure.verdict.witness
    end = max((operation.ended for operation in witness), default=failure.first_exit)
    return [outcome for outcome in failure.steps if outcome.took_effect and outcome.began < end]


def _suspects(failure: Played) -> list[Step]:
    """Return the steps that overlap with the violation, starting with the most likely cause."""
    causes = _possible_causes(failure)
    if not failure.verdict.witness:  # a program most likely went down because of the latest fault
        return [outcome.step for outcome in reversed(causes)]
    start = min(operation.began for operation in failure.verdict.witness)
    return [outcome.step for outcome in causes if outcome.until > start]


def _guesses(failure: Played) -> Iterator[Sequence[Step]]:
    """Yield the sets of steps that are most likely to cause the failure on their own.

    An attack is a group of overlapping faults. Most bugs need only one attack, or two in a row.
    """
    conditions = failure.scenario.conditions
    causes = [outcome.step for outcome in _possible_causes(failure)]
    attacks = _attacks([step for step in causes if step not in conditions])

    # Try each suspect attack alone, and then together with the attack before it.
    for index in _suspect_attacks(attacks, _suspects(failure))[:GUESSES]:
        attack = attacks[index]
        if len(attack) == 1:
            yield [*conditions, _stretched(attack[0])]
        else:
            yield [*conditions, *attack]
        if index > 0:
            yield [*conditions, *attacks[index - 1], *attack]


def _suspect_attacks(attacks: Sequence[Sequence[Step]], suspects: Sequence[Step]) -> list[int]:
    """Return the index of each attack that contains a suspect, in the order of the suspects."""
    attack_of_step = {step: index for index, attack in enumerate(attacks) for step in attack}
    indexes: list[int] = []
    for step in suspects:
        index = attack_of_step.get(step)
        if index is not None and index not in indexes:
            indexes.append(index)
    return indexes


def _attacks(steps: Sequence[Step]) -> list[list[Step]]:
    """Split steps, which must be in order, into groups of overlapping faults."""
    attacks: list[list[Step]] = []
    for step in steps:
        if attacks and any(step.at <= other.until + OVERLAP_SECONDS for other in attacks[-1]):
            attacks[-1].append(step)
        else:
            attacks.append([step])
    return attacks


def _with_only(steps: Sequence[Step], scenario: Scenario, pause: float) -> Scenario:
    """Return a version of a scenario that has only these steps, and is as short as they allow."""
    all_conditions = scenario.conditions
    conditions = [step for step in steps if step in all_conditions]
    faults = sorted((step for step in steps if step not in conditions), key=lambda step: step.at)
    if not faults:
        return replace(scenario, steps=tuple(conditions))
    if scenario.workload == NONE:
        return Scenario.of(_without_long_pauses(faults, pause), conditions)
    # A job goes through phases, so its faults must stay where they are.
    seconds = min(scenario.seconds, faults[-1].at + LONGEST)
    return Scenario(scenario.workload, seconds, (*conditions, *faults))


def _without_long_pauses(steps: Sequence[Step], pause: float) -> list[Step]:
    """Move steps earlier, so that no pause exceeds ``pause``. Overlaps stay as they are."""
    moved = []
    busy_until = START_SECONDS - pause  # so that the first step starts by START_SECONDS
    seconds_saved = 0.0
    for step in steps:
        idle_seconds = step.at - busy_until
        seconds_saved += max(0, idle_seconds - pause)
        busy_until = max(busy_until, step.until)
        moved.append(replace(step, at=round(step.at - seconds_saved, 3)))
    return moved


def _stretched(step: Step) -> Step:
    """Double a fault's duration. The one that was drawn may have been only just long enough."""
    seconds = round(2 * step.seconds, 3)
    return replace(step, run=re.sub(r"--for[ =]\S+", f"--for {seconds:g}", step.run))
