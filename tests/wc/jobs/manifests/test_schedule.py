"""When a stream's inputs are due."""

from __future__ import annotations

from itertools import islice, pairwise

import pytest

from wc.jobs.manifests.schedule import TICK, Schedule


def due(schedule: Schedule, of: int = 1) -> list[tuple[float, int]]:
    """(second, inputs) of all origins together."""
    found = [(tick * TICK, n) for index in range(of) for tick, n in schedule.due(index, of)]
    return sorted(found)


def test_a_constant_rate() -> None:
    # Given 25 a second for 2 s; expect one every 40 ms, the first at once
    times = due(Schedule(0, 2, 25))
    assert times == [(pytest.approx(0.04 * number), 1) for number in range(50)]


@pytest.mark.parametrize("poisson", [False, True])
@pytest.mark.parametrize("of", [1, 3, 7])
def test_origins_share_a_schedule(of: int, poisson: bool) -> None:
    """Given several origins. Expect all of them together to send what one would."""
    schedule = Schedule(0, 5, 333, poisson=poisson, seed=4)
    alone = sum(number for _, number in due(schedule))
    assert sum(number for _, number in due(schedule, of)) == alone
    shares = [sum(number for _, number in schedule.due(index, of)) for index in range(of)]
    assert max(shares) - min(shares) <= 1


def test_a_ramp() -> None:
    # Given a rate that rises from 10 to 110 within 10 s, and stays; expect the area below it
    schedule = Schedule(0, 20, 10, ramp_rate=110, ramp_seconds=10)
    assert schedule.expected(10) == 600
    assert schedule.expected(20) == 600 + 1100
    times = due(schedule)
    assert sum(number for at, number in times if at < 10) == 600
    assert sum(number for _, number in times) == 1700


def test_batches_come_at_once_and_less_often() -> None:
    times = due(Schedule(0, 2, 20, batch=10))
    assert times == [(0.0, 10), (0.5, 10), (1.0, 10), (1.5, 10)]


def test_arrivals_by_chance() -> None:
    # Given a seed; expect the same arrivals again, about as many as the rate says, and unevenly
    schedule = Schedule(0, 100, 50, poisson=True, seed=1)
    times = due(schedule)
    assert times == due(schedule) != due(Schedule(0, 100, 50, poisson=True, seed=2))
    assert sum(number for _, number in times) == pytest.approx(5000, abs=5 * 5000**0.5)
    gaps = [later - at for (at, _), (later, _) in pairwise(times)]
    assert max(gaps) > 4 / 50


def test_without_an_end_it_goes_on() -> None:
    assert sum(number for _, number in islice(Schedule(0, 0, 50).due(0, 1), 1000)) == 1000
