"""Judge a run: compare its counts, and find the likely cause of wrong ones."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from faultline.grader.miscounted import SHOWN, miscounted
from faultline.grader.nemesis import MISSED
from faultline.grader.other_splits import find_way
from faultline.grader.task import Outcome

Result = Literal["correct", "wrong", "unknown"]
#: A time limit is suggested that is larger than the estimated time by this factor.
RESERVE = 1.5


@dataclass(frozen=True)
class Verdict:
    """The verdict on a run: "correct", "wrong", or "unknown" if not everything could be compared.

    ``wrong`` is the number of words with a wrong count; ``words`` has the first of them, in the
    order of labs/serial.py: {word: (expected, found)}. ``cause`` is the likely cause, "" if the run
    is correct.
    """

    result: Result
    wrong: int
    words: dict[str, tuple[int, int]]
    cause: str

    @property
    def correct(self) -> bool:
        return self.result == "correct"


def judge(expected: Mapping[str, Counter[str]], outcome: Outcome) -> Verdict:
    """Judge an outcome. ``expected`` has the words of each file, by its name."""
    if outcome.grader_failed:
        return Verdict("unknown", 0, {}, outcome.ended)
    total: Counter[str] = Counter()
    for words in expected.values():
        total.update(words)
    if not outcome.complete:  # the client prints the most frequent words only
        minimum = min(outcome.counts.values(), default=0)
        total = Counter({w: n for w, n in total.items() if n > minimum or w in outcome.counts})
    wrong = {
        word: (total[word], outcome.counts.get(word, 0))
        for word in total.keys() | outcome.counts.keys()
        if total[word] != outcome.counts.get(word, 0)
    }
    first = dict(sorted(wrong.items(), key=lambda item: (-item[1][0], item[0]))[:SHOWN])
    if reason := _unknown(len(expected), outcome, wrong):
        return Verdict("unknown", len(wrong), first, reason)
    if not wrong and not outcome.ended and outcome.counts:
        return Verdict("correct", 0, {}, "")
    return Verdict("wrong", len(wrong), first, _cause(expected, total, outcome, wrong))


def _unknown(files: int, outcome: Outcome, wrong: Mapping[str, tuple[int, int]]) -> str:
    """Return the reason why nobody can tell if the submission is right, "" if one can."""
    if outcome.ended:
        done = files - outcome.pending - outcome.unread
        # What was counted too often stays wrong, however long it takes.
        is_final = any(found > right for right, found in wrong.values()) or not (wrong or done)
        if is_final or not outcome.at_work or _nobody_takes_over(outcome):
            return ""
        if outcome.counts and not done:
            return (
                f"{outcome.ended}, but still at work: words were counted, and no file was "
                "acknowledged (XACK) so far"
            )
        seconds = RESERVE * outcome.seconds * files / max(done, 1)
        return (
            f"{outcome.ended}, but still at work: {done} of {files} files were counted; "
            f"--timeout {max(10, round(seconds, -1)):.0f} may be enough"
        )
    if wrong or not outcome.counts:
        return ""
    if not outcome.complete:
        return (
            f"the sorted set with the counts was not found; only the {len(outcome.counts)} words "
            "that the client printed could be compared, and they are right"
        )
    return f"the counts are right, but there was {MISSED}" if MISSED in outcome.broken else ""


def _cause(
    expected: Mapping[str, Counter[str]],
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Mapping[str, tuple[int, int]],
) -> str:
    causes = [outcome.library_error, _exception(outcome), outcome.ended]
    causes += [f"it tried {what}: its host does not let it" for what in outcome.refused]
    if not outcome.group:
        causes.append("there is no consumer group: never made, or lost when Redis was restarted")
    elif outcome.counts and outcome.pending and outcome.pending + outcome.unread == len(expected):
        causes.append("no file was ever acknowledged (XACK)")
    elif outcome.unread:
        causes.append(f"{_files(outcome.unread)} never read by any worker")
    elif outcome.pending:
        causes.append(f"{_files(outcome.pending)} read, but not acknowledged: {_takeover(outcome)}")
    if wrong and outcome.complete:
        # With an empty stream the counts are final, even if the client did not finish.
        has_ended = outcome.group and not outcome.unread and not outcome.pending
        if way := find_way(total, outcome.counts):
            causes.append(f"it {way}: the labs only split texts at single spaces")
        elif strange := next((word for word in outcome.counts if word not in total), ""):
            causes.append(f"it counts {strange[:50]!r}, but no text has that between single spaces")
        elif outcome.ended and not has_ended:
            if any(found > right for right, found in wrong.values()):
                causes.append("some files were counted more than once")
        else:
            differences = {word: found - right for word, (right, found) in wrong.items()}
            causes += miscounted(expected, differences)
    return "; ".join(filter(None, causes)) or "no counts were found"


def _exception(outcome: Outcome) -> str:
    """Return the exception that ended a process, with its file and line."""
    lines = outcome.traceback.splitlines()
    places = [at for at, line in enumerate(lines) if line.startswith("  ")]
    if not places or "imports" in outcome.ended:  # that explains a missing module
        return ""
    found = re.findall(r'^  File ".*?([^/"]+)", line (\d+)', outcome.traceback, re.MULTILINE)
    place = "{}, line {}: ".format(*found[-1]) if found else ""
    return place + " ".join(lines[places[-1] + 1 :][:1]).rstrip(".")


def _nobody_takes_over(outcome: Outcome) -> bool:
    """Tell if a worker was killed, and others have nothing to do but never ask for its file."""
    return (
        any("killed" in text for text in outcome.broken)
        and not outcome.unread
        and not outcome.claims
        and 0 < outcome.pending < outcome.workers
    )


def _takeover(outcome: Outcome) -> str:
    """Return the reason why no worker took over."""
    if not outcome.claims:
        return "nobody asks for what others have left (XAUTOCLAIM)"
    if not outcome.workers:
        return "all other workers ended instead of taking over"
    return (
        "XAUTOCLAIM finds nothing; does it ask for entries that are idle for longer than the "
        "time limit, or does its cursor not begin again at 0-0?"
    )


def _files(number: int) -> str:
    return f"{number} file{' was' if number == 1 else 's were'}"
