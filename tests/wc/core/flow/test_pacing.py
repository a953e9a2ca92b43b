"""Polling backs off on slow hosts, and is unaffected on ordinary ones."""

import threading
from itertools import chain
from types import SimpleNamespace

import pytest

from wc.backends.redis.replica import options
from wc.core.flow import host_speed, pacing


def clock(durations):
    """Return a clock on which successive pairs of readings are these durations apart."""
    return chain.from_iterable((0.0, seconds) for seconds in durations).__next__


@pytest.mark.parametrize(
    ("milliseconds", "factor"),
    [
        pytest.param([0.3], 1, id="ordinary"),
        pytest.param([40] * 8 + [0.3], 1, id="ordinary but interrupted"),
        pytest.param([40, 2, *[4] * 7], 5, id="emulated"),
        pytest.param([400] * 9, 8, id="capped"),
    ],
)
def test_intervals_and_timeouts_follow_the_speed_of_the_host(milliseconds, factor, monkeypatch):
    thread_time = clock(sample / 1000 for sample in milliseconds)
    monkeypatch.setattr(host_speed, "time", SimpleNamespace(thread_time=thread_time))
    measured = host_speed.slowdown.__wrapped__()  # leave the real, cached measurement alone
    monkeypatch.setattr(host_speed, "slowdown", lambda: measured)
    assert pacing.interval(1.0, replicas=3) == pytest.approx(factor)
    assert options("worker", "password", 4.0)["socket_timeout"] == pytest.approx(4 * factor)


def test_ticks_back_off_only_while_polls_are_slow(monkeypatch):
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=clock([0.1, 2, 120, 0.1])))
    waits = []

    class Stop(threading.Event):
        def wait(self, timeout=None):
            waits.append(timeout)
            return len(waits) == 5

    assert len(list(pacing.ticks(3, Stop()))) == 4
    assert waits == [3, 3, 18, 60, 3]
