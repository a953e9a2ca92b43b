"""Measuring how far a host's clock is ahead of the controller's."""

from types import SimpleNamespace

import pytest

from provision.connect import host_clock
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.provision.connect.sample_requests import install_agent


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


@pytest.mark.parametrize("has_agent", [True, False])
def test_the_clock_is_read_by_the_agent_or_else_by_a_shell(has_agent, tmp_path, monkeypatch):
    connector = LoopbackConnector(Host("h1", "127.0.0.1"))
    monkeypatch.setattr(connector, "is_local", False)
    if has_agent:
        install_agent(tmp_path)
        monkeypatch.setattr(connector, "run", None)
    assert host_clock.seconds_ahead(connector, str(tmp_path)) == 0
