"""Say what a search covered, and whether more runs would be likely to show anything new."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from faultline.history.operation import OK
from faultline.testing.chaos.scenario import fault_names
from faultline.testing.chaos.scenario_runner import Played
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from provision.agent.programs.capture import unstamped

#: A kind of log line or error is identified by its first few words that have no digits.
WORDS = 6
#: A search is still finding new behavior if there was some in this share of its runs, at the end.
LAST_SHARE = 0.25


def describe(runs: Sequence[Played], *, has_leader: bool) -> list[str]:
    """Return the sentences that summarize some runs, which are in the order in which they ended."""
    effective_steps = [outcome.step for run in runs for outcome in run.steps if outcome.took_effect]
    counts = Counter(name for step in effective_steps for name in fault_names([step]))

    sentences = []
    if counts:
        faults = [f"{name} ({count})" for name, count in counts.most_common()]
        sentences.append(f"The steps that took effect were {format_list(faults)}.")
    if has_leader:
        changes = sum(len(run.elections[1:]) for run in runs)
        sentences.append(f"The runs had {plural(changes, 'leader change')}.")
    if len(runs) > 1:
        sentences.append(_novelty(runs))
    return sentences


def _novelty(runs: Sequence[Played]) -> str:
    """Say how long ago a run last showed something that no earlier run had."""
    seen: set[str] = set()
    runs_without_news = 0
    for run in runs:
        new = behavior_of(run) - seen
        seen |= new
        runs_without_news = 0 if new else runs_without_news + 1

    if runs_without_news < LAST_SHARE * len(runs):
        return (
            "The last runs still showed new kinds of log line or client error, so more `runs` may"
            " find a bug."
        )
    return f"No new kind of log line or error has appeared for {plural(runs_without_news, 'run')}."


def behavior_of(run: Played) -> set[str]:
    """Return the kinds of log line and of client error in a run."""
    texts = {
        f"{operation.action} {operation.error}"
        for operation in run.operations
        if operation.result != OK
    }
    for name, content in run.files.items():
        if name.endswith(".log"):
            texts.update(unstamped(content).splitlines())
    return {_kind_of(text) for text in texts}


def _kind_of(text: str) -> str:
    words = [word for word in re.findall(r"\w+", text) if word.isalpha()]
    return " ".join(words[:WORDS])
