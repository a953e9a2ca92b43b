"""Explain why a run failed, based only on what the grader actually observed.

This module covers labs 1 to 4, and the sentences that replica_causes.py also needs for lab 5.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from faultline.course.grader.sandbox.captured_output import explain_missing
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution import miscounts
from faultline.course.solution.miscounts import Expected, Wrong, too_high
from faultline.course.solution.tokenizer_mistakes import tokenizer_difference, word_rule
from faultline_common.reporting.formats import format_times
from faultline_common.wording import plural, sentence

#: The errors that Python raises when a float is used as a string.
FLOAT_AS_TEXT = re.compile(
    rf"'float' object (has no attribute '({'|'.join(dir(str))})'|is not iterable)"
    r"|'float' has no len|expected str instance, float found|concatenate str \(not \"float\"\)"
    r"|expected string or bytes-like object(, got 'float'|$)"
)
#: The exceptions that a missing directory, argument, setting or Redis function can cause.
MISSING_SETUP = re.compile(r"[\w.]*(FileNotFound|OS|Key|Attribute|Name|Type|Response)Error")
#: A frame of a traceback, with its file's base name and its line number.
FRAME = re.compile(r'^  File ".*?([^/"]+)", line (\d+)', re.MULTILINE)
#: How many characters of an error from Redis are enough to recognize it in a traceback.
REPLY_PREFIX_LENGTH = 40
NO_COUNTS = "No counts were found."


def cause(
    expected: Expected,
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    has_baseline: bool,
) -> str:
    """Return an explanation of why a run failed.

    ``total`` holds the expected counts. They come from the submission's own fault-free run if
    ``has_baseline`` is true, and from a serial count otherwise.
    """
    is_exact = outcome.complete and not wrong
    empty_tweets = _empty_tweets_hint(expected, outcome)

    causes = [outcome.library_error, located_exception(outcome), empty_tweets, *outcome.unmet]
    causes.append(_ending_without_exception(outcome))
    causes += blocked_attempts(outcome)
    if not outcome.client_failed:  # if the client failed, the workers had no time to finish
        causes += _unfinished_work(len(expected), outcome, is_exact=is_exact)
    if wrong and outcome.complete:
        causes += _wrong_counts(expected, total, outcome, wrong, has_baseline=has_baseline)
    if not outcome.counts and outcome.top_error:
        causes += [NO_COUNTS, outcome.top_error]
    if not empty_tweets:
        causes.append(_option_hint(outcome))
    causes += caught_errors(outcome)

    explanation = paragraph(causes) or NO_COUNTS
    if not is_exact:
        return explanation
    agreement = "match the fault-free baseline" if has_baseline else "are correct"
    return f"The counts {agreement}, but there was another problem. {explanation}"


def paragraph(causes: Iterable[str]) -> str:
    """Join the causes that are not empty, as sentences."""
    return " ".join(sentence(text) for text in causes if text)


def exception(traceback: str) -> str:
    """Return the first line of a traceback's final exception, or "" if there is none."""
    error = ""
    follows_frame = False
    for line in traceback.splitlines():
        is_frame = line.startswith(("  ", "Traceback"))
        if is_frame:
            error = ""
        elif follows_frame:
            error = line
        follows_frame = is_frame
    return error.rstrip(".")


def located_exception(outcome: Outcome) -> str:
    """Return the first exception in the submission's code, with its file and line."""
    frames = FRAME.findall(outcome.traceback)
    # If the run ended early, the sandbox has already explained a missing module.
    is_explained = outcome.ended and explain_missing(outcome.traceback)
    if not frames or is_explained:
        return ""

    file, line = frames[-1]
    return f"{file}, line {line}: {exception(outcome.traceback)}"


def blocked_attempts(outcome: Outcome) -> list[str]:
    return [f"The sandbox blocked an attempt {action}." for action in outcome.refused]


def caught_errors(outcome: Outcome) -> Iterator[str]:
    """Yield the errors from Redis that the submission caught."""
    for reply in outcome.replies:
        _, _, message = reply.partition(": ")
        if message[:REPLY_PREFIX_LENGTH] not in outcome.traceback:
            yield f"Redis replied with an error in {reply}"


def _ending_without_exception(outcome: Outcome) -> str:
    """Return why the run ended. The client's report may end with an exception that is shown."""
    if not located_exception(outcome):
        return outcome.ended

    ending, _, _ = outcome.ended.partition(f": {exception(outcome.traceback)}")
    return ending


def _unfinished_work(files: int, outcome: Outcome, *, is_exact: bool) -> list[str]:
    """Return sentences about the files that were left in the stream, and the waiting workers."""
    has_files_left = not outcome.is_stream_drained
    causes: list[str] = []
    if has_files_left:
        causes += _files_left(files, outcome)
        causes += _failed_commands(outcome)

    if outcome.readers and outcome.ended:
        causes.append(f"{_were(outcome.readers, 'worker')} still blocked in XREADGROUP.")
    elif is_exact and outcome.timed_out and not has_files_left:
        causes.append(_still_running(outcome.workers))
    return causes


