"""Connectors for hosts on this machine, which are plain processes or network namespaces."""

from __future__ import annotations

import ctypes
import os
import socket
import subprocess
import sys
from collections.abc import Hashable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from cgroups import dispositions
from faultline_common.reporting.output import sudo_command
from provision import own_namespaces
from provision.connect import contract
from provision.connect.contract import (
    ConnectionFailed,
    Connector,
    RawResult,
    Session,
    kill,
    kill_group,
)
from provision.connect.unnamed_file import unnamed_file
from provision.inventory.schema import Host

NAMESPACES = Path("/run/netns")
LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x40000000
#: Python code that joins the user's namespaces and then executes its arguments.
JOIN = (
    f"import os, sys; sys.path.append({str(Path(__file__).parents[2])!r});"
    " from provision import own_namespaces; own_namespaces.enter();"
    " os.execvp(sys.argv[1], sys.argv[1:])"
)


def _input_file(content: bytes | None) -> AbstractContextManager[BinaryIO | int]:
    """Provide a command's input as a file, because a pipe would transfer only 4 KB at a time."""
    if content is None:
        return nullcontext(subprocess.DEVNULL)
    return unnamed_file(content)


class LoopbackConnector(Connector):
    """A connector for a host that runs as plain processes on a loopback address."""

    is_local = True
    has_firewall = False

    def enter(self) -> list[str]:
        return []

    def _spawn(
        self,
        script: str,
        stdin: int | BinaryIO,
        stdout: int,
        stderr: int | BinaryIO,
        outside: bool,
    ) -> subprocess.Popen[bytes]:
        enter_host_network = [] if outside else self.enter()
        home = "/root" if os.geteuid() == 0 else os.path.expanduser("~")
        return subprocess.Popen(
            [*enter_host_network, "sh", "-c", script],
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            # Don't leak the controller's environment. The script exports ENVIRONMENT itself.
            env={"HOME": home},
            cwd="/",
            start_new_session=True,  # so that the whole process group can be killed
            preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
        )

    def start(
        self, command: str, connection: socket.socket, errors: BinaryIO, *, outside: bool
    ) -> Session:
        descriptor = connection.fileno()
        return Session(
            self._spawn(contract.script(command), descriptor, descriptor, errors, outside)
        )

    def identity(self, *, outside: bool) -> Hashable:
        # A namespace that has been deleted and created again is another place.
        if self.network is None or outside:
            return outside
        with suppress(OSError):
            return self.network, self.network.stat().st_ino
        return None

    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult | None:
        """Run a script to completion. Return None if it timed out and was killed."""
        with _input_file(stdin) as source:
            process = self._spawn(script, source, subprocess.PIPE, subprocess.PIPE, outside)
        try:
            with self.on_close(partial(kill_group, process)):
                stdout, stderr = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            return None
        finally:
            kill(process)
        return RawResult(process.returncode, stdout, stderr)

    def close(self) -> None:
        """Kill the commands that are still running."""
        self._interrupt_all()


class NetnsConnector(LoopbackConnector):
    """A connector for a host that is a network namespace."""

    has_firewall = has_namespace = True
    network: Path

    def __init__(self, host: Host, namespace: str) -> None:
        if os.geteuid() != 0:  # `open_inventory` has not entered the user's own namespaces
            raise ConnectionFailed(
                f"You must be root to use hosts in network namespaces. Run:\n{sudo_command()}"
            )
        super().__init__(host)
        self.network = NAMESPACES / namespace

    def enter(self) -> list[str]:
        if self.lacks_network:
            raise self._missing_namespace_error()
        return nsenter(self.network)

    def _missing_namespace_error(self) -> ConnectionFailed:
        namespace = self.network.name  # fl-CLUSTER-HOST
        message = f"The namespace {namespace} does not exist. Run `fab provision`."

        cluster, _, _host = namespace.removeprefix("fl-").rpartition("-")
        root_has_cluster = own_namespaces.hides(f"faultline/{cluster}")
        if root_has_cluster:
            message += (
                " The root user has a cluster with this name. To use it, run"
                " `sudo .venv/bin/fab` instead."
            )
        return ConnectionFailed(f"{self.host.name}: {message}")


class JoiningConnector(LoopbackConnector):
    """A connector for hosts that were created by a non-root user.

    Each command joins that user's namespaces before it runs.
    """

    has_firewall = has_namespace = True

    def __init__(self, host: Host, namespace: str) -> None:
        super().__init__(host)
        self._namespace = NAMESPACES / namespace

    def enter(self) -> list[str]:
        data_home = os.path.abspath(own_namespaces.folder().parents[1])
        join = ["env", f"XDG_DATA_HOME={data_home}", sys.executable, "-ISc", JOIN]
        return [*join, "nsenter", f"--net={self._namespace}", "--"]


def nsenter(namespace: Path) -> list[str]:
    """Return the prefix that runs a command in the network namespace at the given path.

    Use this instead of `ip netns exec` and `ip -n`, which also mount a fresh /sys. That hides the
    cgroups, and is not allowed in a rootless container.
    """
    return ["nsenter", f"--net={namespace}", "--"]


def enter(namespace: Path) -> None:
    """Move this thread into the network namespace at the given path.

    Raises OSError if the namespace cannot be opened or joined.
    """
    with open(namespace, "rb", buffering=0) as file:
        if LIBC.setns(file.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(namespace))
