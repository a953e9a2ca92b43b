"""The wording of a chaos test's progress, and of its shrinking."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path

from faultline.history.verdict import INVALID, UNKNOWN, Verdict
from faultline.testing.chaos.minimize import Shrunk
from faultline.testing.chaos.scenario import Scenario
from faultline_common.wording import plural


def run_title(number: int, runs: int, seed: int | None) -> str:
    title = f"run {number} of {runs}"
    return title if seed is None else f"{title} (seed {seed})"


def run_is_starting(title: str, scenario: Scenario) -> str:
    return f"starting {title}, with {_faults(scenario)} in {scenario.seconds:.0f} s"


def run_does_not_count(title: str) -> str:
    return f"{title} does not count, because none of its faults had an effect"


def run_has_ended(title: str, verdict: Verdict, path: Path) -> str:
    line = f"{title} is {verdict.verdict}, saved in {path}"
    return f"{line}\n  reason: {verdict.reason}" if verdict.verdict == UNKNOWN else line


def timeline_hint(run: Path) -> str:
    return f"To see the timeline, run: fab timeline --open --run {shlex.quote(str(run))}"


def shrinking(scenario: Scenario, seconds: float) -> str:
    return f"shrinking {_faults(scenario)} for up to {seconds:g} s"


def retrying(scenario: Scenario) -> str:
    return f"shrinking: retrying with {_faults(scenario)}"


def shrinking_summary(shrunk: Shrunk, if_out_of_time: str) -> str:
    """Say how far a scenario was shrunk. ``if_out_of_time`` is the sentence for a timeout."""
    steps_before = shrunk.steps_before
    steps_left = len(shrunk.smallest.scenario.steps)
    sentences = []
    if not steps_left:
        sentences.append("The test also fails without any faults.")
    elif steps_left < steps_before:
        sentences.append(f"Its {steps_before} faults shrank to {steps_left}.")

    # Say why it is not smaller. A single fault needs no explanation.
    if shrunk.error:
        sentences.append("An error ended the attempt to shrink and replay it (see below).")
    elif steps_left > 1 and not shrunk.is_minimal:
        sentences.append(if_out_of_time)
    elif steps_left > 1 and steps_left == steps_before:
        sentences.append(f"None of its {steps_before} faults could be removed.")
    return " ".join(sentences)


def smallest_scenario(shrunk: Shrunk) -> str:
    """Describe the result of shrinking a run of `fab chaos`."""
    sentences = [shrinking_summary(shrunk, "Shrinking ran out of time.")]
    if shrunk.replays:
        sentences.append(f"The smallest scenario failed in {failure_rate(shrunk.replays)}.")
    return f"{' '.join(sentences)}\n{shrunk.error}".strip()


def failure_rate(replays: Sequence[str]) -> str:
    """Return a phrase such as "2 of 5 replays"."""
    rate = f"{replays.count(INVALID)} of {plural(len(replays), 'replay')}"
    if others := replays.count(UNKNOWN):
        return f"{rate} ({others} failed for another reason)"
    return rate


def _faults(scenario: Scenario) -> str:
    return plural(len(scenario.steps), "fault")
