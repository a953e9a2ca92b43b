"""Poll intervals and timeouts grow on slow hosts, and timeouts can also be scaled by hand."""

import threading
from itertools import chain
from types import SimpleNamespace

import pytest

from faultline_common import host_speed
from wc.backends.redis.replica import CONNECT_SECONDS, options
from wc.host import pacing


@pytest.fixture(autouse=True)
def _no_timeout_scale(monkeypatch):
    monkeypatch.delenv("FAULTLINE_TIMEOUT_SCALE", raising=False)


def clock(durations):
    """Return a fake clock on which successive operations seem to take the given ``durations``."""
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
def test_poll_intervals_and_timeouts_are_longer_on_a_slow_host(milliseconds, factor, monkeypatch):
    thread_time = clock(sample / 1000 for sample in milliseconds)
    monkeypatch.setattr(host_speed, "time", SimpleNamespace(thread_time=thread_time))
    measured = host_speed.slowdown.__wrapped__()  # bypass the cached result for this machine
    monkeypatch.setattr(host_speed, "slowdown", lambda: measured)
    assert pacing.interval(1.0, replicas=3) == pytest.approx(factor)
    assert options("worker", "password", 4.0)["socket_timeout"] == pytest.approx(4 * factor)


@pytest.mark.parametrize(("value", "factor"), [("", 1), ("3", 3), ("0.5", 0.5)])
def test_the_timeout_scale_applies_to_timeouts_but_not_to_poll_intervals(
    value, factor, monkeypatch
):
    monkeypatch.setattr(host_speed, "slowdown", lambda: 2.0)
    monkeypatch.setenv("FAULTLINE_TIMEOUT_SCALE", value)
    connection = options("worker", "password", 4.0)
    assert host_speed.timeout(4.0) == connection["socket_timeout"] == 8 * factor
    assert connection["socket_connect_timeout"] == CONNECT_SECONDS * factor
    assert host_speed.scaled(1.0) == pacing.interval(1.0, replicas=3) == 2


@pytest.mark.parametrize("value", ["0", "-1", "inf", "nan", "twice"])
def test_an_invalid_timeout_scale_is_refused(value, monkeypatch):
    monkeypatch.setenv("FAULTLINE_TIMEOUT_SCALE", value)
    with pytest.raises(ValueError, match=f"SCALE must be a positive number, got '{value}'"):
        host_speed.timeout(1.0)


def test_the_interval_between_ticks_is_longer_only_after_a_slow_poll(monkeypatch):
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=clock([0.1, 2, 120, 0.1])))
    waits = []

    class Stop(threading.Event):
        def wait(self, timeout=None):
            waits.append(timeout)
            return len(waits) == 5

    assert len(list(pacing.ticks(3, Stop()))) == 4
    assert waits == [3, 3, 18, 60, 3]
