"""Keep one agent running on each host, for as long as a command or a `Cluster` needs it."""

from __future__ import annotations

import os
import threading
import weakref
from collections import defaultdict
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from provision.connect.agent_connection import AgentConnection, Launch
from provision.connect.contract import Connector

_active: ContextVar[AgentPool | None] = ContextVar("agent_pool", default=None)


class AgentPool:
    """The running agents. They end when the pool is closed or garbage collected.

    A pool is thread-safe, and can be used again after it has been closed. A copy of it, or a forked
    process, starts its own agents.

    The agents for provisioning and destroying (bootstrap.py) normally end with their command, in
    case the code changes. Set `keeps_bootstrapped` to keep them as well.
    """

    def __init__(self, *, keeps_bootstrapped: bool = False) -> None:
        self.keeps_bootstrapped = keeps_bootstrapped
        self._connections: dict[Hashable, AgentConnection] = {}
        self._locks = defaultdict[Hashable, threading.Lock](threading.Lock)
        weakref.finalize(self, _close_all, self._connections)

    def __reduce__(self) -> tuple[type[AgentPool], tuple[()]]:
        return AgentPool, ()

    def connection(self, connector: Connector, launch: Launch, *, outside: bool) -> AgentConnection:
        """Return the agent that `launch` starts on a host, and start it if it is not running."""
        outside = outside and connector.has_namespace  # other hosts have only one network
        key = (connector.host.name, launch, connector.identity(outside=outside))

        # A lock may have been held when this process was forked.
        with self._locks[os.getpid(), key]:
            connection = self._connections.get(key)
            if connection is not None and connection.is_open:
                return connection

            if connection is not None:
                connection.close()
            connection = AgentConnection(connector, launch, outside=outside)
            self._connections[key] = connection
            return connection

    def retire(self, connection: AgentConnection) -> None:
        """Give an agent no more requests, but let it finish those that it is running."""
        for key, kept in list(self._connections.items()):
            if kept is connection:
                self._connections.pop(key, None)
        self._connections[id(connection)] = connection  # so that `close` still ends it

    def close(self) -> None:
        """End all agents, and any requests that they are still running."""
        _close_all(self._connections)

    @contextmanager
    def activate(self) -> Iterator[AgentPool]:
        """Make the code in the block use this pool's agents, and leave them running afterward."""
        token = _active.set(self)
        try:
            yield self
        finally:
            _active.reset(token)


def active_pool() -> AgentPool | None:
    return _active.get()


@contextmanager
def shared_agents() -> Iterator[AgentPool]:
    """Make the code in the block share its agents: those of the active pool, or else new ones."""
    if pool := active_pool():
        yield pool
        return

    with AgentPool().activate() as pool:
        try:
            yield pool
        finally:
            pool.close()


def _close_all(connections: dict[Hashable, AgentConnection]) -> None:
    closing = list(connections.values())
    for connection in closing:  # let the agents exit in parallel
        connection.hang_up()
    for connection in closing:
        connection.close()
