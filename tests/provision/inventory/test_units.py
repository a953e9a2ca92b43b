"""Parsing sizes, durations, percentages and counts."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import units
from tests.runner.random_examples import UNICODE

NAMES = st.sampled_from(sorted(units.SIZES))
CASES = st.sampled_from([str.lower, str.upper, str.title])
SPACES = st.sampled_from(["", " "])


@given(st.integers(1, 1000), NAMES, CASES, SPACES)
def test_a_size_is_parsed_regardless_of_letter_case_and_spaces(
    number: int, unit: str, case, space: str
) -> None:
    written = f"{number}{space}{case(unit)}"
    assert units.size().parse(written) == number * units.SIZES[unit]


@given(st.integers(1, 86_400_000))
def test_a_duration_parses_to_the_same_value_in_every_unit(milliseconds: int) -> None:
    seconds = milliseconds / 1000
    wide = units.duration(0.0001)
    written = [f"{milliseconds}ms", f"{seconds:.3f}", f"{seconds:.3f}s", f"{seconds / 60:.9f} m"]
    for text in written:
        assert wide.parse(text) == pytest.approx(seconds, abs=1e-6)
    assert wide.parse(units.describe_duration(seconds)) == pytest.approx(seconds, rel=1e-5)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0.0001, "0.1ms"), (0.05, "50ms"), (1.5, "1.5s"), (90, "90s"), (1200, "20m"), (3600, "1h")],
)
def test_a_duration_is_formatted_in_a_convenient_unit(seconds: float, text: str) -> None:
    assert units.describe_duration(seconds) == text


@given(st.floats(0, 100))
def test_a_fraction_or_percentage_can_be_written_with_or_without_a_percent_sign(
    value: float,
) -> None:
    assert units.percent(0, 100).parse(f"{value:.6f}") == pytest.approx(value, abs=1e-6)
    assert units.percent(0, 100).parse(f"{value:.6f}%") == pytest.approx(value, abs=1e-6)
    assert units.share().parse(f"{value:.6f}%") == pytest.approx(value / 100, abs=1e-6)
    assert units.share().parse(f"{value / 100:.8f}") == pytest.approx(value / 100, abs=1e-6)


@given(st.integers(), st.integers(0, 50), st.integers(51, 100))
def test_the_error_gives_the_valid_range_if_a_count_is_out_of_range(
    number: int, least: int, most: int
) -> None:
    allowed = units.count(least, most)
    if least <= number <= most:
        assert allowed.option("--many", str(number)) == number
        return
    with pytest.raises(UsageError) as refused:
        allowed.option("--many", str(number))
    for fact in ("--many", f"'{number}'", f"integer between {least} and {most}"):
        assert fact in str(refused.value)


def test_the_error_gives_the_required_value_if_the_minimum_equals_the_maximum() -> None:
    assert units.count(1, 1).option("--many", "1") == 1
    with pytest.raises(UsageError, match="must be 1, got '2'"):
        units.count(1, 1).option("--many", "2")


@given(st.text(UNICODE))
def test_arbitrary_text_is_either_rejected_or_parsed_to_a_value_within_limits(text: str) -> None:
    for quantity in (units.size(), units.duration(0.1, 10), units.percent(1, 9), units.share()):
        with suppress(ValueError):
            assert 0 <= quantity.parse(text) <= units.LARGEST


ARABIC = "\N{ARABIC-INDIC DIGIT ONE}"


@pytest.mark.parametrize(
    "text", ["", " ", "1e999", "inf", "nan", "-1", "0x10", "1_0", ARABIC, "1.5MB"]
)
def test_malformed_numbers_are_refused(text: str) -> None:
    for quantity in (units.size(), units.duration(0.1), units.percent(0, 100), units.share()):
        with pytest.raises(UsageError, match=r"^--option must be .*, got '.*'"):
            quantity.option("--option", text)