def _files_left(files: int, outcome: Outcome) -> Iterator[str]:
    """Yield sentences that explain why files are still left in the stream."""
    if not outcome.group:
        yield "Redis has no consumer group for the stream of files."
    elif outcome.pending and outcome.unfinished == files:
        yield "No file was ever acknowledged with XACK."
        if outcome.deliveries > 1:
            yield _redeliveries(outcome)
    elif outcome.unread:
        yield f"{_were(outcome.unread, 'file')} never read by any worker."
    else:
        yield f"{_were(outcome.pending, 'file')} read but never acknowledged."
        # Workers that died from an exception had no chance to take over.
        if outcome.workers or not outcome.traceback:
            yield _why_no_takeover(outcome)


def _failed_commands(outcome: Outcome) -> Iterator[str]:
    for name, calls in outcome.errors.items():
        command = name.upper().replace("|", " ")
        yield f"Redis returned an error for {plural(calls, 'call')} to {command}."


def _why_no_takeover(outcome: Outcome) -> str:
    if not outcome.claims:
        return "No worker called XAUTOCLAIM to take over abandoned files."
    if not outcome.workers:
        return "All the other workers exited instead of taking over."
    if outcome.deliveries > 1:
        return _redeliveries(outcome)

    times = format_times(outcome.claims)
    return f"Workers called XAUTOCLAIM or XCLAIM {times} but did not claim the remaining files."


def _redeliveries(outcome: Outcome) -> str:
    return f"Redis delivered the same file {format_times(outcome.deliveries)}."


def _still_running(workers: int) -> str:
    if workers:
        return f"{workers} of the submission's processes did not exit."
    return "The workers had exited, but the client was still waiting for a call or thread to end."


def _wrong_counts(
    expected: Expected,
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    has_baseline: bool,
) -> list[str]:
    """Return sentences that describe how the counts differ from the expected ones."""
    if not has_baseline:
        difference = tokenizer_difference(total, outcome.counts, wrong)
        if difference:
            return [difference, word_rule(expected)]

    # With an empty stream the counts are final, even if the client did not finish.
    if not outcome.ended or outcome.is_stream_drained:
        causes = _wrong_final_counts(expected, total, outcome, wrong, has_baseline=has_baseline)
    elif high := too_high(wrong):
        causes = [f"The count is too high for {plural(high, 'word')}."]
    else:
        return []

    if outcome.single_write:
        causes.append(
            f"A worker sent {outcome.single_write} outside a Redis function or transaction, so "
            "its commit is not atomic. Add the counts and acknowledge the file in a single step."
        )
    return causes


def _wrong_final_counts(
    expected: Expected,
    total: Mapping[str, int],
    outcome: Outcome,
    wrong: Wrong,
    *,
    has_baseline: bool,
) -> list[str]:
    """Name the files that were skipped or counted twice, or else summarize the wrong counts."""
    if not has_baseline:
        surplus = {word: actual - correct for word, (correct, actual) in wrong.items()}
        if miscounted_files := miscounts.miscounted(expected, surplus):
            return miscounted_files

    standard = "the fault-free baseline" if has_baseline else "the serial count"
    causes = [f"Compared with {standard}, the result is {too_high_and_low(wrong)}."]
    if not outcome.broken and total.keys() != outcome.counts.keys():
        causes.append(word_rule(expected))
    return causes


def too_high_and_low(wrong: Wrong) -> str:
    """Return a phrase such as "too high for 1 word and too low for 2 words"."""
    high = too_high(wrong)
    low = len(wrong) - high
    return f"too high for {plural(high, 'word')} and too low for {plural(low, 'word')}"


def _were(count: int, noun: str) -> str:
    return plural(count, f"{noun} was", f"{noun}s were")


def _empty_tweets_hint(expected: Expected, outcome: Outcome) -> str:
    """Explain an exception that tweets without text cause, or return "" for any other."""
    if not FLOAT_AS_TEXT.search(exception(outcome.traceback)):
        return ""
    if not any(name.endswith(".csv") and "nan" in words for name, words in expected.items()):
        return ""

    return (
        "Some tweets have an empty text, which pandas reads as the float NaN. Convert each text "
        'with `str(text)`, so that an empty tweet counts as the word "nan".'
    )


def _option_hint(outcome: Outcome) -> str:
    """Suggest --lab 5 or --keep-client, if the run lacked something that the option may provide."""
    if exception(outcome.traceback).endswith("has no attribute 'MyRedis'"):
        return "If this is a solution for lab 5, pass --lab 5."

    is_lacking = {
        "setup": _lacks_setup(outcome),
        "takeovers": not outcome.claims and bool(outcome.pending or outcome.unmet),
        "checkpoints": outcome.lacks_checkpoint,
    }
    for duty in outcome.client_duties:
        if is_lacking[duty]:
            return (
                "The grader did not run the submission's client.py. If the workers rely on it for "
                f"{duty}, grade the submission with --keep-client."
            )
    return ""


def _lacks_setup(outcome: Outcome) -> bool:
    """Return whether the run failed in the way that it would if nobody had prepared the job."""
    if outcome.counts or outcome.library_error:
        return False

    if error := exception(outcome.traceback):
        return bool(MISSING_SETUP.match(error))
    return bool(outcome.errors) or not outcome.group
