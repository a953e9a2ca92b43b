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
from typing import BinaryIO, NamedTuple

from provision.connect.contract import CommandFailed, CommandTimedOut, Connector, ShellResult
from provision.connect.local_connectors import LoopbackConnector
from provision.connect.unnamed_file import unnamed_file
from provision.inventory.schema import Inventory
from wc.cli import fork_client

#: The commands that start and follow a job. They leave no state behind, so they can share a
#: process. Most of them take less time than a fork.
PROCESS_SHARING_COMMANDS = ("plan", "prepare", "activate", "watch", "work")
#: The line that announces a block of bytes (see wc/requests/word_count_request.py).
BLOCK_HEADER = re.compile(rb"\0(?P<size>\d+)\n")


class NoServer(Exception):
    """The command was not started, because no compatible local fork server is available."""


class _Streams(NamedTuple):
    """The files that a command gets as its standard streams."""

    stdin: BinaryIO
    stdout: BinaryIO
    stderr: BinaryIO


class _ExitStatus(NamedTuple):
    """How a command ended. `message` is empty unless the command was killed."""

    code: int
    message: str = ""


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
    input_bytes = (stdin or "").encode()
    with unnamed_file(input_bytes) as source, unnamed_file() as output, unnamed_file() as errors:
        streams = _Streams(stdin=source, stdout=output, stderr=errors)
        with _running_command(inventory, connector, words, streams) as server:
            server.settimeout(timeout)
            try:
                status = _wait_for_exit(server)
            except TimeoutError:
                command = " ".join(words)
                raise CommandTimedOut(connector.host.name, command, timeout or 0) from None

        stdout = _read_text(output)
        stderr = _read_text(errors) + status.message
        return ShellResult(words[0], status.code, stdout, stderr)


def stream(inventory: Inventory, connector: Connector, words: list[str]) -> Iterator[str | bytes]:
    """Yield a command's lines and blocks of bytes. Closing the generator kills the command.

    Raises NoServer if no compatible fork server is available, CommandFailed if the exit code is
    nonzero, or ConnectionFailed if the connection is lost.
    """
    read_end, write_end = os.pipe()
    with open(read_end, "rb") as pipe, ExitStack() as stack:
        with open(write_end, "wb") as output, unnamed_file() as empty_input:
            streams = _Streams(stdin=empty_input, stdout=output, stderr=output)
            server = stack.enter_context(_running_command(inventory, connector, words, streams))

        # Our copy of the write end is closed by now, so the pipe ends when the command does.
        last_line = ""
        for part in _lines_and_blocks(pipe):
            if isinstance(part, str):
                last_line = part
            yield part

        status = _wait_for_exit(server)
        if status.code != 0:
            result = ShellResult(words[0], status.code, "", stderr=status.message or last_line)
            raise CommandFailed(connector.host.name, result)


def _lines_and_blocks(pipe: BinaryIO) -> Iterator[str | bytes]:
    """Split a command's output into lines of text and blocks of bytes."""
    for line in pipe:
        header = BLOCK_HEADER.fullmatch(line)
        if not header:
            yield line.decode("utf-8", "replace").rstrip("\n")
            continue

        size = int(header["size"])
        block = pipe.read(size)
        if len(block) == size:  # the block is incomplete if the command died
            yield block


@contextmanager
def _running_command(
    inventory: Inventory, connector: Connector, words: list[str], streams: _Streams
) -> Iterator[socket.socket]:
    """Start a command and yield the socket connected to the fork server.

    The command is killed when the context exits or the connector is closed.
    """
    if not isinstance(connector, LoopbackConnector):
        raise NoServer

    folder = inventory.folder(connector.host)
    identity = fork_client.identity(_worker_uid(inventory), f"{folder}/env")
    command, *options = words
    arguments = [command, "--config", f"{folder}/etc/wc.json", *options]
    descriptors = [file.fileno() for file in streams]

    # Try the idle process of an earlier command first, which saves a fork.
    shares_process = command in PROCESS_SHARING_COMMANDS
    server = connector.take_idle() if shares_process else None
    if server is not None:
        server = fork_client.begin(arguments, descriptors, identity, server)
    if server is None:
        server = fork_client.begin(arguments, descriptors, identity)
    if server is None:
        raise NoServer

    with connector.connected(server):
        yield server
        if shares_process:
            connector.keep_idle(server)


def _worker_uid(inventory: Inventory) -> int:
    """Return the ID of the user that runs the fork server. Raises NoServer if there is none."""
    if inventory.worker_user == "root":  # on a rootless host, that is our own user
        return os.getuid()

    try:
        return pwd.getpwnam(inventory.worker_user).pw_uid
    except KeyError:
        raise NoServer from None


def _wait_for_exit(server: socket.socket) -> _ExitStatus:
    """Wait for a command to finish. The fork server sends its exit code as a single byte."""
    with suppress(ConnectionError):
        if reply := server.recv(1):
            return _ExitStatus(code=reply[0])
    return _ExitStatus(code=1, message="The command was killed.")


def _read_text(file: BinaryIO) -> str:
    file.seek(0)
    return file.read().decode("utf-8", "replace")
