"""The worked example in docs/explanation/protocol.md produces the numbers that it shows."""

import doctest


def test_the_worked_example_matches_the_reference_model():
    result = doctest.testfile("../../docs/explanation/protocol.md")
    assert result.attempted
    assert not result.failed
