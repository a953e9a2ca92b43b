"""Reach a host that is a folder and plain processes on this machine, with an address in 127/8."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator

from provision.connect.contract import Connector, RawResult, kill
from provision.connect.unnamed_file import unnamed_file
from provision.inventory.model import Host


class LoopbackConnector(Connector):
    is_local = True
    has_firewall = False

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._running: set[subprocess.Popen[bytes]] = set()
        self._sockets: set[socket.socket] = set()

    def enter(self) -> list[str]:
        return []

    def _start(
        self, script: str, stdin: int, stderr: int, outside: bool
    ) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [*([] if outside else self.enter()), "sh", "-c", script],
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=stderr,
            # The script exports ENVIRONMENT: a host must not get the controller's variables.
            env={"HOME": os.path.expanduser("~") if os.geteuid() else "/root"},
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
