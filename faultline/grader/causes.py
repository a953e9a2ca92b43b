"""Say why a run is wrong. Each cause is something that the grader saw, not a guess."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping

from faultline.grader.miscounted import miscounted
from faultline.grader.other_splits import find_way
from faultline.grader.sandbox.task import Outcome
from provision.reporting.formats import plural

#: Words with a wrong count: {word: (expected, found)}.
Wrong = Mapping[str, tuple[int, int]]


def cause(
    expected: Mapping[str, Counter[str]],
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    is_own: bool,
) -> str:
    """Return the causes. With ``is_own``, ``total`` is the submission's count without faults."""
    ended, raised = outcome.ended, _exception(outcome)
    if raised:  # the client's report may end with the same exception
        ended = ended.partition(f": {exception(outcome.traceback)}")[0]
    causes = [outcome.library_error, raised, *outcome.unmet, ended]
    causes += [f"it tried {what}: its host does not let it" for what in outcome.refused]
    is_exact = outcome.complete and not wrong
    if not outcome.client_failed:  # else the workers had no time
        causes += (left := [*_stream(len(expected), outcome)])
        if outcome.readers and outcome.ended:
            causes.append(f"{plural(outcome.readers, 'worker')} still waited in XREADGROUP (BLOCK)")
        elif is_exact and not left and outcome.ended.startswith("not done"):
            causes.append(_still_running(outcome.workers))
    if wrong and outcome.complete:
        causes += _counts(expected, total, outcome, wrong, is_own=is_own)
    text = "; ".join(filter(None, causes)) or "no counts were found"
    exact = "its own without faults" if is_own else "exact"
    return f"the counts are {exact}, but {text}" if is_exact else text


def exception(traceback: str) -> str:
    """Return the first line of the exception at the end of a traceback; "" if there is none."""
    lines = traceback.splitlines()
    places = [at for at, line in enumerate(lines) if line.startswith(("  ", "Traceback"))]
    return " ".join(lines[places[-1] + 1 :][:1]).rstrip(".") if places else ""


def _exception(outcome: Outcome) -> str:
    """Return the first exception in the submission's code, with its file and line."""
    found = re.findall(r'^  File ".*?([^/"]+)", line (\d+)', outcome.traceback, re.MULTILINE)
    if not found or " imports " in outcome.ended:  # that explains a missing module
        return ""
    return "{}, line {}: ".format(*found[-1]) + exception(outcome.traceback)


def _stream(files: int, outcome: Outcome) -> Iterator[str]:
    """Yield what has become of files that are left."""
    if not outcome.group:
        yield "Redis has no consumer group for the files"
    elif outcome.pending and outcome.pending + outcome.unread == files:
        again = f"; one was handed out {outcome.deliveries} times" * (outcome.deliveries > 1)
        yield f"no file was ever acknowledged (XACK){again}"
    elif outcome.unread:
        yield f"{_files(outcome.unread)} never read by any worker"
    elif outcome.pending:
        # Workers that have raised had no chance to take over.
        reason = f": {_takeover(outcome)}" if outcome.workers or not outcome.traceback else ""
        yield f"{_files(outcome.pending)} read, but not acknowledged{reason}"
    else:
        return
    for name, calls in outcome.errors.items():
        command = name.upper().replace("|", " ")
        yield f"Redis answered {plural(calls, 'call')} of {command} with an error"


def _takeover(outcome: Outcome) -> str:
    if not outcome.claims:
        return "nobody asks for what others have left (XAUTOCLAIM)"
    if not outcome.workers:
        return "all other workers ended instead of taking over"
    if outcome.deliveries > 1:
        return f"one was handed out {outcome.deliveries} times"
    return f"{plural(outcome.claims, 'call')} of XAUTOCLAIM or XCLAIM took over none of them"


def _still_running(workers: int) -> str:
    if workers:
        return f"{workers} of its processes did not end"
    return "its workers had ended, but a call of the client or a thread had not"


def _counts(
    expected: Mapping[str, Counter[str]],
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    is_own: bool,
) -> Iterator[str]:
    """Yield how the counts differ."""
    if not is_own and (other := _other_words(total, outcome.counts, wrong)):
        yield other
        return
    high = sum(found > right for right, found in wrong.values())
    # With an empty stream the counts are final, even if the client did not finish.
    is_final = not outcome.ended or (outcome.group and not outcome.unread and not outcome.pending)
    if not is_final:
        yield f"the count is too high for {plural(high, 'word')}" if high else ""
    else:
        differences = {word: found - right for word, (right, found) in wrong.items()}
        than = "its own without faults" if is_own else "the serial one"
        low = len(wrong) - high
        yield from (not is_own and miscounted(expected, differences)) or [
            f"the count is above {than} for {plural(high, 'word')}, and below for {low:,}"
        ]
    if outcome.single_write and (high or is_final):
        yield (
            f"a worker sent {outcome.single_write} outside a function or transaction: counting a "
            "file and acknowledging it is not one step"
        )


def _other_words(total: Mapping[str, int], found: Mapping[str, int], wrong: Wrong) -> str:
    """Return how its words differ from those of the serial count, "" if they do not."""
    if way := find_way(total, found):
        return f"it {way}, unlike the serial count"
    strange = [word for word in found if word not in total]
    if any(word == "inbound" or "author_id" in word for word in strange):
        return (
            "it counts the title row of the tweets, so it reads them as plain text: a solution for "
            "text files needs --data, such as --data 'books/*.txt'"
        )
    if strange:
        return f"it counts {strange[0][:50]!r}, which the serial count does not find"
    if not any(number for _, number in wrong.values()):
        frequent = max(wrong, key=lambda word: (wrong[word], word))
        return (
            f"it leaves out {len(wrong)} of {len(total)} words, such as {frequent[:50]!r}, and "
            "counts the others exactly"
        )
    return ""


def _files(number: int) -> str:
    return f"{number} file{' was' if number == 1 else 's were'}"
