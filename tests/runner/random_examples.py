"""Hypothesis settings: the same few examples on every run, or new ones with FAULTLINE_LARGE=1."""

from __future__ import annotations

import os

from hypothesis import HealthCheck, settings, strategies
from hypothesis.internal.conjecture import providers

#: Every character that UTF-8 can encode. This is also the default alphabet of `text()`, but
#: Hypothesis takes seconds to work that one out in a new checkout.
UNICODE = strategies.characters(exclude_categories=["Cs"])


def configure() -> None:
    large = os.environ.get("FAULTLINE_LARGE") == "1"
    settings.register_profile(
        "faultline",
        max_examples=200 if large else 25,
        derandomize=not large,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("faultline")
    # By default, Hypothesis draws constants from every imported project module. Turn that off, or
    # a seed would give different examples depending on which other tests had run.
    providers._get_local_constants = lambda: providers._local_constants
