"""Report what is running on this host and which ports are in use, for provisioning."""

import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import TypedDict

from cgroups import processes
from faultline_common.waiting import attempts
from provision.agent import accounts
from provision.agent.faults.engine import ActiveFault, ListFaults, ended_by_reboot
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request

ENDING_SECONDS, POLL_SECONDS = 10.0, 0.1
LISTENING = "0A"
#: The default limit on connections waiting to be accepted. It is higher since Linux 5.4.
BACKLOG = 128


class Inspection(TypedDict):
    """The host's runtime state. The fields are documented in provision/host/facts.py."""

    programs: dict[str, str] | None
    faults: list[ActiveFault]
    not_ready: list[str]
    listeners: list[tuple[int, str, str, str]]


class Inspect(Request[Inspection]):
    """Report the host's programs and faults, and any processes listening on the given ports.

    See `AwaitReady` for the format of `checks`.
    """

    checks: Mapping[str, str]
    address: str
    ports: Sequence[int]

    def run(self, folder: str) -> Inspection:
        states = None
        with suppress(OSError, ValueError):
            pid = int(Path(folder, "run/supervisord.pid").read_text())
            # If the host's namespace was recreated, its programs are still in the old one.
            if os.readlink(f"/proc/{pid}/ns/net") == os.readlink("/proc/self/ns/net"):
                programs = supervisord.programs(folder)
                states = {supervisord.full_name(one): one["statename"] for one in programs}
        not_ready = list(AwaitReady(checks=self.checks).run(folder))
        real = os.path.realpath(folder)  # the kernel reports directories with symlinks resolved
        found = [
            (port, address, process, directory.replace(real, folder, 1))
            for port in self.ports
            for address, process, directory in listeners(self.address, port)
        ]
        faults = ListFaults().run(folder) + ended_by_reboot(folder)
        return Inspection(programs=states, faults=faults, not_ready=not_ready, listeners=found)


class FindOverloadedPorts(Request[list[int]]):
    """Return the TCP ports whose servers are so far behind that new connections may be dropped."""

    def run(self, folder: str) -> list[int]:
        with open("/proc/net/tcp") as lines:
            return [
                int(local.partition(":")[2], 16)
                for _, local, _, state, queues, *_ in map(str.split, lines)
                if state == LISTENING and int(queues.partition(":")[2], 16) >= BACKLOG
            ]


class FindListeningPrograms(Request[list[str]]):
    """Return the programs among `names` that are listening on a TCP port."""

    names: Sequence[str]

    def run(self, folder: str) -> list[str]:
        sockets = {socket for socket, _, _ in _listening()}
        return [
            name
            for name in self.names
            if (pid := supervisord.info(folder, name)["pid"])
            and _holder(sockets, process_tree.descendants(pid))
        ]


def listeners(address: str, port: int) -> list[tuple[str, str, str]]:
    """Return the address, process and working directory of each listener on a port.

    An exiting process may still hold its socket when its working directory can no longer be read.
    In that case, this function waits for the process to exit.
    """
    number = int.from_bytes(bytes(map(int, address.split("."))), sys.byteorder)
    names = {f"{number:08X}": address, "0" * 8: "0.0.0.0", "0" * 32: "[::]"}  # noqa: S104
    addresses = {f"{digits}:{port:04X}": name for digits, name in names.items()}
    for _ in attempts(ENDING_SECONDS, POLL_SECONDS):
        rows = [
            (addresses[local], user, _holder({socket}, processes.all_processes()))
            for socket, local, user in dict.fromkeys(_listening())  # /proc can repeat a row
            if local in addresses
        ]
        if not any(not holder and os.geteuid() in (0, user) for _, user, holder in rows):
            break
    return [(at, *(holder or (f"a process owned by user {uid}", ""))) for at, uid, holder in rows]


def _listening() -> Iterator[tuple[str, str, int]]:
    """Yield the name, hexadecimal ADDRESS:PORT and owner UID of each listening TCP socket."""
    for table in filter(os.path.exists, ("/proc/net/tcp", "/proc/net/tcp6")):
        with open(table) as lines:
            for _, local, _, state, _, _, _, user, _, inode, *_ in map(str.split, lines):
                if state == LISTENING:
                    yield f"socket:[{inode}]", local, int(user)


def _holder(sockets: set[str], candidates: Iterable[processes.Process]) -> tuple[str, str] | None:
    """Return the first visible candidate that owns one of the sockets, and its directory."""
    for process in candidates:
        with suppress(OSError):  # it has exited, or belongs to another user
            owner = os.stat(folder := f"/proc/{process.pid}")
            # In a container, root has to switch to a process's user in order to inspect it.
            is_visible = os.access(f"{folder}/cwd", os.F_OK)
            with nullcontext() if is_visible else accounts.acting_as(owner.st_uid, owner.st_gid):
                if sockets.intersection(map(_link, Path(folder, "fd").iterdir())):
                    return f"{process.name} (pid {process.pid})", os.readlink(f"{folder}/cwd")
    return None


def _link(path: Path) -> str:
    with suppress(FileNotFoundError):  # it has since been closed
        return os.readlink(path)
    return ""
