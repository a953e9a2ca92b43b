"""The real Redis servers, and the sockets through which a submission asks to reach them."""

from __future__ import annotations

import errno
import io
import math
import re
import socket
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from redis import ConnectionError, Redis, ResponseError

from faultline.course.grader.sandbox.search.simulated_processes import refuse, running

Command = list[bytes]
#: How long to wait for a server in real time. Only an endless Lua script takes this long.
REPLY_SECONDS = 30
#: Commands that would wait. Inside a transaction, Redis answers them at once.
BLOCKING = {b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"BZPOPMAX", b"WAIT"}
#: Matches the commands whose effects happen in real time.
UNSUPPORTED = re.compile(
    rb"(?i)\*\d+\s+\$\d+\s+(.?SUBSCRIBE|MONITOR|REPLICAOF|SLAVEOF|SHUTDOWN|B.MPOP|WAITAOF|DEBUG)\r"
)
#: The command that reads each type of key, and its arguments after the key.
READERS = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XRANGE", "-", "+"),
}


class Error(bytes):
    """An error reply."""


def read_value(file: BinaryIO, copy: list[bytes]) -> Any:
    """Read a value in the Redis protocol, and append its bytes to ``copy``."""
    copy.append(line := file.readline())
    kind, text = line[:1], line[1:-2]
    if not line:
        raise ConnectionResetError("Redis closed the connection.")
    if kind == b"_" or (kind in b"$*" and text == b"-1"):
        return None
    if kind in b"$=":
        copy.append(data := file.read(int(text) + 2))
        return data[:-2]
    if kind in b"*~%":
        return [read_value(file, copy) for _ in range(int(text) * (2 if kind == b"%" else 1))]
    return Error(text) if kind == b"-" else text


def _pack(command: Command) -> bytes:
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in command)


class Server:
    """One host's Redis, which the submission knows by ``address`` instead of ``real_address``."""

    def __init__(self, folders: Path, host: str, address: str, real_address: str) -> None:
        self.host, self.address, self.real_address = host, address, real_address
        self.path = str((folder := folders / real_address) / "socket")
        self._dump = folder / "dump.rdb"
        self.client: Any = Redis(unix_socket_path=self.path, protocol=2)
        self.client.response_callbacks.clear()
        #: How often it has restarted, and how many commands may have changed it.
        self.restarts = self.changes = 0
        self.empty = self.save()

    def ask(self, *words: object) -> Any:
        return self.client.execute_command(*words)

    def save(self) -> bytes:
        self.ask("SAVE")
        return self._dump.read_bytes()

    def restart(self, checkpoint: bytes) -> None:
        """Do what a restart does: load a checkpoint, forget scripts and break connections."""
        self._dump.write_bytes(checkpoint)
        self.ask("DEBUG", "RELOAD", "NOSAVE")
        self.ask("SCRIPT", "FLUSH", "SYNC")
        self.restarts += 1
        self.changes += 1

    def groups(self, stream: str | bytes) -> list[dict[bytes, Any]]:
        try:
            return [dict(pairs(group)) for group in self.ask("XINFO", "GROUPS", stream)]
        except ResponseError:
            return []

    def unfinished(self) -> int:
        """Return the number of files in the stream that are unread or not acknowledged."""
        for group in self.groups("files")[:1]:
            unread = self.ask("XRANGE", "files", b"(" + group[b"last-delivered-id"], "+")
            return int(group[b"pending"]) + len(unread)
        return 1

    def contents(self) -> Iterator[tuple[bytes, bytes, Any]]:
        """Yield the name, type and value of every key, and the pending entries of every stream."""
        for line in [*self.ask("INFO", "keyspace").split()[2:], b"db0"]:
            self.ask("SELECT", database := line[2:].partition(b":")[0])
            for key in sorted(self.ask("KEYS", "*")) if b":" in line else ():
                name = key if database == b"0" else b"%b (db %b)" % (key, database)
                command, *arguments = READERS.get(kind := self.ask("TYPE", key), ("TYPE",))
                yield name, kind, self.ask(command, key, *arguments)
                for group in self.groups(key) if kind == b"stream" else ():
                    rows = self.ask("XPENDING", key, group[b"name"], "-", "+", 100)
                    yield name + b" (pending)", b"list", [b" held by ".join(r[:2]) for r in rows]


def pairs(values: list[Any]) -> Iterator[tuple[Any, Any]]:
    return zip(values[::2], values[1::2], strict=False)


