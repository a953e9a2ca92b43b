"""How many workers a stream asks for, from literal histories, and how it asks."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.netns import poll
from tests.wc.core.test_config import load
from wc.driver.queueing import worker_scale
from wc.driver.queueing.worker_scale import WorkerDemand, WorkerScale

LIMIT = 100
#: Each second's inputs in flight, and how many workers are asked for then, of 2 to 4.
HISTORIES = {
    "nothing to do": ([0] * 25, [2] * 25),
    "one more each three busy seconds": ([51] * 10, [2, 2, 3, 3, 3, 4, 4, 4, 4, 4]),
    "half of the limit is not much": ([50] * 9, [2] * 9),
    "short bursts": ([99, 99, 10] * 5, [2] * 15),
    "one fewer each ten idle seconds": (
        [99] * 6 + [0] * 21,
        [2, 2, 3, 3, 3, 4, *[4] * 9, *[3] * 10, *[2] * 2],
    ),
    "not quite idle": ([99] * 6 + [0, 0, 0, 0, 0, 0, 0, 0, 0, 3] * 3, [2, 2, 3, 3, 3, *[4] * 31]),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_demand(name: str) -> None:
    history, expected = HISTORIES[name]
    demand, counts = WorkerDemand(2, 4), [2]
    for in_flight in history:
        counts.append(demand.decide(in_flight, LIMIT, counts[-1]))
    assert counts[1:] == expected


def test_workers_without_an_input_are_not_too_few() -> None:
    """Given a limit so low that four workers have all that may be in flight. Expect no fifth."""
    demand = WorkerDemand(1, 9)
    assert [demand.decide(4, 4, 4) for _ in range(9)] == [1] * 9


def test_a_worker_that_takes_long_to_start_is_not_asked_for_twice() -> None:
    """Given two workers running, though a third was asked for. Expect the wish to stay three."""
    demand = WorkerDemand(2, 9)
    assert [demand.decide(99, LIMIT, 2) for _ in range(9)] == [2, 2, *[3] * 7]


@pytest.mark.parametrize("rate", [0.5, 1.5, 2.5, 3.9, 9.0])
def test_a_steady_stream_has_a_steady_number_of_workers(rate: float) -> None:
    """Given so many inputs a second, and workers that do one a second each. Expect their number to
    become steady within five minutes."""
    demand, count, in_flight, arrived, counts = WorkerDemand(1, 6), 1, 0, 0.0, []
    for _ in range(900):
        arrived += rate
        in_flight = min(LIMIT, in_flight + int(arrived))
        arrived %= 1
        count = demand.decide(in_flight, LIMIT, count)
        in_flight -= min(in_flight, count)
        counts.append(count)
    assert len(set(counts[300:])) == 1
    assert counts[-1] >= min(rate, 6)


def test_a_wish_is_sent_at_once_and_now_and_then_again(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    scale = WorkerScale(load(tmp_path, workers_per_host=2, workers_most=4))
    token = "<!--XSUPERVISOR:BEGIN-->workers 3<!--XSUPERVISOR:END-->"
    for _ in range(100):
        scale.request_workers(3)
    assert capfd.readouterr().out == token
    monkeypatch.setattr(worker_scale, "REPEAT_SECONDS", 0.2)
    poll(lambda: scale.request_workers(3) or capfd.readouterr().out == token)


def test_nothing_is_sent_where_no_more_workers_may_be(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Given a host with as many workers as it may have, or an older version's configuration."""
    for changes in ({"workers_per_host": 4, "workers_most": 4}, {}):
        WorkerScale(load(tmp_path, **changes)).request_workers(9)
    assert capfd.readouterr().out == ""
