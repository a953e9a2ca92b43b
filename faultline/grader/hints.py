"""Advice for failures whose cause is not obvious from the error."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping

from faultline.grader.sandbox.task import NO_CHECKPOINT, Outcome

#: The errors that Python raises when a float is used as a string.
FLOAT_AS_TEXT = re.compile(
    rf"'float' object (has no attribute '({'|'.join(dir(str))})'|is not iterable)"
    r"|'float' has no len|expected str instance, float found|concatenate str \(not \"float\"\)"
    r"|expected string or bytes-like object(, got 'float'|$)"
)
#: The exceptions that a missing directory, argument, setting or Redis function can cause.
MISSING_SETUP = re.compile(r"[\w.]*(FileNotFound|OS|Key|Attribute|Name|Type|Response)Error")


def word_rule(files: Iterable[str]) -> str:
    """State how labs/serial.py splits the given files into words."""
    rules = {
        'each tweet with `str(text).split(" ")`' if name.endswith(".csv")
        else "each text file with `text.split()`"
        for name in files
    }  # fmt: skip
    return (
        f"The expected rule is to split {' and '.join(sorted(rules))}, and to count every piece "
        "without changing its case or punctuation."
    )


def empty_tweets(expected: Mapping[str, Counter[str]], exception: str) -> str:
    """Explain an exception that tweets without text cause, or return "" for any other."""
    has_empty = any(name.endswith(".csv") and "nan" in words for name, words in expected.items())
    if not has_empty or not FLOAT_AS_TEXT.search(exception):
        return ""
    return (
        "Some tweets have an empty text, which pandas reads as the float NaN. Convert each text "
        'with `str(text)`, so that an empty tweet counts as the word "nan".'
    )


def other_lab(exception: str) -> str:
    """Suggest --lab 5 if the class that labs 1 to 4 require is missing."""
    is_missing = exception.endswith("has no attribute 'MyRedis'")
    return "If this is a solution for lab 5, pass --lab 5." if is_missing else ""


def keep_client(outcome: Outcome, exception: str) -> str:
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
