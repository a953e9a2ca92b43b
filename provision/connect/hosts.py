"""Run work on several hosts in parallel, with one connection and one thread per host."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Self, TypeVar

from provision.agent.protocol import Request
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.factory import connect
from provision.inventory.schema import Host, Inventory

T = TypeVar("T")

#: The longest single wait, in seconds. If Ctrl-C arrives just before a wait, or in another thread,
#: Python does not handle it until the wait is over.
SIGNAL_SECONDS = 0.2


class Hosts:
    """Connections to a cluster's hosts. Use it as a context manager to close them on exit."""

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
        """Close all connections, killing any commands that are still running."""
        for connector in self._connectors.values():
            connector.close()

    def connector(self, host: Host) -> Connector:
        """Return the connector for a host. The connection is opened on first use."""
        connectors = getattr(self._of_thread, "connectors", self._connectors)
        return connectors[host.name]  # type: ignore[no-any-return]

    def call(self, host: Host, request: Request[T], **options: Any) -> T:
        """Send a request to a host's agent.

        Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
        """
        return agent.call(self.connector(host), self.inventory.folder(host), request, **options)

    def each(
        self, work: Callable[[Host], T], hosts: Iterable[Host] | None = None
    ) -> dict[str, T | Exception]:
        """Call `work(host)` in parallel for the given hosts, or for all hosts by default.

        Return a dict, in host order, that maps each host name to its result or exception. A failure
        on one host does not affect the others. On Ctrl-C, all connections are closed so that no
        further commands start, and the interrupt is re-raised. Cleanup code then gets fresh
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
                    # `result` re-raises anything else, such as SystemExit.
                    results[name] = error if isinstance(error, Exception) else future.result()
            except BaseException:
                pool.shutdown(wait=False, cancel_futures=True)
                self._connectors = self._connect()
                for connector in connectors.values():
                    connector.end()
                raise
        return results


def split_results(
    results: Mapping[str, T | Exception],
) -> tuple[dict[str, T], dict[str, Exception]]:
    """Split per-host results into two dicts: successes and exceptions."""
    failed = {name: result for name, result in results.items() if isinstance(result, Exception)}
    good = {name: r for name, r in results.items() if not isinstance(r, Exception)}
    return good, failed


def results_or_raise(results: Mapping[str, T | Exception]) -> dict[str, T]:
    """Return the per-host results, or raise the first exception if any host failed."""
    good, failed = split_results(results)
    if failed:
        raise next(iter(failed.values()))
    return good
