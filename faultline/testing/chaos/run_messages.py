"""The sentences that the reports of `fab chaos` and `chaos(clients=...)` have in common."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path

from faultline.history.verdict import INVALID, UNKNOWN
from faultline.testing.chaos.minimize import Shrunk
from faultline_common.wording import plural


def timeline_hint(run: Path) -> str:
    return f"To see the timeline, run: fab timeline --open --run {shlex.quote(str(run))}"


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
