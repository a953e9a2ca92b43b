"""Reach a host that is a network namespace on this machine.

Commands enter it by `nsenter --net`. `ip netns exec` would also make a mount namespace with a new
/sys, which has no control groups.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import ClassVar

from provision import own_namespaces
from provision.connect.contract import ConnectionFailed, Connector, RawResult, kill
from provision.inventory.model import Host
from provision.output import sudo_command
from provision.unnamed_file import unnamed_file

NAMESPACES = Path("/run/netns")
LIBC, CLONE_NEWNET = ctypes.CDLL(None, use_errno=True), 0x40000000
#: Capabilities that root needs to make hosts and to see their processes, by bit.
CAPABILITIES = {12: "NET_ADMIN", 19: "SYS_PTRACE", 21: "SYS_ADMIN"}


def missing_capabilities() -> list[str]:
    """Return those of CAPABILITIES that this process lacks, as root may in a container."""
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    effective = int(status["CapEff"], 16)
    return [name for bit, name in CAPABILITIES.items() if not effective >> bit & 1]


def enter(namespace: Path) -> None:
    """Move this thread into a network namespace, named by a file. Raises OSError."""
    file = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if LIBC.setns(file, CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(namespace))
    finally:
        os.close(file)


class NetnsConnector(Connector):
    #: Runs some commands faster, and returns None for others. It gets the parameters of `_raw`.
    shortcut: ClassVar[Callable[..., RawResult | None] | None] = None

    def __init__(self, host: Host, namespace: str) -> None:
        if os.geteuid() != 0:  # `open_inventory` has not entered the user's own namespaces
            raise ConnectionFailed(f"hosts on this machine need root. Type:\n{sudo_command()}")
        super().__init__(host)
        self.namespace = namespace
        self._running: set[subprocess.Popen[bytes]] = set()
        self._sockets: set[socket.socket] = set()

    def _raw(
        self,
        command: str,
        user: str | None,
        stdin: str | bytes | None,
        timeout: float | None,
        outside: bool,
    ) -> RawResult:
        if (shortcut := NetnsConnector.shortcut) and not outside:
            content = stdin.encode() if isinstance(stdin, str) else stdin
            if (raw := shortcut(self, command, user, content, timeout)) is not None:
                return raw
        return super()._raw(command, user, stdin, timeout, outside)

    def _start(
        self, script: str, stdin: int, stderr: int, outside: bool
    ) -> subprocess.Popen[bytes]:
        path = NAMESPACES / self.namespace
        if not outside and not path.exists():
            cluster = self.namespace.removeprefix("fl-").rpartition("-")[0]
            hint = " (root has a cluster of this name: sudo .venv/bin/fab)"
            raise ConnectionFailed(
                f"{self.host.name}: namespace {self.namespace} does not exist: run `fab provision`"
                f"{hint if own_namespaces.hides(f'faultline/{cluster}') else ''}"
            )
        enter = [] if outside else ["nsenter", f"--net={path}", "--"]
        process = subprocess.Popen(
            [*enter, "sh", "-c", script],
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=stderr,
            # The script exports ENVIRONMENT: a host must not get the controller's variables.
            env={"HOME": "/root"},
            cwd="/",
            start_new_session=True,  # a process group of its own, which is killed as a whole
        )
        self._running.add(process)
        return process

    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult | None:
        if stdin is None:
            process = self._start(script, subprocess.DEVNULL, subprocess.PIPE, outside)
        else:
            with unnamed_file(stdin) as source:  # a pipe would pass it in pieces of 4 KB
                process = self._start(script, source.fileno(), subprocess.PIPE, outside)
        try:
            self._require_not_ended()  # `end` may have been called meanwhile
            stdout, stderr = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            kill(process)
            return None
        except BaseException:
            kill(process)
            raise
        finally:
            self._running.discard(process)
        return RawResult(process.returncode, stdout, stderr)

    def _follow(self, script: str) -> Iterator[str | int]:
        process = self._start(script, subprocess.DEVNULL, subprocess.STDOUT, outside=False)
        assert process.stdout is not None  # noqa: S101 - narrows the type
        try:
            self._require_not_ended()
            for line in process.stdout:
                yield line.decode("utf-8", "replace").rstrip("\n")
            yield process.wait()
        finally:
            kill(process)
            self._running.discard(process)

    @contextlib.contextmanager
    def connected(self, server: socket.socket) -> Iterator[None]:
        """Have ``close`` end this connection to a process of the host as well."""
        self._sockets.add(server)
        try:
            self._require_not_ended()  # `end` may have been called meanwhile
            yield
        finally:
            self._sockets.discard(server)
            server.close()

    def close(self) -> None:
        for server in list(self._sockets):
            with contextlib.suppress(OSError):
                server.shutdown(socket.SHUT_RDWR)
        for process in list(self._running):
            if process.returncode is None:
                # The thread that started it waits in communicate(), and reaps it.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
