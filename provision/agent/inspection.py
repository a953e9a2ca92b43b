"""Report what is running on this host and which ports are in use, for provisioning."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from ipaddress import ip_address

import psutil
from msgspec import Struct

from cgroups import processes
from faultline_common.waiting import attempts
from provision.agent import accounts, socket_tables
from provision.agent.faults.engine import ActiveFault, ListFaults, ended_by_reboot
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request
from provision.agent.socket_tables import LISTEN, TCP_TABLES, Endpoint, SocketRow

#: How long to wait for an exiting process to close its socket.
ENDING_SECONDS = 10.0
POLL_SECONDS = 0.1
#: The addresses of servers that listen on every interface.
WILDCARDS = ("0.0.0.0", "::")  # noqa: S104
#: The default limit on connections waiting to be accepted. It is higher since Linux 5.4.
BACKLOG = 128


class Listener(Struct):
    """A TCP server, with a description of its process, and its working directory if known."""

    port: int
    address: str
    process: str
    directory: str

    def runs_in(self, folder: str) -> bool:
        """Return True if the working directory is `folder`, or is inside it."""
        return f"{self.directory}/".startswith(f"{folder}/")


class Inspection(Struct):
    """The host's runtime state. The fields are documented in provision/host/facts.py."""

    programs: dict[str, str] | None
    faults: list[ActiveFault]
    not_ready: list[str]
    listeners: list[Listener]


class Inspect(Request[Inspection]):
    """Report the host's programs and faults, and any processes listening on the given ports.

    See `AwaitReady` for the format of `checks`.
    """

    checks: Mapping[str, str]
    address: str
    ports: Sequence[int]

    def run(self, folder: str) -> Inspection:
        states = _program_states(folder)
        not_ready = list(AwaitReady(checks=self.checks).run(folder))

        real_folder = os.path.realpath(folder)
        servers = [server for port in self.ports for server in listeners(self.address, port)]
        for server in servers:
            # The kernel resolves symlinks, but the controller only knows the path `folder`.
            server.directory = server.directory.replace(real_folder, folder, 1)

        faults = ListFaults().run(folder) + ended_by_reboot(folder)
        return Inspection(programs=states, faults=faults, not_ready=not_ready, listeners=servers)


class FindOverloadedPorts(Request[list[int]]):
    """Return the TCP ports whose servers are so far behind that new connections may be dropped."""

    def run(self, folder: str) -> list[int]:
        servers = socket_tables.read(["tcp"], [LISTEN])
        return [server.local.port for server in servers if server.receive_queue >= BACKLOG]


class FindListeningPrograms(Request[list[str]]):
    """Return the programs among `names` that are listening on a TCP port."""

    names: Sequence[str]

    def run(self, folder: str) -> list[str]:
        listening = []
        for name in self.names:
            pid = supervisord.info(folder, name)["pid"]
            members = process_tree.descendants(pid) if pid else []
            if any(_listening_endpoints(member.pid) for member in members):
                listening.append(name)
        return listening


def _program_states(folder: str) -> dict[str, str] | None:
    """Return each program's state, or None if supervisord is not running on the host's network."""
    try:
        pid = supervisord.recorded_pid(folder)
        # If the host's namespace was recreated, its programs are still in the old one.
        if os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"):
            return None
        programs = supervisord.programs(folder)
    except (OSError, ValueError):
        return None
    return {supervisord.full_name(program): program["statename"] for program in programs}


def listeners(address: str, port: int) -> list[Listener]:
    """Return the servers that listen on a port, either at `address` or at every address.

    An exiting process may still hold its socket when its working directory can no longer be read.
    In that case, this function waits for the process to exit.
    """
    for _ in attempts(ENDING_SECONDS, POLL_SECONDS):
        sockets = _listening_sockets(address, port)
        servers = {socket: _identify(socket) for socket in sockets}
        if not any(_is_exiting(socket, server) for socket, server in servers.items()):
            break
    return list(servers.values())


def _listening_sockets(address: str, port: int) -> list[SocketRow]:
    addresses = {ip_address(text) for text in (address, *WILDCARDS)}
    by_endpoint = {  # the kernel can list a socket twice
        socket.local: socket
        for socket in socket_tables.read(TCP_TABLES, [LISTEN])
        if socket.local.port == port and socket.local.address in addresses
    }
    return list(by_endpoint.values())


def _is_exiting(socket: SocketRow, server: Listener) -> bool:
    """Return True if we cannot find a socket's process, although we are allowed to inspect it."""
    may_inspect = os.geteuid() in (0, socket.uid)
    return not server.directory and may_inspect


def _identify(socket: SocketRow) -> Listener:
    """Describe the oldest process that has a listening socket open, as far as we can tell."""
    address, port = socket.local
    shown_address = f"[{address}]" if address.version == 6 else str(address)

    for process in _likely_holders(socket):
        if socket.local in _listening_endpoints(process.pid):
            with suppress(OSError, psutil.Error), _permission_to_inspect(process.pid):
                # psutil would remove the suffix that marks a deleted directory.
                directory = os.readlink(f"/proc/{process.pid}/cwd")
                name = f"{process.name} (pid {process.pid})"
                return Listener(port, shown_address, name, directory)
    return Listener(port, shown_address, f"a process owned by user {socket.uid}", directory="")


def _likely_holders(socket: SocketRow) -> Iterator[processes.Process]:
    """Yield every process, starting with those of the user who created a socket."""
    others = []
    for process in processes.all_processes():
        with suppress(psutil.Error):  # it has exited
            if psutil.Process(process.pid).uids().effective == socket.uid:
                yield process
            else:
                others.append(process)
    yield from others


def _listening_endpoints(pid: int) -> set[Endpoint]:
    """Return where a process listens, or nothing if it has exited or we may not inspect it."""
    with suppress(OSError, psutil.Error), _permission_to_inspect(pid):
        connections = psutil.Process(pid).net_connections("tcp")
        servers = [server for server in connections if server.status == psutil.CONN_LISTEN]
        return {Endpoint(ip_address(server.laddr.ip), server.laddr.port) for server in servers}
    return set()


def _permission_to_inspect(pid: int) -> AbstractContextManager[None]:
    """Switch to a process's user if necessary. In a container, root cannot inspect it otherwise."""
    process = psutil.Process(pid)
    try:
        process.cwd()
    except psutil.AccessDenied:
        return accounts.acting_as(process.uids().effective, process.gids().effective)
    return nullcontext()
