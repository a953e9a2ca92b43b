"""Start the agent of our own release on a host in any state, for `provision` and `destroy`.

All that the host needs is a Python. provision/agent/bootstrap.py is the other end of the exchange.
"""

from __future__ import annotations

import json
import os
import shlex
import socket
import sys
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from provision.connect.agent_connection import NO_PYTHON, Launch
from provision.software.cache import PACKAGES

#: The libraries that the agent imports.
LIBRARIES = ("msgspec", "psutil", "supervisor")
#: The real command arrives as input, so that it does not have to suit the user's login shell.
READ_COMMAND = 'read -r command && eval "$command"'


def launch(python: str, folder: str, *, is_local: bool) -> Launch:
    """Return the way to start an agent. `python` is a shell expression for the interpreter."""
    return Launch(READ_COMMAND, _Handshake(python, folder, is_local))


@dataclass(frozen=True)
class _Offer:
    """What a host has. `environment` is the path of its environment if that is intact, or ""."""

    python: list[int]
    machine: str
    interpreter: str
    environment: str


@dataclass(frozen=True)
class _Handshake:
    python: str
    folder: str
    is_local: bool

    def __call__(self, connection: socket.socket) -> None:
        """Run the bootstrap on the host, and give it the agent's code. Raises WheelError."""
        source = (PACKAGES / "provision/agent/bootstrap.py").read_bytes()
        connection.sendall(os.fsencode(self._command(len(source))) + source, socket.MSG_NOSIGNAL)

        offer = _read_offer(connection)
        if offer is None:  # the host's exit code will say why
            return

        directories, wheels = self._code_for(offer)
        answer: dict[str, object] = {
            "directories": directories,
            "wheel_sizes": [len(wheel) for wheel in wheels],
        }
        if self._shares_our_code(offer):  # so it can also share our bytecode
            answer["bytecode"] = [sys.pycache_prefix, sys.dont_write_bytecode]
        message = b"".join([json.dumps(answer).encode(), b"\n", *wheels])
        connection.sendall(message, socket.MSG_NOSIGNAL)

    def _command(self, source_bytes: int) -> str:
        program = shlex.quote(f"import sys; exec(sys.stdin.buffer.read({source_bytes}))")
        find_python = f'python={self.python}; [ -n "$python" ] || exit {NO_PYTHON}'
        return f'{find_python}; exec "$python" -I -S -B -c {program} {self.folder}\n'

    def _shares_our_code(self, offer: _Offer) -> bool:
        own_interpreter = getattr(sys, "_base_executable", sys.executable)
        return self.is_local and os.path.samefile(offer.interpreter, own_interpreter)

    def _code_for(self, offer: _Offer) -> tuple[list[str], list[bytes]]:
        """Return either the host's directories that have the agent's code, or wheels with it."""
        if self._shares_our_code(offer):
            return _own_directories(), []

        from provision.software import bundles, wheels  # noqa: PLC0415 - slow to import

        platform = wheels.Platform(tuple(offer.python), offer.machine)
        major, minor, _patch = offer.python
        installed = Path(offer.environment)
        site_packages = [f"{installed}/lib/python{major}.{minor}/site-packages"]
        try:
            bundle = bundles.for_interpreter(platform, offer.interpreter)
        except wheels.WheelError:  # a host that is up to date needs no downloads
            if installed.name.startswith(wheels.bundle_name(platform)):
                return site_packages, []
            raise

        if installed.name == bundle.name:
            return site_packages, []
        return [], wheels.wheels_of(bundle, ["faultline", *LIBRARIES])


def _read_offer(connection: socket.socket) -> _Offer | None:
    """Return the host's description of itself, or None if the connection closes first."""
    from provision.agent.bootstrap import OFFER  # noqa: PLC0415 - most commands do not need it

    with connection.makefile(encoding="utf-8", errors="replace") as lines:
        for line in lines:
            _, marker, offer = line.partition(OFFER)
            if marker:
                return _Offer(**json.loads(offer))
    return None


def _own_directories() -> list[str]:
    """Return the directories from which this process imports our packages and their libraries."""
    directories = [PACKAGES]
    for spec in map(find_spec, LIBRARIES):
        if spec and spec.origin:
            directories.append(Path(spec.origin).parents[1])
    return [str(directory) for directory in dict.fromkeys(directories)]
