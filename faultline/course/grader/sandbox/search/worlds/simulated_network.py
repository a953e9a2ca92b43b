"""Carry a submission's commands to the servers, or lose them on the way."""

from __future__ import annotations

import errno
from dataclasses import dataclass, replace
from functools import partial

from redis import Connection

from faultline.course.grader.sandbox.search.simulation.redis_protocol import Error
from faultline.course.grader.sandbox.search.simulation.scheduler import Task, redirected
from faultline.course.grader.sandbox.search.simulation.servers import Server
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Process,
    process_of,
)
from faultline.course.grader.sandbox.search.simulation.simulated_sockets import (
    Link,
    Request,
    can_read,
)
from faultline.course.grader.sandbox.search.worlds.world_events import Loss
from faultline.course.lab_contract import REDIS_PORT

LOCAL_ADDRESSES = ("localhost", "127.0.0.1", "0.0.0.0", "::1")  # noqa: S104
_REAL_CONNECT = Connection._connect


@dataclass(frozen=True)
class Delivery:
    """What became of a request: the server's reply as bytes and as a value, and any loss."""

    raw_reply: bytes = b""
    reply: object = None
    loss: Loss | None = None

    @classmethod
    def of_error(cls, message: bytes) -> Delivery:
        return cls(b"-%b\r\n" % message, Error(message))


class Network:
    """The network between the hosts. The process ``isolated`` can only reach its own server."""

    def __init__(self, servers: dict[str, Server]) -> None:
        self._servers = servers
        self.isolated: Process | None = None

    def install(self) -> None:
        """Make redis-py use this network in simulated processes."""
        setattr(Connection, "_connect", redirected(_REAL_CONNECT, self._connect))  # noqa: B010
        setattr(Connection, "can_read", can_read)  # noqa: B010

    def _connect(self, task: Task, _original: object, connection: Connection) -> Link:
        process = process_of(task)
        accept = partial(self._accepting_server, process, connection)
        link = Link(process.observe(task, "connect", accept), connection.socket_timeout)
        process.resources.callback(link.close)
        return link

    def _accepting_server(self, process: Process, connection: Connection) -> Server:
        """Return the server that a connection leads to. Raises ConnectionRefusedError."""
        if connection.host in LOCAL_ADDRESSES:
            server: Server | None = self._servers[process.host]
        else:
            server = self._server_at(connection.host)

        if not server or connection.port != REDIS_PORT:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return server

    def _server_at(self, address: str) -> Server | None:
        for server in self._servers.values():
            if address in (server.address, server.host):
                return server
        return None

    def deliver(self, process: Process, request: Request, loss: Loss | None) -> Delivery:
        """Run a request on its server, unless it is lost or its connection is broken."""
        link = request.link
        is_unreachable = process is self.isolated and link.server.host != process.host
        if link.is_broken() or is_unreachable:
            return Delivery(loss=Loss.CONNECTION)

        name, *arguments = request.commands[0]
        if name == b"MIGRATE" and (target := self._server_at(arguments[0].decode())):
            if loss is Loss.REQUEST:  # lose it between the two servers instead
                return Delivery.of_error(b"IOERR error or timeout connecting to the client")
            command = [name, target.real_address.encode(), *arguments[1:]]
            request = replace(request, commands=[command])

        if loss is Loss.REQUEST:
            return Delivery(loss=loss)
        raw_reply, reply = link.send(request)
        return Delivery(raw_reply, reply, loss)