@dataclass(eq=False)
class Request:
    """A command or transaction that is waiting to be sent.

    The world sets ``reply`` to the bytes that arrive, or to b"" if they never will.
    """

    link: Link
    commands: list[Command]
    where: list[str]
    reply: bytes | None = None

    def wait_seconds(self) -> float:
        """Return how long the command blocks if there is nothing to read, or 0 if it never does."""
        name, *words = self.commands[0]
        if name in BLOCKING:
            return float(words[-1]) or math.inf
        if name in (b"XREAD", b"XREADGROUP") and b"BLOCK" in (upper := [*map(bytes.upper, words)]):
            return float(words[upper.index(b"BLOCK") + 1]) / 1000 or math.inf
        return 0


def can_read(connection: Any, *_: float, **__: float) -> bool:
    """Replace the check that redis-py makes before it reuses a connection."""
    if connection._sock and connection._sock.is_broken():
        raise ConnectionError("Connection closed by server.")
    return False


class Link:
    """Stands in for redis-py's socket, and turns what it sends into requests.

    Every command of a plain pipeline is a request of its own, because a fault can separate them.
    """

    def __init__(self, server: Server, timeout: float | None) -> None:
        self.server, self.timeout, self._restarts = server, timeout, server.restarts
        self._outgoing = self._incoming = b""
        self._file: Any = None

    def is_broken(self) -> bool:
        return self._restarts != self.server.restarts

    def send(self, request: Request) -> tuple[bytes, Any]:
        """Send a request to the real server. Return all the replies, and the last one's value."""
        if not self._file:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(REPLY_SECONDS)
                connection.connect(self.server.path)
                self._file = connection.makefile("rwb")
        commands = [[b"SAVE"] if words[0] == b"BGSAVE" else words for words in request.commands]
        if is_blocking := bool(request.wait_seconds()):
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        self._file.write(b"".join(map(_pack, commands)))
        self._file.flush()
        raw: list[bytes] = []
        try:
            values = [read_value(self._file, raw) for _ in commands]
        except TimeoutError:
            sys.exit(f"Redis did not answer {commands[-1][0].decode()} within {REPLY_SECONDS} s.")
        if is_blocking:
            is_refused = isinstance(values[1], Error)
            raw, values = (raw[1:2], values[1:2]) if is_refused else (raw[3:], values[2])
        self.server.changes += not (is_blocking and values[-1] is None)
        return b"".join(raw), values[-1]

    def _round_trip(self, commands: list[Command]) -> bytes:
        task, process = running()
        request = Request(self, commands, process.where())
        patience = math.inf if self.timeout is None else self.timeout
        began, seconds = process.clock.monotonic(), request.wait_seconds()
        if commands[0][0] == b"XREAD" and commands[0][-1] == b"$":  # it may be sent repeatedly
            commands[0][-1] = b"%d-%d" % (process.clock.time() * 1000 - 1, 2**64 - 1)
        while True:
            process.requests.append(request)
            task.wait(None, lambda: request.reply is not None)
            if not request.reply:
                # Without a timeout, TCP would keep trying until the connection is reset.
                if self.timeout is None or self.is_broken():
                    raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
                process.is_timing_out = True
                task.wait(self.timeout)
                process.is_timing_out = False
                raise TimeoutError("timed out")
            if not seconds or request.reply not in (b"*-1\r\n", b"$-1\r\n", b"_\r\n"):
                return request.reply
            left = began + min(seconds, patience) - process.clock.monotonic()
            seen = self.server.changes
            if left <= 0 or not task.wait(left, lambda: self.server.changes != seen):  # noqa: B023
                if seconds > patience:
                    raise TimeoutError("timed out")
                return request.reply
            request.reply = None

    # These are the methods of a socket that redis-py uses.

    def sendall(self, data: bytes) -> None:
        self._outgoing += data
        if found := UNSUPPORTED.match(data):
            refuse(f"uses {found[1].decode()}")

    def recv(self, size: int, *_: int) -> bytes:
        file, self._outgoing = io.BytesIO(sent := self._outgoing), b""
        commands: list[Command] = []
        while file.tell() < len(sent):
            name, *words = read_value(file, [])
            commands.append([name.upper(), *words])
            if commands[0][0] != b"MULTI" or name == b"EXEC" or file.tell() == len(sent):
                task, process = running()
                self._incoming += process.observe(task, name, lambda: self._round_trip(commands))  # noqa: B023
                commands = []
        data, self._incoming = self._incoming[:size], self._incoming[size:]
        return data

    def recv_into(self, buffer: bytearray) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def settimeout(self, seconds: float | None) -> None:
        self.timeout = seconds

    def gettimeout(self) -> float | None:
        return self.timeout

    def getsockname(self) -> tuple[str, int]:
        return self.server.address, 6379

    def close(self, *_: int) -> None:
        if self._file:
            self._file.close()

    getpeername, shutdown = getsockname, close
