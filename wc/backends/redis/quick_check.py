"""A faster version of `wc.cli.redis_admin check`, for a server that responds on its Unix socket.

Usage: `python -m wc.backends.redis.quick_check SOCKET PASSWORD_FILE REDIS_CONF`

Every `fab provision` checks Redis, and importing redis-py takes much longer than the check itself.
This program therefore talks to Redis with hiredis alone. If anything goes wrong, it exits with code
1, and provisioning runs the full check to find the cause.
"""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import hiredis

from wc.backends.redis import functions, running_settings
from wc.backends.redis.running_settings import Command, Reply
from wc.crdt import library

ANSWER_SECONDS = 1.0
READ_BYTES = 1 << 16


def check(socket_path: Path, password: str, redis_config: Path) -> dict[str, object]:
    """Log in as `admin`, and return the report. Raises OSError or hiredis.HiredisError."""
    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(ANSWER_SECONDS)
        server.connect(str(socket_path))
        _call(server, ("AUTH", "admin", password))
        libraries = _call(server, ("FUNCTION", "LIST", "LIBRARYNAME", library.NAME))
        return {
            "ping": True,
            "library": library.listed_version(libraries),
            "needed": functions.STREAMS.version,
            "changed": running_settings.changed(partial(_transaction, server), redis_config),
        }


def _transaction(server: socket.socket, commands: Sequence[Command]) -> list[Reply]:
    """Run commands in a transaction, and return their replies. Raises the first error."""
    _call(server, ("MULTI",))
    for command in commands:
        _call(server, command)

    replies = list(_call(server, ("EXEC",)))
    for reply in replies:
        if isinstance(reply, hiredis.ReplyError):
            raise reply
    return replies


def _call(server: socket.socket, command: Command) -> Any:
    """Send one command and return its reply. Raises hiredis.ReplyError if Redis rejects it."""
    server.sendall(hiredis.pack_command(command))  # type: ignore[arg-type]  # typed as a 1-tuple
    reader = hiredis.Reader()
    while (reply := reader.gets()) is False:  # the reply is incomplete
        data = server.recv(READ_BYTES)
        if not data:
            raise ConnectionError("Redis closed the connection.")
        reader.feed(data)

    if isinstance(reply, hiredis.ReplyError):
        raise reply
    return reply


def main(arguments: list[str]) -> int:
    if len(arguments) != 3:
        print(__doc__, file=sys.stderr)
        return 2

    socket_path, password_file, redis_config = map(Path, arguments)
    try:
        report = check(socket_path, password_file.read_text().strip(), redis_config)
    except (OSError, hiredis.HiredisError) as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(report))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
