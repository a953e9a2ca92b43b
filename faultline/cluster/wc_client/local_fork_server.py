"""Run `python -m wc` on a local host through its fork server (wc/cli/fork_server.py).

This avoids starting a shell, `runuser` and a new interpreter, which together take longer than most
commands do. Without this, a call to `top` takes three times as long (measured as described in
faultline_common/forks.py).
"""

from __future__ import annotations

import os
import pwd
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import BinaryIO

from provision.connect.contract import CommandFailed, CommandTimedOut, Connector, ShellResult
from provision.connect.local_connectors import LoopbackConnector
from provision.connect.unnamed_file import unnamed_file
from provision.inventory.schema import Inventory
from wc.cli import fork_client

#: The commands that start and follow a job. They leave no state behind, so they can share a
#: process. Most of them take less time than a fork.
SHARING = ("plan", "prepare", "activate", "watch", "work")
#: The line that announces a block of bytes (see wc/requests/word_count_request.py).
BLOCK = re.compile(rb"\0(\d+)\n")


class NoServer(Exception):
    """The command was not started, because no compatible local fork server is available."""


def run(
    inventory: Inventory,
    connector: Connector,
    words: list[str],
    stdin: str | None,
    timeout: float | None,
) -> ShellResult:
    """Run a command as the worker user and wait for it to finish.

    Raises NoServer if no compatible fork server is available, CommandTimedOut if the command times
    out, or ConnectionFailed if the connection is lost.
    """
    content = (stdin or "").encode()
    with unnamed_file(content) as source, unnamed_file() as output, unnamed_file() as errors:
        with _started(inventory, connector, words, source, output, errors) as server:
            server.settimeout(timeout)
            try:
                code, reason = _end(server)
            except TimeoutError:
                command = " ".join(words)
                raise CommandTimedOut(connector.host.name, command, timeout or 0) from None
        return ShellResult(words[0], code, _text(output), _text(errors) + reason)


def stream(inventory: Inventory, connector: Connector, words: list[str]) -> Iterator[str | bytes]:
    """Yield a command's lines and blocks of bytes. Closing the generator kills the command.

    Raises NoServer if no compatible fork server is available, CommandFailed if the exit code is
    nonzero, or ConnectionFailed if the connection is lost.
    """
    reading, writing = os.pipe()
    with ExitStack() as stack:
        lines = stack.enter_context(open(reading, "rb"))
        with open(writing, "wb") as output, unnamed_file() as source:
            begun = _started(inventory, connector, words, source, output, output)
            server = stack.enter_context(begun)
        last = ""
        for line in lines:
            if not (size := BLOCK.fullmatch(line)):
                last = line.decode("utf-8", "replace").rstrip("\n")
                yield last
            elif len(block := lines.read(int(size[1]))) == int(size[1]):  # unless the command died
                yield block
        code, reason = _end(server)
        if code != 0:
            result = ShellResult(words[0], code, "", reason or last)
            raise CommandFailed(connector.host.name, result)


@contextmanager
def _started(
    inventory: Inventory, connector: Connector, words: list[str], *files: BinaryIO
) -> Iterator[socket.socket]:
    """Start a command and yield the socket connected to the fork server.

    `files` are the command's stdin, stdout and stderr. The command is killed when the context exits
    or the connector is closed.
    """
    if not isinstance(connector, LoopbackConnector):
        raise NoServer
    folder = inventory.folder(connector.host)
    try:
        name = inventory.worker_user
        user = os.getuid() if name == "root" else pwd.getpwnam(name).pw_uid
    except KeyError:
        raise NoServer from None
    line = [words[0], "--config", f"{folder}/etc/wc.json", *words[1:]]
    identity = fork_client.identity(user, f"{folder}/env")
    begin = partial(fork_client.begin, line, [file.fileno() for file in files], identity)
    shares = words[0] in SHARING
    used = connector.take_idle() if shares else None
    if (server := (used and begin(used)) or begin()) is None:
        raise NoServer
    with connector.connected(server):
        yield server
        if shares:
            connector.keep_idle(server)


def _end(server: socket.socket) -> tuple[int, str]:
    """Wait for a command to finish, and return its exit code and an error message.

    The message is empty unless the command was killed.
    """
    with suppress(ConnectionError):
        if code := server.recv(1):
            return code[0], ""
    return 1, "The command was killed."


def _text(file: BinaryIO) -> str:
    file.seek(0)
    return file.read().decode("utf-8", "replace")
