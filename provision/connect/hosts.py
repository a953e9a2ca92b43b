"""Work on several hosts of a cluster at once, with a connection and a thread for each."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Self, TypeVar

from provision.agent.protocol import Request
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.factory import connect
from provision.inventory.model import Host, Inventory

T = TypeVar("T")

#: The longest wait, in seconds. Python handles a Ctrl-C that comes just before a wait, or in
#: another thread, only after the wait.
SIGNAL_SECONDS = 0.2


class Hosts:
    """The hosts of a cluster. A context manager: it closes the connections that were opened."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        self._connectors = self._connect()
        self._of_thread = threading.local()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _connect(self) -> dict[str, Connector]:
        return {host.name: connect(self.inventory, host) for host in self.inventory.hosts}

    def close(self) -> None:
        """Close all connections, which ends the commands that run through them."""
        for connector in self._connectors.values():
            connector.close()

    def connector(self, host: Host) -> Connector:
        """Return a host's connector, as root. It opens at its first use."""
        connectors = getattr(self._of_thread, "connectors", self._connectors)
        return connectors[host.name]  # type: ignore[no-any-return]

    def call(self, host: Host, request: Request[T], **options: Any) -> T:
        """Have a host's agent run a request. Raises AgentError and ConnectorError."""
        return agent.call(self.connector(host), self.inventory.folder(host), request, **options)

    def each(
        self, work: Callable[[Host], T], hosts: Iterable[Host] | None = None
    ) -> dict[str, T | Exception]:
        """Call `work(host)` for these hosts, or all; return results or exceptions by name.

        They are in the hosts' order. A host that fails stops no other. Ctrl-C ends all connections
        and is raised again: no host begins another command, and cleanup code then gets new
        connections.
        """
        selected = list(self.inventory.hosts if hosts is None else hosts)
        results: dict[str, T | Exception] = {}
        connectors = self._connectors
        own = (self._of_thread, "connectors", connectors)
        with ThreadPoolExecutor(max(1, len(selected)), "host", setattr, own) as pool:
            try:
                futures = {host.name: pool.submit(work, host) for host in selected}
                for name, future in futures.items():
                    while wait([future], SIGNAL_SECONDS).not_done:
                        pass
                    error = future.exception()
                    if error is None:
                        results[name] = future.result()
                    elif isinstance(error, Exception):
                        results[name] = error
                    else:
                        raise error
            except BaseException:
                pool.shutdown(wait=False, cancel_futures=True)
                self._connectors = self._connect()
                for connector in connectors.values():
                    connector.end()
                raise
        return results


def divided(results: Mapping[str, T | Exception]) -> tuple[dict[str, T], dict[str, Exception]]:
    """Return the results of the hosts that have one, and the exceptions of the others, by name."""
    failed = {name: result for name, result in results.items() if isinstance(result, Exception)}
    good = {name: r for name, r in results.items() if not isinstance(r, Exception)}
    return good, failed


def results_or_raise(results: Mapping[str, T | Exception]) -> dict[str, T]:
    """Return the results of all hosts. Raises the first exception among them."""
    values: dict[str, T] = {}
    for name, result in results.items():
        if isinstance(result, Exception):
            raise result
        values[name] = result
    return values
