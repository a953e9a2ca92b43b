"""Connectors for hosts that are local network namespaces.

Commands enter the namespace with `nsenter --net`. We avoid `ip netns exec` because it also mounts a
fresh /sys, which hides the cgroups.
"""

from __future__ import annotations

import ctypes
import os
import sys
from pathlib import Path

from provision import own_namespaces
from provision.connect.contract import ConnectionFailed
from provision.connect.loopback import LoopbackConnector
from provision.inventory.model import Host
from provision.reporting.output import sudo_command

NAMESPACES = Path("/run/netns")
LIBC, CLONE_NEWNET = ctypes.CDLL(None, use_errno=True), 0x40000000
#: Python code that joins the user's namespaces and then executes its arguments.
JOIN = (
    f"import os, sys; sys.path.append({str(Path(__file__).parents[2])!r});"
    " from provision import own_namespaces; own_namespaces.enter();"
    " os.execvp(sys.argv[1], sys.argv[1:])"
)


def enter(namespace: Path) -> None:
    """Move this thread into the network namespace at the given path.

    Raises OSError if the namespace cannot be opened or joined.
    """
    file = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if LIBC.setns(file, CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(namespace))
    finally:
        os.close(file)


class NetnsConnector(LoopbackConnector):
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
            cluster = self.network.name.removeprefix("fl-").rpartition("-")[0]
            hint = (
                " The root user has a cluster with this name. To use it, run"
                " `sudo .venv/bin/fab` instead."
            )
            raise ConnectionFailed(
                f"{self.host.name}: The namespace {self.network.name} does not exist. Run `fab"
                f" provision`.{hint if own_namespaces.hides(f'faultline/{cluster}') else ''}"
            )
        return ["nsenter", f"--net={self.network}", "--"]


class JoiningConnector(LoopbackConnector):
    """A connector for hosts that were created by a non-root user.

    Each command joins that user's namespaces before it runs.
    """

    has_firewall = has_namespace = True

    def __init__(self, host: Host, namespace: str) -> None:
        super().__init__(host)
        self._namespace = NAMESPACES / namespace

    def enter(self) -> list[str]:
        data = f"XDG_DATA_HOME={os.path.abspath(own_namespaces.folder().parents[1])}"
        join = ["env", data, sys.executable, "-ISc", JOIN]
        return [*join, "nsenter", f"--net={self._namespace}", "--"]
