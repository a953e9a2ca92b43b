"""Probing TCP ports."""

from __future__ import annotations

import json
import socket
import sys

import pytest

from provision.agent import legacy_commands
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


def test_the_probe_accepts_the_command_line_of_older_versions(monkeypatch, capsys) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        target = f"127.0.0.1:{not_listening.getsockname()[1]}"
        monkeypatch.setattr(sys, "argv", ["faults.host.probe", "5", target])
        with pytest.raises(SystemExit, match="0"):
            legacy_commands.main("probe")
    assert json.loads(capsys.readouterr().out) == {target: "Connection refused"}
