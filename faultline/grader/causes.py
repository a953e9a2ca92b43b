"""Explain why a run failed, based only on what the grader actually observed."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping

from cgroups.common.wording import plural, sentence
from faultline.grader import hints
from faultline.grader.miscounted import miscounted
from faultline.grader.sandbox.task import TIMED_OUT, Outcome
from faultline.grader.tokenizers import describe_tokenizer
from provision.reporting.formats import format_times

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
    """Return an explanation of why a run failed.

    ``total`` holds the expected counts. They come from the submission's own fault-free run if
    ``is_own`` is true, and from a serial count otherwise.
    """
    ended, raised = outcome.ended, located_exception(outcome)
    error = exception(outcome.traceback)
    empty_tweets = hints.empty_tweets(expected, error)
    if raised:  # the client's report may end with the same exception
        ended = ended.partition(f": {error}")[0]
    causes = [outcome.library_error, raised, empty_tweets, *outcome.unmet, ended]
    causes += [f"The sandbox blocked an attempt {what}." for what in outcome.refused]
    is_exact = outcome.complete and not wrong
    if not outcome.client_failed:  # if the client failed, the workers had no time to finish
        causes += (left := [*_stream(len(expected), outcome)])
        if outcome.readers and outcome.ended:
            causes.append(f"{_were(outcome.readers, 'worker')} still blocked in XREADGROUP.")
        elif is_exact and not left and outcome.ended.startswith(TIMED_OUT):
            causes.append(_still_running(outcome.workers))
    if wrong and outcome.complete:
        causes += _counts(expected, total, outcome, wrong, is_own=is_own)
    if not outcome.counts and outcome.top_error:
        causes += ["No counts were found.", outcome.top_error]
    if not empty_tweets:
        causes.append(hints.other_lab(error) or hints.keep_client(outcome, error))
    text = " ".join(map(sentence, filter(None, causes))) or "No counts were found."
    exact = "match the fault-free baseline" if is_own else "are correct"
    return f"The counts {exact}, but there was another problem. {text}" if is_exact else text


def exception(traceback: str) -> str:
    """Return the first line of a traceback's final exception, or "" if there is none."""
    lines = traceback.splitlines()
    places = [at for at, line in enumerate(lines) if line.startswith(("  ", "Traceback"))]
    return " ".join(lines[places[-1] + 1 :][:1]).rstrip(".") if places else ""


def located_exception(outcome: Outcome) -> str:
    """Return the first exception in the submission's code, with its file and line."""
    found = re.findall(r'^  File ".*?([^/"]+)", line (\d+)', outcome.traceback, re.MULTILINE)
    if not found or " imports " in outcome.ended:  # a missing module has already been explained
        return ""
    return "{}, line {}: ".format(*found[-1]) + exception(outcome.traceback)


def _stream(files: int, outcome: Outcome) -> Iterator[str]:
    """Yield sentences that explain why files are still left in the stream."""
    if not outcome.group:
        yield "Redis has no consumer group for the stream of files."
    elif outcome.pending and outcome.pending + outcome.unread == files:
        yield "No file was ever acknowledged with XACK."
        if outcome.deliveries > 1:
            yield f"Redis delivered the same file {format_times(outcome.deliveries)}."
    elif outcome.unread:
        yield f"{_were(outcome.unread, 'file')} never read by any worker."
    elif outcome.pending:
        yield f"{_were(outcome.pending, 'file')} read but never acknowledged."
        # Workers that died from an exception had no chance to take over.
        if outcome.workers or not outcome.traceback:
            yield _takeover(outcome)
    else:
        return
    for name, calls in outcome.errors.items():
        command = name.upper().replace("|", " ")
        yield f"Redis returned an error for {plural(calls, 'call')} to {command}."


def _takeover(outcome: Outcome) -> str:
    if not outcome.claims:
        return "No worker called XAUTOCLAIM to take over abandoned files."
    if not outcome.workers:
        return "All the other workers exited instead of taking over."
    if outcome.deliveries > 1:
        return f"Redis delivered the same file {format_times(outcome.deliveries)}."
    times = format_times(outcome.claims)
    return f"Workers called XAUTOCLAIM or XCLAIM {times} but did not claim the remaining files."


def _still_running(workers: int) -> str:
    if workers:
        return f"{workers} of the submission's processes did not exit."
    return "The workers had exited, but the client was still waiting for a call or thread to end."


def _counts(
    expected: Mapping[str, Counter[str]],
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    is_own: bool,
) -> Iterator[str]:
    """Yield sentences that describe how the counts differ from the expected ones."""
    if not is_own and (other := tokenizer_difference(total, outcome.counts, wrong)):
        yield other
        yield hints.word_rule(expected)
        return
    high = sum(found > right for right, found in wrong.values())
    # With an empty stream the counts are final, even if the client did not finish.
    is_final = not outcome.ended or (outcome.group and not outcome.unread and not outcome.pending)
    if not is_final:
        yield f"The count is too high for {plural(high, 'word')}." if high else ""
    else:
        differences = {word: found - right for word, (right, found) in wrong.items()}
        baseline = "the fault-free baseline" if is_own else "the serial count"
        low = len(wrong) - high
        files = [] if is_own else miscounted(expected, differences)
        yield from files or [
            f"Compared with {baseline}, the result is too high for {plural(high, 'word')} and too "
            f"low for {plural(low, 'word')}."
        ]
        if not files and not outcome.broken and total.keys() != outcome.counts.keys():
            yield hints.word_rule(expected)
    if outcome.single_write and (high or is_final):
        yield (
            f"A worker sent {outcome.single_write} outside a Redis function or transaction, so "
            "its commit is not atomic. Add the counts and acknowledge the file in a single step."
        )


def tokenizer_difference(total: Mapping[str, int], found: Mapping[str, int], wrong: Wrong) -> str:
    """Describe how the submission's tokenization differs from ours.

    Return "" if no difference is found.
    """
    if way := describe_tokenizer(total, found):
        return f"Unlike the serial count, the submission {way}."
    strange = [word for word in found if word not in total]
    if any(word == "inbound" or "author_id" in word for word in strange):
        return (
            "The submission counts the CSV header row, so it is reading the tweets as plain "
            "text. To grade a solution written for text files, pass --data (for example, --data "
            "'books/*.txt')."
        )
    if strange:
        return (
            f"The submission counts {strange[0][:50]!r} as a word, but the serial count does not."
        )
    if not any(number for _, number in wrong.values()):
        frequent = max(wrong, key=lambda word: (wrong[word], word))
        return (
            f"The submission omits {len(wrong)} of {len(total)} words, such as {frequent[:50]!r}. "
            "All other counts are correct."
        )
    return ""


def _were(count: int, noun: str) -> str:
    return plural(count, f"{noun} was", f"{noun}s were")
