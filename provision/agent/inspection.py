"""Report what is running on this host and which ports are in use, for provisioning."""

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple, TypedDict

from cgroups import processes
from faultline_common.waiting import attempts
from provision.agent import accounts, socket_tables
from provision.agent.faults.engine import ActiveFault, ListFaults, ended_by_reboot
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request
from provision.agent.socket_tables import LISTEN, TCP_TABLES, SocketRow

#: How long to wait for an exiting process to close its socket.
ENDING_SECONDS = 10.0
POLL_SECONDS = 0.1
#: The addresses of servers that listen on every interface.
WILDCARDS = ("0.0.0.0", "::")  # noqa: S104
#: The default limit on connections waiting to be accepted. It is higher since Linux 5.4.
BACKLOG = 128


class Inspection(TypedDict):
    """The host's runtime state. The fields are documented in provision/host/facts.py."""

    programs: dict[str, str] | None
    faults: list[ActiveFault]
    not_ready: list[str]
    #: Each is a port, followed by the fields of a `Listener`.
    listeners: list[tuple[int, str, str, str]]


class Listener(NamedTuple):
    """A server's address, a description of its process, and its working directory if known."""

    address: str
    process: str
    directory: str


class Holder(NamedTuple):
    """A process that has a socket open, and its working directory."""

    process: processes.Process
    directory: str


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
        rows = []
        for port in self.ports:
            for listener in listeners(self.address, port):
                # The kernel resolves symlinks, but the controller only knows the path `folder`.
                directory = listener.directory.replace(real_folder, folder, 1)
                rows.append((port, listener.address, listener.process, directory))

        faults = ListFaults().run(folder) + ended_by_reboot(folder)
        return Inspection(programs=states, faults=faults, not_ready=not_ready, listeners=rows)


class FindOverloadedPorts(Request[list[int]]):
    """Return the TCP ports whose servers are so far behind that new connections may be dropped."""

    def run(self, folder: str) -> list[int]:
        servers = socket_tables.read(["tcp"], [LISTEN])
        return [server.local.port for server in servers if server.receive_queue >= BACKLOG]


class FindListeningPrograms(Request[list[str]]):
    """Return the programs among `names` that are listening on a TCP port."""

    names: Sequence[str]

    def run(self, folder: str) -> list[str]:
        sockets = socket_tables.read(TCP_TABLES, [LISTEN])
        listening = []
        for name in self.names:
            pid = supervisord.info(folder, name)["pid"]
            if pid and _find_holder(sockets, process_tree.descendants(pid)):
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
        holders = {socket: _find_holder([socket], processes.all_processes()) for socket in sockets}
        if not any(_is_exiting(socket, holder) for socket, holder in holders.items()):
            break

    return [_describe_listener(socket, holder) for socket, holder in holders.items()]


def _listening_sockets(address: str, port: int) -> list[SocketRow]:
    addresses = {ip_address(text) for text in (address, *WILDCARDS)}
    by_inode = {  # the kernel can list a socket twice
        socket.inode: socket
        for socket in socket_tables.read(TCP_TABLES, [LISTEN])
        if socket.local.port == port and socket.local.address in addresses
    }
    return list(by_inode.values())


def _is_exiting(socket: SocketRow, holder: Holder | None) -> bool:
    """Return True if we cannot find a socket's process, although we are allowed to inspect it."""
    may_inspect = os.geteuid() in (0, socket.uid)
    return holder is None and may_inspect


def _describe_listener(socket: SocketRow, holder: Holder | None) -> Listener:
    address = str(socket.local.address)
    if socket.local.address.version == 6:
        address = f"[{address}]"

    if holder is None:
        return Listener(address, f"a process owned by user {socket.uid}", directory="")
    return Listener(address, f"{holder.process.name} (pid {holder.process.pid})", holder.directory)


def _find_holder(
    sockets: Iterable[SocketRow], candidates: Iterable[processes.Process]
) -> Holder | None:
    """Return the first candidate that we can inspect, and that has one of the sockets open."""
    link_targets = {socket.link_target for socket in sockets}
    for process in candidates:
        # Skip a process that has exited, or belongs to another user.
        with suppress(OSError), _permission_to_inspect(process.pid):
            descriptors = Path(f"/proc/{process.pid}/fd").iterdir()
            if any(_link_target(descriptor) in link_targets for descriptor in descriptors):
                return Holder(process, directory=os.readlink(f"/proc/{process.pid}/cwd"))
    return None


def _permission_to_inspect(pid: int) -> AbstractContextManager[None]:
    """Switch to a process's user if necessary. In a container, root cannot inspect it otherwise."""
    owner = os.stat(f"/proc/{pid}")
    if os.access(f"/proc/{pid}/cwd", os.F_OK):
        return nullcontext()
    return accounts.acting_as(owner.st_uid, owner.st_gid)


def _link_target(descriptor: Path) -> str:
    with suppress(FileNotFoundError):  # it has since been closed
        return os.readlink(descriptor)
    return ""
