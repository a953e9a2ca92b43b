"""A schedule determines when a stream's inputs are due."""

from __future__ import annotations

from itertools import islice, pairwise

import pytest

from wc.jobs.manifests.schedule import TICK, Schedule


def due(schedule: Schedule, of: int = 1) -> list[tuple[float, int]]:
    """Return (time, number of inputs) pairs for a schedule that is shared by ``of`` hosts."""
    found = [(tick * TICK, n) for index in range(of) for tick, n in schedule.due(index, of)]
    return sorted(found)


def test_inputs_are_evenly_spaced_if_the_rate_is_constant() -> None:
    times = due(Schedule(begins=0, seconds=2, rate=25))
    assert times == [(pytest.approx(0.04 * number), 1) for number in range(50)]


@pytest.mark.parametrize("poisson", [False, True])
@pytest.mark.parametrize("of", [1, 3, 7])
def test_a_schedule_is_divided_evenly_among_the_hosts(of: int, poisson: bool) -> None:
    schedule = Schedule(0, 5, 333, poisson=poisson, seed=4)
    alone = sum(number for _, number in due(schedule))
    assert sum(number for _, number in due(schedule, of)) == alone
    shares = [sum(number for _, number in schedule.due(index, of)) for index in range(of)]
    assert max(shares) - min(shares) <= 1


def test_a_ramp_raises_the_rate_linearly_and_then_holds_it() -> None:
    schedule = Schedule(begins=0, seconds=20, rate=10, ramp_rate=110, ramp_seconds=10)
    assert schedule.expected(10) == 600
    assert schedule.expected(20) == 600 + 1100
    times = due(schedule)
    assert sum(number for at, number in times if at < 10) == 600
    assert sum(number for _, number in times) == 1700


def test_sending_inputs_in_batches_does_not_change_the_average_rate() -> None:
    times = due(Schedule(begins=0, seconds=2, rate=20, batch=10))
    assert times == [(0.0, 10), (0.5, 10), (1.0, 10), (1.5, 10)]


def test_poisson_arrivals_match_the_rate_on_average() -> None:
    """The gaps between arrivals must be uneven, and the same seed must give the same times."""
    schedule = Schedule(0, 100, 50, poisson=True, seed=1)
    times = due(schedule)
    assert times == due(schedule) != due(Schedule(0, 100, 50, poisson=True, seed=2))
    assert sum(number for _, number in times) == pytest.approx(5000, abs=5 * 5000**0.5)
    gaps = [later - at for (at, _), (later, _) in pairwise(times)]
    assert max(gaps) > 4 / 50


def test_a_schedule_with_a_duration_of_zero_never_ends() -> None:
    assert sum(number for _, number in islice(Schedule(0, 0, 50).due(0, 1), 1000)) == 1000
