"""Running work on several hosts in parallel, and interrupting it."""

from __future__ import annotations

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from provision.connect import hosts as module
from provision.connect.contract import ConnectionFailed
from provision.connect.hosts import Hosts, results_or_raise
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.inventory_file import load
from provision.inventory.schema import Host
from tests.support.netns import poll

INVENTORY = '[cluster]\nname = "many"\nconnection = "netns"\n'
HOST = '[[hosts]]\nname = "h{0}"\naddress = "198.18.0.{0}"\n'


class FakeConnector:
    """A connector that only records whether it has been closed."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.closed = threading.Event()

    def close(self) -> None:
        self.closed.set()

    end = close


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    monkeypatch.setattr(module, "connect", lambda _, host: FakeConnector(host))
    path = tmp_path / "inventory.toml"
    path.write_text(INVENTORY + "".join(HOST.format(n) for n in (1, 2, 3)))
    return Hosts(load(path))


def test_a_failure_on_one_host_does_not_stop_the_others(hosts: Hosts) -> None:
    def work(host: Host) -> str:
        if host.name == "h2":
            raise ValueError("h2 is odd")
        return host.address

    results = hosts.each(work)
    assert list(results) == ["h1", "h2", "h3"]
    assert (results["h1"], results["h3"]) == ("198.18.0.1", "198.18.0.3")
    with pytest.raises(ValueError, match="h2 is odd"):
        results_or_raise(results)
    assert hosts.each(work, []) == {}
    only = hosts.each(work, [hosts.inventory.host("h3")])
    assert results_or_raise(only) == {"h3": "198.18.0.3"}


def test_an_interrupt_in_one_thread_closes_every_connection(hosts: Hosts) -> None:
    def work(host: Host) -> None:
        if host.name == "h1":
            raise KeyboardInterrupt
        connector: Any = hosts.connector(host)
        assert connector.closed.wait(60)

    with pytest.raises(KeyboardInterrupt):
        hosts.each(work)


def test_an_interrupt_blocks_further_commands_but_not_the_cleanup(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupt may arrive while h2 is between two commands, with no process to kill."""
    monkeypatch.setattr(module, "connect", lambda _, host: LoopbackConnector(host))
    started, refused = threading.Event(), []
    with Hosts(hosts.inventory) as local:
        h1, h2, _ = local.inventory.hosts

        def work(host: Host) -> None:
            if host == h1:
                assert started.wait(60)
                raise KeyboardInterrupt
            started.set()
            with pytest.raises(ConnectionFailed, match="interrupted"):
                poll(lambda: local.connector(host).run("true", check=False).stdout)
            refused.append(host)

        with pytest.raises(KeyboardInterrupt):
            local.each(work, [h1, h2])
        assert refused == [h2]
        local.connector(h2).run("true")


def test_exiting_the_context_manager_closes_every_connection(hosts: Hosts) -> None:
    connectors: list[Any] = [hosts.connector(host) for host in hosts.inventory.hosts]
    with hosts:
        assert not any(connector.closed.is_set() for connector in connectors)
    assert all(connector.closed.is_set() for connector in connectors)


def test_closing_a_connector_kills_the_commands_of_all_threads(tmp_path: Path) -> None:
    connector = LoopbackConnector(Host("h1", "127.0.0.1"))

    def run(name: str) -> int:
        command = f"touch {tmp_path}/{name}; exec sleep 600"
        return connector.run(command, outside=True, check=False, timeout=None).exit_code

    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run, name) for name in ("one", "two")]
        poll(lambda: len(list(tmp_path.iterdir())) == 2)

        def all_commands_exit() -> bool:
            connector.close()  # retried, because it can miss a command that is just starting
            return all(run.done() for run in runs)

        poll(all_commands_exit)
        assert [run.result() for run in runs] == [-signal.SIGKILL] * 2
