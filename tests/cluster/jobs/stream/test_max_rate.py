"""The search for the highest rate that a cluster can sustain."""

import pytest

from faultline.cluster.jobs import rate_search


@pytest.mark.parametrize("most", [0.5, 30.0, 777.0, 16_000.0])
def test_the_search_finds_tight_bounds_on_the_highest_sustainable_rate(most: float) -> None:
    kept_up, too_much = rate_search.search(lambda rate: rate <= most)
    assert kept_up <= most < too_much <= max(1.0, kept_up) * rate_search.PRECISION
