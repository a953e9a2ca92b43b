"""Run work on several hosts in parallel, with one connection and one thread per host."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

from faultline_common.protocol.messages import BaseRequest
from provision.connect import agent, rosters
from provision.connect.agent import SIGNAL_SECONDS, CallOptions
from provision.connect.agent_pool import AgentPool, active_pool
from provision.connect.contract import Connector, Greeting
from provision.connect.factory import capabilities, connect
from provision.connect.rosters import InventoryMismatch, Roster
from provision.inventory.schema import Host, Inventory

T = TypeVar("T")


class Hosts:
    """Connections to a cluster's hosts. Use it as a context manager to close them on exit.

    The hosts' rosters are read before the first command: from the disk for local hosts, and as part
    of opening each connection for SSH hosts. If they differ from the inventory, the command does
    not run, and InventoryMismatch is raised. Set `may_differ` if the caller deals with differences.
    The same goes for a host that runs another version of faultline, unless `any_version` is set.

    `python` is the default for the option of the same name in `CallOptions`. The agents that it
    starts only last as long as these connections, unless the active pool keeps them.
    """

    def __init__(
        self,
        inventory: Inventory,
        *,
        may_differ: bool = False,
        any_version: bool = False,
        python: str = "",
    ) -> None:
        self.inventory = inventory
        #: The rosters that have been read so far, by host name.
        self.rosters: dict[str, Roster] = {}
        self._may_differ = may_differ
        self._any_version = any_version
        self._has_unread_local_rosters = capabilities(inventory).is_local
        self._roster_lock = threading.Lock()
        self._connectors = self._connect()
        #: The agents belong to the command or the `Cluster`, if there is one.
        shared_pool = active_pool()
        if python and shared_pool and not shared_pool.keeps_bootstrapped:
            shared_pool = None
        self._owns_agents = shared_pool is None
        self._agents = shared_pool or AgentPool()
        self._python = python
        #: Each worker thread keeps the connectors that it started with here. See `each`.
        self._thread_local = threading.local()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _connect(self) -> dict[str, Connector]:
        connectors = {}
        for host in self.inventory.hosts:
            connector = connect(self.inventory, host)
            command = rosters.read_command(self._host_folders(host))
            connector.greeting = Greeting(command, self._receive_greeting)
            connectors[host.name] = connector
        return connectors

    def _host_folders(self, host: Host) -> str:
        """Return a glob for all of the cluster's hosts on a machine, whatever their names."""
        return f"{self.inventory.cluster_folder(host)}/*"

    def _receive_greeting(self, output: str) -> None:
        self._accept(rosters.from_output(self.inventory, output))

    def _read_local_rosters(self, host: Host) -> None:
        with self._roster_lock:
            if self._has_unread_local_rosters:
                self._accept(rosters.on_this_machine(self.inventory, self._host_folders(host)))
                self._has_unread_local_rosters = False

    def _accept(self, by_folder: Mapping[Path, Roster]) -> None:
        by_name = {folder.name: roster for folder, roster in by_folder.items()}
        self.rosters.update(by_name)
        if not self._any_version:
            rosters.require_same_version(self.inventory, by_name)
        if not self._may_differ:
            rosters.require_match(self.inventory, by_name)

    def read_rosters(self, hosts: Iterable[Host] | None = None) -> dict[str, Roster]:
        """Connect to the given hosts, or to all, and return the rosters on their machines."""
        self.each(lambda host: self.connector(host).open(), hosts)
        return self.rosters

    def mismatch(self) -> str:
        """Describe how the inventory differs from the rosters that have been read, if it does."""
        try:
            rosters.require_match(self.inventory, self.rosters)
        except InventoryMismatch as error:
            return str(error)
        return ""

    def close(self) -> None:
        """Close all connections, killing any commands that are still running."""
        for connector in self._connectors.values():
            connector.close()
        if self._owns_agents:
            self._agents.close()

    def connector(self, host: Host) -> Connector:
        """Return the connector for a host. The connection is opened on first use."""
        self._read_local_rosters(host)
        connectors: dict[str, Connector]
        connectors = getattr(self._thread_local, "connectors", self._connectors)
        return connectors[host.name]

    def start_agents(self) -> None:
        """Start every host's agent without waiting for it. Raises ConnectorError."""
        for host in self.inventory.hosts:
            agent.start(self.connector(host), self.inventory.folder(host), self._agents)

    def call(self, host: Host, request: BaseRequest[Any, T], **options: Unpack[CallOptions]) -> T:
        """Send a request to a host's agent.

        Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
        """
        options.setdefault("pool", self._agents)
        options.setdefault("python", self._python)
        return agent.call(self.connector(host), self.inventory.folder(host), request, **options)

    def follow(
        self, host: Host, request: BaseRequest[Any, Iterator[T]], **options: Unpack[CallOptions]
    ) -> Generator[T]:
        """Like `call`, but yield the items of a stream. Closing the generator ends the request."""
        options.setdefault("pool", self._agents)
        options.setdefault("python", self._python)
        return agent.follow(self.connector(host), self.inventory.folder(host), request, **options)

    def each(
        self, work: Callable[[Host], T], hosts: Iterable[Host] | None = None
    ) -> dict[str, T | Exception]:
        """Call `work(host)` in parallel for the given hosts, or for all hosts by default.

        Return a dict, in host order, that maps each host name to its result or exception. A failure
        on one host does not affect the others, except that InventoryMismatch is re-raised. On
        Ctrl-C, all connections are closed so that no further commands start, and the interrupt is
        re-raised. Cleanup code then gets fresh connections.
        """
        selected = list(self.inventory.hosts if hosts is None else hosts)
        connectors = self._connectors

        def work_on(host: Host) -> T:
            # Keep an interrupted thread from running commands through the fresh connections.
            self._thread_local.connectors = connectors
            with self._agents.activate():
                return work(host)

        with ThreadPoolExecutor(max(1, len(selected)), "host") as pool:
            try:
                futures = {}
                for host in selected:
                    futures[host.name] = pool.submit(work_on, host)
                results = {name: _outcome(future) for name, future in futures.items()}
            except BaseException:  # usually Ctrl-C
                pool.shutdown(wait=False, cancel_futures=True)
                self._connectors = self._connect()  # for cleanup code
                for connector in connectors.values():
                    connector.end()
                raise

        for result in results.values():
            if isinstance(result, InventoryMismatch):
                raise result
        return results


def _outcome[T](future: Future[T]) -> T | Exception:
    """Wait for a future, while staying responsive to Ctrl-C. Return its result or exception."""
    while wait([future], SIGNAL_SECONDS).not_done:
        pass

    error = future.exception()
    if isinstance(error, Exception):
        return error
    return future.result()  # re-raises anything else, such as SystemExit


def split_results[T](
    results: Mapping[str, T | Exception],
) -> tuple[dict[str, T], dict[str, Exception]]:
    """Split per-host results into two dicts: successes and exceptions."""
    succeeded: dict[str, T] = {}
    failed: dict[str, Exception] = {}
    for name, result in results.items():
        if isinstance(result, Exception):
            failed[name] = result
        else:
            succeeded[name] = result
    return succeeded, failed


def results_or_raise[T](results: Mapping[str, T | Exception]) -> dict[str, T]:
    """Return the per-host results, or raise the first exception if any host failed."""
    succeeded, failed = split_results(results)
    if failed:
        raise next(iter(failed.values()))
    return succeeded
