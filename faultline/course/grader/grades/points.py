"""Read the grading scheme from a TOML file and compute each submission's points."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, SEARCH, WORDS
from faultline_common.reporting.exit_codes import UsageError
from provision.text_files import parse_toml, read_text

#: Shown in place of points that cannot be determined yet.
UNKNOWN = "?"


def read_points(path: str, faults: Sequence[str]) -> dict[str, float]:
    """Read how many points each test is worth.

    Raises UsageError if the file is invalid or refers to a fault that is not in ``faults``.
    """
    try:
        points = parse_toml(read_text(path), path)
    except OSError as error:
        raise UsageError(f"Cannot read the --points file {path}: {error.strerror}") from None
    for name, value in points.items():
        if name not in (*LAB_TESTS, WORDS):
            known = f"{', '.join(LAB_TESTS)} and {WORDS}"
            raise UsageError(f"{path}: Unknown fault {name!r}. The valid keys are {known}.")
        if name == WORDS and [*faults] == [SEARCH]:
            raise UsageError(f"{path} assigns points to {WORDS}, which the search does not test.")
        if name not in (*faults, WORDS):
            raise UsageError(
                f"{path} assigns points to the {name} fault, which is not being tested. Remove "
                f"that line, or pass --faults {','.join([*faults, name])}."
            )
        if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 1e6:
            raise UsageError(
                f"{path}: The points for {name} must be a non-negative number below 1,000,000, "
                f"got {value!r}."
            )
    if not points:
        raise UsageError(f"{path} does not assign any points. Add a line such as `crash = 5`.")
    return points


def earned(points: Mapping[str, float], results: Mapping[str, str]) -> dict[str, float | str]:
    """Return the points earned for each test, using "?" for tests with no definite result."""
    return {
        fault: {"correct": value, "wrong": 0}.get(results[fault], UNKNOWN)
        for fault, value in points.items()
    }


def total(earned: Mapping[str, float | str]) -> float | str:
    """Add up the points. If some are unknown, return a string such as `10 + ?`."""
    known = [value for value in earned.values() if not isinstance(value, str)]
    if len(known) == len(earned):
        return sum(known)
    return f"{sum(known):g} + {UNKNOWN}" if known else UNKNOWN
