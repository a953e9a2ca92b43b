"""Client of the host's fork server (wc/cli/fork_server.py), which runs commands.

It imports next to nothing, so that it starts fast.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

from wc.core.forks import LONGEST
from wc.core.versions import FORMAT

#: The server's socket, beside the jobs of its host.
NAME = ".commands"
#: Seconds to wait for the server, which may be suspended; then the command runs without it.
GREETING_SECONDS = 2.0


def socket_path(config: str) -> str:
    """Return the socket's path for a host's configuration file, FOLDER/etc/wc.json."""
    return os.path.join(os.path.dirname(os.path.dirname(config)), "jobs", NAME)


def identity(user: int, environment: str) -> bytes:
    """Return a user, a Python environment and its format; server and client must have the same."""
    return os.fsencode(f"{user} {os.path.realpath(environment)} {FORMAT}")


def own_identity() -> bytes:
    return identity(os.getuid(), sys.prefix)


def begin(words: list[str], files: Sequence[int], identity: bytes) -> socket.socket | None:
    """Begin `python -m wc WORDS` in a child of the server, with these files as standard input,
    output and error. Return a socket, which gets the exit code as one byte, or its end if the child
    was killed; None if no server of this identity answers.

    Closing the socket kills the child.
    """
    if "--config" not in words[:-1]:
        return None
    path = socket_path(words[words.index("--config") + 1])
    line = "\0".join(words).encode(errors="surrogateescape")
    server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        server.settimeout(GREETING_SECONDS)
        server.connect(path)
        if server.recv(LONGEST) != identity or len(line) >= LONGEST:
            server.close()
            return None
    except OSError:
        server.close()
        return None
    # From here on the command may have begun, so it must not be run again.
    server.settimeout(None)
    with suppress(ConnectionError):  # the server's child was killed
        socket.send_fds(server, [line], files)
    return server


def run(words: list[str]) -> int | None:
    """Run `python -m wc WORDS` with this process' standard input and output. Return its exit code;
    None if no server answers."""
    server = begin(words, (0, 1, 2), own_identity())
    if server is None:
        return None
    with server, suppress(ConnectionError):
        if code := server.recv(1):
            return code[0]
    sys.stderr.write("The command was killed.\n")
    return 1
