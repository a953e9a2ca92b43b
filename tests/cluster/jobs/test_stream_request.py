"""Parsing and validating the options of `fab stream`."""

from __future__ import annotations

from typing import Any

import pytest

from faultline.cluster.jobs.options.stream_options import stream_options
from faultline_common.reporting.exit_codes import UsageError
from wc.jobs.manifests.schedule import Schedule


def test_the_rate_and_ramp_options_are_parsed_into_a_schedule() -> None:
    steady = stream_options(rate="20", loop=True).schedule
    assert (steady.rate, steady.seconds) == (20, 600)
    ramp = stream_options(ramp="20:200:1m", window="10s", policy="shed")
    assert ramp.schedule == Schedule(0, 0, rate=20, ramp_rate=200, ramp_seconds=60)
    assert (ramp.window, ramp.policy) == (10, "shed")


def test_a_poisson_schedule_gets_a_random_seed_unless_one_is_given() -> None:
    assert len({stream_options(rate=5, poisson=True).schedule.seed for _ in range(5)}) > 1
    assert stream_options(rate=5, poisson=True, seed=0).schedule.seed == 0


@pytest.mark.parametrize(
    ("typed", "reason"),
    [
        ({}, "either --rate or --ramp"),
        ({"rate": "20", "ramp": "1:2:3"}, "either --rate or --ramp"),
        ({"rate": "fast"}, "got 'fast'"),
        ({"ramp": "20:200"}, "FROM:TO:SECONDS, such as 20:200:60, got '20:200'"),
        ({"rate": "20", "seed": "7"}, "--seed requires --poisson"),
        ({"rate": "20", "policy": "drop"}, "block, shed, scale, got 'drop'"),
        ({"rate": "100000", "duration": "1h"}, "360,000,000 files"),
        ({"rate": "max", "policy": "scale"}, "--policy scale cannot be used with --rate max"),
        ({"rate": "max", "duration": "1m"}, "--duration cannot be used with --rate max"),
        ({"watch": "/new", "loop": True}, "--watch sends files as they arrive"),
        ({"watch": "/new", "policy": "shed"}, "--policy shed cannot be used with --watch"),
        ({"watch": "s3://new"}, "directory on the hosts, got the URL s3://new"),
        ({"rate": "fast"}, "--rate must be 'max' or a number between 0.001 and 1000000"),
    ],
)
def test_invalid_stream_options_are_refused(typed: dict[str, Any], reason: str) -> None:
    with pytest.raises(UsageError) as refused:
        stream_options(**typed)
    assert reason in str(refused.value)
