"""Explain why a run failed, based only on what the grader actually observed."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from cgroups.common.wording import plural, sentence
from faultline.grader.miscounts import Expected, Wrong, miscounted, tokenizer_difference, word_rule
from faultline.grader.sandbox.sandbox_messages import NO_CHECKPOINT, TIMED_OUT, Outcome
from provision.reporting.formats import format_times

#: The errors that Python raises when a float is used as a string.
FLOAT_AS_TEXT = re.compile(
    rf"'float' object (has no attribute '({'|'.join(dir(str))})'|is not iterable)"
    r"|'float' has no len|expected str instance, float found|concatenate str \(not \"float\"\)"
    r"|expected string or bytes-like object(, got 'float'|$)"
)
#: The exceptions that a missing directory, argument, setting or Redis function can cause.
MISSING_SETUP = re.compile(r"[\w.]*(FileNotFound|OS|Key|Attribute|Name|Type|Response)Error")


def cause(
    expected: Expected, total: Mapping[str, int], outcome: Outcome, wrong: Wrong, *, is_own: bool
) -> str:
    """Return an explanation of why a run failed.

    ``total`` holds the expected counts. They come from the submission's own fault-free run if
    ``is_own`` is true, and from a serial count otherwise.
    """
    ended, raised = outcome.ended, located_exception(outcome)
    error = exception(outcome.traceback)
    empty_tweets = _empty_tweets_hint(expected, error)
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
        causes.append(_other_lab_hint(error) or _keep_client_hint(outcome, error))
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
    expected: Expected, total: Mapping[str, int], outcome: Outcome, wrong: Wrong, *, is_own: bool
) -> Iterator[str]:
    """Yield sentences that describe how the counts differ from the expected ones."""
    if not is_own and (other := tokenizer_difference(total, outcome.counts, wrong)):
        yield other
        yield word_rule(expected)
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
            yield word_rule(expected)
    if outcome.single_write and (high or is_final):
        yield (
            f"A worker sent {outcome.single_write} outside a Redis function or transaction, so "
            "its commit is not atomic. Add the counts and acknowledge the file in a single step."
        )


def _were(count: int, noun: str) -> str:
    return plural(count, f"{noun} was", f"{noun}s were")


def _empty_tweets_hint(expected: Expected, exception: str) -> str:
    """Explain an exception that tweets without text cause, or return "" for any other."""
    has_empty = any(name.endswith(".csv") and "nan" in words for name, words in expected.items())
    if not has_empty or not FLOAT_AS_TEXT.search(exception):
        return ""
    return (
        "Some tweets have an empty text, which pandas reads as the float NaN. Convert each text "
        'with `str(text)`, so that an empty tweet counts as the word "nan".'
    )


def _other_lab_hint(exception: str) -> str:
    """Suggest --lab 5 if the class that labs 1 to 4 require is missing."""
    is_missing = exception.endswith("has no attribute 'MyRedis'")
    return "If this is a solution for lab 5, pass --lab 5." if is_missing else ""


def _keep_client_hint(outcome: Outcome, exception: str) -> str:
    """Suggest --keep-client if the run lacked something that the skipped client.py may provide."""
    lacks_setup = (
        MISSING_SETUP.match(exception) if exception else outcome.errors or not outcome.group
    )
    lacking = {
        "setup": lacks_setup and not outcome.counts and not outcome.library_error,
        "takeovers": not outcome.claims and (outcome.pending or outcome.unmet),
        "checkpoints": any(text.startswith(NO_CHECKPOINT) for text in outcome.unmet),
    }
    for duty in outcome.client_duties:
        if lacking[duty]:
            return (
                "The grader did not run the submission's client.py. If the workers rely on it for "
                f"{duty}, grade the submission with --keep-client."
            )
    return ""
