"""Formatting values for people."""

import pytest

from faultline_common.reporting.formats import format_age


@pytest.mark.parametrize(
    ("seconds", "text"), [(119, "119 s"), (120, "2 min"), (3 * 3600, "3 h"), (2 * 86400, "2 d")]
)
def test_an_age_is_shown_in_a_larger_unit_once_it_reaches_two_of_them(seconds, text):
    assert format_age(seconds) == text
