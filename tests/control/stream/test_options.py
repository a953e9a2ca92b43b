"""What makes a job a stream, from what was typed."""

from __future__ import annotations

from typing import Any

import pytest

from faultline.control.stream.options import stream_options
from provision.exit_codes import UsageError

NOTHING: dict[str, Any] = {
    **dict.fromkeys(("rate", "ramp", "duration", "seed", "batch", "policy", "in_flight")),
    **{"poisson": False, "loop": False, "window": None, "watch": None},
}


def test_a_rate_and_a_ramp() -> None:
    steady = stream_options(**NOTHING | {"rate": "20", "loop": True})
    assert steady["schedule"]["rate"] == 20
    assert steady["schedule"]["seconds"] == 600
    ramp = stream_options(**NOTHING | {"ramp": "20:200:1m", "window": "10s", "policy": "shed"})
    schedule = ramp["schedule"]
    assert [schedule[key] for key in ("rate", "ramp_rate", "ramp_seconds")] == [20, 200, 60]
    assert (schedule["seconds"], ramp["window"], ramp["policy"]) == (0, 10, "shed")


def test_the_same_chance_again() -> None:
    """Given no seed, expect one to be chosen, which the job keeps."""
    given = NOTHING | {"rate": "5", "poisson": True}
    seeds = {stream_options(**given)["schedule"]["seed"] for _ in range(5)}
    assert len(seeds) > 1
    assert stream_options(**given | {"seed": "7"})["schedule"]["seed"] == 7


@pytest.mark.parametrize(
    ("typed", "reason"),
    [
        ({}, "say how many files a second"),
        ({"rate": "20", "ramp": "1:2:3"}, "say how many files a second"),
        ({"rate": "fast"}, "--rate 'fast'"),
        ({"ramp": "20:200"}, "--ramp '20:200': allowed is FROM:TO:SECONDS"),
        ({"rate": "20", "seed": "7"}, "--seed: it is for --poisson"),
        ({"rate": "20", "policy": "drop"}, "--policy 'drop'"),
        ({"rate": "100000", "duration": "1h"}, "360,000,000 files at most"),
        ({"watch": "/new", "loop": True}, "--watch: files are sent when they come"),
        ({"watch": "/new", "policy": "shed"}, "--policy shed: not with --watch"),
        ({"watch": "s3://new"}, "--watch s3://new: allowed is a folder"),
        ({"rate": "fast"}, "allowed is max, or a number from 0.001 to 1000000"),
    ],
)
def test_what_is_refused(typed: dict[str, Any], reason: str) -> None:
    with pytest.raises(UsageError) as refused:
        stream_options(**NOTHING | typed)
    assert reason in str(refused.value)
