"""How a stream decides how many workers it needs, and requests them from the scaler."""

from types import SimpleNamespace

import pytest

from tests.wc.support.host_config import load_config
from wc.stream import worker_scale
from wc.stream.worker_scale import WorkerDemand, WorkerScale

#: The maximum number of inputs in flight.
LIMIT = 100


@pytest.mark.parametrize(
    ("in_flight", "workers"),
    [
        pytest.param([0] * 25, [2] * 25, id="stays at the minimum when idle"),
        pytest.param(
            [51] * 10, [2, 2, 3, 3, 3, 4, 4, 4, 4, 4], id="adds a worker every three busy seconds"
        ),
        pytest.param([50] * 9, [2] * 9, id="half of the limit is not busy"),
        pytest.param([99, 99, 10] * 5, [2] * 15, id="ignores short bursts"),
        pytest.param(
            [99] * 6 + [0] * 21,
            [2, 2, 3, 3, 3, 4, *[4] * 9, *[3] * 10, *[2] * 2],
            id="removes a worker every ten idle seconds",
        ),
        pytest.param(
            [99] * 6 + [0, 0, 0, 0, 0, 0, 0, 0, 0, 3] * 3,
            [2, 2, 3, 3, 3, *[4] * 31],
            id="keeps workers that are occasionally needed",
        ),
    ],
)
def test_the_number_of_workers_follows_the_load(in_flight, workers):
    """``in_flight`` and ``workers`` each hold one value per second."""
    demand, counts = WorkerDemand(2, 4), [2]
    for inputs in in_flight:
        counts.append(demand.decide(inputs, LIMIT, counts[-1]))
    assert counts[1:] == workers


def test_no_worker_is_added_if_there_is_already_one_worker_per_input():
    demand = WorkerDemand(1, 9)
    assert [demand.decide(in_flight=4, limit=4, running_now=4) for _ in range(9)] == [1] * 9


def test_a_worker_is_not_requested_twice_if_it_is_slow_to_start():
    demand = WorkerDemand(2, 9)
    assert [demand.decide(99, LIMIT, running_now=2) for _ in range(9)] == [2, 2, *[3] * 7]


@pytest.mark.parametrize("rate", [0.5, 1.5, 2.5, 3.9, 9.0])
def test_the_number_of_workers_settles_within_five_minutes_if_the_load_is_constant(rate):
    """In this simulation, each worker processes one input per second."""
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


def test_a_request_for_workers_is_repeated_once_per_interval_if_it_has_not_changed(
    tmp_path, capfd, monkeypatch
):
    now = 100.0
    monkeypatch.setattr(worker_scale, "time", SimpleNamespace(monotonic=lambda: now))
    scale = WorkerScale(load_config(tmp_path, workers_per_host=2, workers_most=4))
    for _ in range(2):
        scale.request_workers(3)
        scale.request_workers(3)
        assert capfd.readouterr().out == "<!--XSUPERVISOR:BEGIN-->workers 3<!--XSUPERVISOR:END-->"
        now += worker_scale.REPEAT_SECONDS


def test_no_workers_are_requested_if_the_host_has_no_spare_workers(tmp_path, capfd):
    WorkerScale(load_config(tmp_path, workers_per_host=4, workers_most=4)).request_workers(9)
    assert capfd.readouterr().out == ""
