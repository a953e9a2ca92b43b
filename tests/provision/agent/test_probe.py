"""Probing TCP ports."""

from __future__ import annotations

import socket

import pytest

from provision.agent.probe import Probe


@pytest.mark.parametrize("seconds", [5.0, 0.0], ids=["long timeout", "timeout already expired"])
def test_a_probe_reports_open_and_closed_ports_even_if_its_timeout_has_expired(
    seconds: float,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        open_, closed = (f"127.0.0.1:{one.getsockname()[1]}" for one in (server, not_listening))
        found = Probe(targets=[open_, closed], seconds=seconds).run("")
        assert found == {open_: "", closed: "ECONNREFUSED"}
