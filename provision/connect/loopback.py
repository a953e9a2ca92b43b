"""The connector for hosts that run as plain local processes on loopback addresses."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator

from cgroups import dispositions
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
            # Don't leak the controller's environment. The script exports ENVIRONMENT itself.
            env={"HOME": os.path.expanduser("~") if os.geteuid() else "/root"},
            cwd="/",
            start_new_session=True,  # so that the whole process group can be killed
            preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
        )
        self._running.add(process)
        return process

    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult | None:
        if stdin is None:
            process = self._start(script, subprocess.DEVNULL, subprocess.PIPE, outside)
        else:
            with unnamed_file(stdin) as source:  # a pipe would transfer only 4 KB at a time
                process = self._start(script, source.fileno(), subprocess.PIPE, outside)
        try:
            self._require_not_ended()  # another thread may have called `end`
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
        """Register a socket so that closing the connector also shuts the socket down.

        The socket is closed when the block exits.
        """
        self._sockets.add(server)
        try:
            self._require_not_ended()  # another thread may have called `end`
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
                # The thread that started the process is in communicate() and will reap it.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
