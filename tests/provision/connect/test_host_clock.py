"""Measuring how far a host's clock is ahead of the controller's."""

from types import SimpleNamespace

import pytest

from provision.connect import host_clock


class SlowToConnect:
    """A host that takes 10 s to connect to, and 1 s in each direction after that."""

    is_local = False

    def __init__(self, ahead):
        self.ahead, self.now = ahead, 0

    def run(self, _command):
        self.now = max(self.now, 10) + 2
        return SimpleNamespace(stdout=f"{self.now - 1 + self.ahead}\n")


@pytest.mark.parametrize("ahead", [-5, 0, 3600])
def test_the_time_it_takes_to_connect_does_not_affect_the_result(ahead, monkeypatch):
    host = SlowToConnect(ahead)
    clock = SimpleNamespace(CLOCK_REALTIME=0, clock_gettime=lambda _: host.now)
    monkeypatch.setattr(host_clock, "time", clock)
    assert host_clock.seconds_ahead(host) == ahead
