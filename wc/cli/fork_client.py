"""Run commands through the host's fork server (wc/cli/fork_server.py).

Imports are kept to a minimum so that the client starts quickly.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

from faultline_common import host_speed
from faultline_common.forks import LONGEST

#: Name of the server's socket in the host's jobs directory.
NAME = ".commands"
#: How long to wait for the server, which may be paused, before running the command without it.
GREETING_SECONDS = 2.0


def socket_path(config: str) -> str:
    """Return the socket path, given the path to the host's etc/wc.json."""
    return os.path.join(os.path.dirname(os.path.dirname(config)), "jobs", NAME)


def restart_with_fixed_seed() -> None:
    """Restart this program with PYTHONHASHSEED=0, unless it already has that seed.

    Commands that run a map-reduce app need the same seed as the app's tasks.
    """
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606


def identity(user: int, environment: str) -> bytes:
    """Encode the user and the Python environment as a byte string.

    A client can use the fork server only if both produce the same string.
    """
    return os.fsencode(f"{user} {os.path.realpath(environment)}")


def own_identity() -> bytes:
    return identity(os.getuid(), sys.prefix)


def begin(
    words: list[str], files: Sequence[int], identity: bytes, used: socket.socket | None = None
) -> socket.socket | None:
    """Start `python -m wc WORDS` in the fork server, with ``files`` as stdin, stdout and stderr.

    Return a socket that receives the exit code as a single byte, or EOF if the command is killed.
    Closing the socket kills the command. Return None if the command was not started, for example
    because the server does not respond or does not match ``identity``.

    To save a fork, pass the socket of a command that has just finished as ``used``. The finished
    command's process then runs the new command, unless that process has already exited.
    """
    config_path = _config_option(words)
    if config_path is None:
        return None
    command_line = "\0".join(words).encode(errors="surrogateescape")
    is_too_long = len(command_line) >= LONGEST

    server = used or socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    server_identity = _greet(server, socket_path(config_path), is_connected=used is not None)
    if server_identity != identity or is_too_long:
        server.close()
        return None

    # Past this point the command may have started, so it must not be retried.
    server.settimeout(None)
    with suppress(ConnectionError):  # the server's child was killed
        socket.send_fds(server, [command_line], files)
    return server


def _config_option(words: list[str]) -> str | None:
    """Return the argument that follows --config, or None if there is none."""
    if "--config" not in words[:-1]:
        return None
    return words[words.index("--config") + 1]


def _greet(server: socket.socket, path: str, *, is_connected: bool) -> bytes | None:
    """Ask the server to take a command. Return the server's identity, or None if it is silent.

    ``is_connected`` means that the socket still leads to the process that ran the last command.
    """
    try:
        server.settimeout(host_speed.timeout(GREETING_SECONDS))
        if is_connected:
            server.send(b".", socket.MSG_NOSIGNAL)  # any byte announces another command
        else:
            server.connect(path)
        return server.recv(LONGEST)
    except OSError:
        return None


def run(words: list[str]) -> int | None:
    """Run `python -m wc WORDS` in the fork server, using this process's standard streams.

    Returns the exit code, or None if the server does not respond.
    """
    standard_streams = (0, 1, 2)
    server = begin(words, standard_streams, own_identity())
    if server is None:
        return None

    with server, suppress(ConnectionError):
        if exit_code_byte := server.recv(1):
            return ord(exit_code_byte)

    # The connection ended without an exit code.
    sys.stderr.write("The command was killed.\n")
    return 1
