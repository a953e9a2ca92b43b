"""Read the grading scheme from a TOML file and compute each submission's points."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from faultline.course.grader.grades.grade_store import Result, Settings
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, WORDS
from faultline_common.reporting.exit_codes import UsageError
from provision.files.text_files import parse_toml, read_text

#: How many points each test is worth. A test that is not listed carries no points.
Points = Mapping[str, float]
#: Shown in place of points that cannot be determined yet.
UNDECIDED = "?"
POINTS_LIMIT = 1_000_000


@dataclass(frozen=True)
class Score:
    """A submission's points.

    ``earned`` has an entry for each test in ``possible`` whose result is correct or wrong. The
    other tests are undecided, which is not the same as earning nothing.
    """

    possible: Points
    earned: Points

    @classmethod
    def of(cls, results: Mapping[str, Result], points: Points) -> Score:
        earned: dict[str, float] = {}
        for test, value in points.items():
            if results[test] == "correct":
                earned[test] = value
            elif results[test] == "wrong":
                earned[test] = 0
        return cls(points, earned)

    def for_test(self, test: str) -> float | str:
        """Return the points earned for a test, or "?" if it is undecided."""
        return self.earned.get(test, UNDECIDED)

    @property
    def certain_total(self) -> float:
        """The sum of the points for the tests that are decided."""
        return sum(self.earned.values())

    @property
    def total(self) -> float | str:
        """The sum of the points, or a string such as `10 + ?` if some are undecided."""
        if len(self.earned) == len(self.possible):
            return self.certain_total
        if self.earned:
            return f"{self.certain_total:g} + {UNDECIDED}"
        return UNDECIDED


def read_points(path: str, settings: Settings) -> Points:
    """Read how many points each test is worth.

    Raises UsageError if the file is invalid or refers to a test that will not run.
    """
    try:
        points = parse_toml(read_text(path), path)
    except OSError as error:
        raise UsageError(f"Cannot read the --points file {path}: {error.strerror}") from None

    if not points:
        raise UsageError(f"{path} does not assign any points. Add a line such as `crash = 5`.")

    for test, value in points.items():
        if test not in settings.tests:
            raise UsageError(_why_not_tested(path, test, settings.faults))
        if not _is_valid_amount(value):
            raise UsageError(
                f"{path}: The points for {test} must be a non-negative number below "
                f"{POINTS_LIMIT:,}, got {value!r}."
            )

    return points


def _is_valid_amount(value: object) -> bool:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return False
    return 0 <= value < POINTS_LIMIT


def _why_not_tested(path: str, test: str, faults: Sequence[str]) -> str:
    if test == WORDS:
        return f"{path} assigns points to {WORDS}, which --faults {','.join(faults)} does not test."
    if test not in LAB_TESTS:
        valid_keys = f"{', '.join(LAB_TESTS)} and {WORDS}"
        return f"{path}: Unknown fault {test!r}. The valid keys are {valid_keys}."
    return (
        f"{path} assigns points to the {test} fault, which is not being tested. Remove that line, "
        f"or pass --faults {','.join([*faults, test])}."
    )
