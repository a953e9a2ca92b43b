"""The real Redis servers, and the sockets through which a submission asks to reach them."""

from __future__ import annotations

import errno
import io
import math
import re
import socket
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, NoReturn, TypeAlias, TypeVar, cast

from redis import Connection, ConnectionError, Redis, ResponseError

from faultline.course.grader.sandbox.search.simulated_processes import refuse, running

#: A command's name in upper case, followed by its arguments.
Command: TypeAlias = list[bytes]
#: A decoded reply. Numbers stay as bytes, and a map is a list of its keys and values in turn.
Value: TypeAlias = "bytes | list[Value] | None"
T = TypeVar("T")

PORT = 6379
CRLF = b"\r\n"
#: The replies with which a blocking command says that there was nothing to read.
NULL_REPLIES = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")
#: How long to wait for a server in real time. Only an endless Lua script takes this long.
REPLY_SECONDS = 30
#: Commands that would wait. Inside a transaction, Redis answers them at once.
BLOCKING = {b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"BZPOPMAX", b"WAIT"}
#: Matches the commands whose effects happen in real time.
UNSUPPORTED = re.compile(
    rb"(?i)\*\d+\s+\$\d+\s+(.?SUBSCRIBE|MONITOR|REPLICAOF|SLAVEOF|SHUTDOWN|B.MPOP|WAITAOF|DEBUG)\r"
)
#: The highest number that can follow the dash in the ID of a stream entry.
MAX_SEQUENCE_NUMBER = 2**64 - 1
#: The most pending entries to list for a consumer group.
MAX_PENDING = 100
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


class Reply(NamedTuple):
    """The bytes that a server sent, and what they mean."""

    raw: bytes
    value: Any


def read_reply(file: BinaryIO) -> Reply:
    chunks: list[bytes] = []
    value = _read_value(file, chunks)
    return Reply(b"".join(chunks), value)


def read_commands(data: bytes) -> Iterator[Command]:
    """Decode what a client has sent."""
    file = io.BytesIO(data)
    while file.tell() < len(data):
        name, *arguments = cast("list[bytes]", _read_value(file, []))
        yield [name.upper(), *arguments]


def _read_value(file: BinaryIO, chunks: list[bytes]) -> Value:
    """Read a value in version 2 or 3 of the Redis protocol, and append its bytes to ``chunks``."""
    line = file.readline()
    if not line:
        raise ConnectionResetError("Redis closed the connection.")

    chunks.append(line)
    if line in NULL_REPLIES:
        return None

    text = line[1:].removesuffix(CRLF)
    match line[:1]:
        case b"$" | b"=":  # a string of this length
            data = file.read(int(text) + len(CRLF))
            chunks.append(data)
            return data.removesuffix(CRLF)
        case b"*" | b"~":  # an array or a set
            return [_read_value(file, chunks) for _ in range(int(text))]
        case b"%":  # a map
            return [_read_value(file, chunks) for _ in range(2 * int(text))]
        case b"-":
            return Error(text)
        case _:
            return text


def pack(command: Command) -> bytes:
    """Encode a command as a client would."""
    words = [b"$%d\r\n%b\r\n" % (len(word), word) for word in command]
    return b"*%d\r\n" % len(command) + b"".join(words)


def pairs(values: Sequence[T]) -> Iterator[tuple[T, T]]:
    """Yield the pairs in a reply such as HGETALL's, in which keys and values alternate."""
    return zip(values[::2], values[1::2], strict=False)


class ConsumerGroup(NamedTuple):
    name: bytes
    pending: int
    last_delivered_id: bytes


class StoredKey(NamedTuple):
    """A key's name, its type as the TYPE command reports it, and its contents."""

    name: bytes
    kind: bytes
    value: Any


class Server:
    """One host's Redis, which the submission knows by ``address`` instead of ``real_address``."""

    def __init__(self, folders: Path, host: str, address: str, real_address: str) -> None:
        self.host = host
        self.address = address
        self.real_address = real_address
        self.path = str(folders / real_address / "socket")
        self._dump = folders / real_address / "dump.rdb"

        self.client = Redis(unix_socket_path=self.path, protocol=2)
        self.client.response_callbacks.clear()  # they differ between versions of redis-py
        self.restarts = 0
        #: The number of commands and restarts that may have changed the data.
        self.changes = 0
        #: A checkpoint from before the submission ran.
        self.empty = self.save()

    def ask(self, *words: object) -> Any:
        """Run one of the grader's own commands, and return the reply as Redis sent it."""
        return self.client.execute_command(*words)

    def save(self) -> bytes:
        """Return a checkpoint of the current data."""
        self.ask("SAVE")
        return self._dump.read_bytes()

    def restart(self, checkpoint: bytes) -> None:
        """Do what a restart does: load a checkpoint, forget scripts and break connections."""
        self._dump.write_bytes(checkpoint)
        self.ask("DEBUG", "RELOAD", "NOSAVE")
        self.ask("SCRIPT", "FLUSH", "SYNC")
        self.restarts += 1
        self.changes += 1

    def groups(self, stream: str | bytes) -> list[ConsumerGroup]:
        """Return a stream's consumer groups. There are none if the key is not a stream."""
        try:
            descriptions = [dict(pairs(row)) for row in self.ask("XINFO", "GROUPS", stream)]
        except ResponseError:
            return []

        return [
            ConsumerGroup(group[b"name"], int(group[b"pending"]), group[b"last-delivered-id"])
            for group in descriptions
        ]

    def unfinished(self) -> int:
        """Return the number of files in the stream that are unread or not acknowledged."""
        groups = self.groups("files")
        if not groups:
            return 1  # the workers have yet to create their group

        unread = self.ask("XRANGE", "files", b"(" + groups[0].last_delivered_id, "+")
        return groups[0].pending + len(unread)

    def contents(self) -> Iterator[StoredKey]:
        """Yield every key in every database. A stream is followed by its pending entries."""
        for database in self._databases_in_use():
            self.ask("SELECT", database)
            for key in sorted(self.ask("KEYS", "*")):
                name = b"%b (db %d)" % (key, database) if database else key
                yield from self._read_key(key, name)
        self.ask("SELECT", 0)

    def _databases_in_use(self) -> list[int]:
        numbers = re.findall(rb"^db(\d+):", self.ask("INFO", "keyspace"), re.MULTILINE)
        return [int(number) for number in numbers]

    def _read_key(self, key: bytes, name: bytes) -> Iterator[StoredKey]:
        kind = self.ask("TYPE", key)
        command, *arguments = READERS.get(kind, ("TYPE",))
        yield StoredKey(name, kind, self.ask(command, key, *arguments))

        if kind == b"stream":
            for group in self.groups(key):
                pending = self.ask("XPENDING", key, group.name, "-", "+", MAX_PENDING)
                holders = [b"%b held by %b" % (entry, worker) for entry, worker, *_ in pending]
                yield StoredKey(name + b" (pending)", b"list", holders)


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
        command = self.commands[0]
        # To Redis, a timeout of 0 means forever.
        if command[0] in BLOCKING:
            return float(command[-1]) or math.inf

        if command[0] in (b"XREAD", b"XREADGROUP"):
            words = [word.upper() for word in command]
            if b"BLOCK" in words:
                milliseconds = float(words[words.index(b"BLOCK") + 1])
                return milliseconds / 1000 or math.inf
        return 0


def can_read(connection: Connection, *_: float, **__: float) -> bool:
    """Replace the check that redis-py makes before it reuses a connection."""
    link = cast("Link | None", connection._sock)
    if link and link.is_broken():
        raise ConnectionError("Connection closed by server.")
    return False


class Link:
    """Stands in for redis-py's socket, and turns what it sends into requests.

    Every command of a plain pipeline is a request of its own, because a fault can separate them.
    """

    def __init__(self, server: Server, timeout: float | None) -> None:
        self.server = server
        self.timeout = timeout
        self._restarts_before = server.restarts
        self._outgoing = bytearray()
        self._incoming = bytearray()
        self._connection: BinaryIO | None = None

    def is_broken(self) -> bool:
        """Return whether the server has restarted since the submission connected to it."""
        return self._restarts_before != self.server.restarts

    # The world calls these methods to reach the real server.

    def send(self, request: Request) -> Reply:
        """Send a request to the real server. Return all the replies, and the last one's value."""
        if request.wait_seconds():
            reply = self._send_without_blocking(request.commands[0])
            if reply.value is not None:
                self.server.changes += 1
            return reply

        # A save in the background would finish at an unpredictable time.
        commands = [[b"SAVE"] if words[0] == b"BGSAVE" else words for words in request.commands]
        replies = self._exchange(commands)
        self.server.changes += 1
        return Reply(b"".join(reply.raw for reply in replies), replies[-1].value)

    def _send_without_blocking(self, command: Command) -> Reply:
        """Send a blocking command inside a transaction, and unwrap its reply."""
        _, queued, executed = self._exchange([[b"MULTI"], command, [b"EXEC"]])
        if isinstance(queued.value, Error):
            return queued

        _array_header, _, raw = executed.raw.partition(CRLF)
        return Reply(raw, executed.value[0])

    def _exchange(self, commands: list[Command]) -> list[Reply]:
        if not self._connection:
            self._connection = self._connect()
        self._connection.write(b"".join(map(pack, commands)))
        self._connection.flush()

        try:
            return [read_reply(self._connection) for _ in commands]
        except TimeoutError:
            sys.exit(f"Redis did not answer {commands[-1][0].decode()} within {REPLY_SECONDS} s.")

    def _connect(self) -> BinaryIO:
        # The socket stays open until the file is closed too.
        with socket.socket(socket.AF_UNIX) as real_socket:
            real_socket.settimeout(REPLY_SECONDS)
            real_socket.connect(self.server.path)
            return cast("BinaryIO", real_socket.makefile("rwb"))

    # These methods run in the submission's threads, and wait for the world.

    def _round_trip(self, commands: list[Command]) -> bytes:
        """Return the replies to a command or transaction, or raise what a socket would."""
        _, process = running()
        request = Request(self, commands, process.where())

        command = commands[0]
        if command[0] == b"XREAD" and command[-1] == b"$":
            # The command may be sent repeatedly, and "$" would skip the entries added in between.
            previous_millisecond = process.clock.time() * 1000 - 1
            command[-1] = b"%d-%d" % (previous_millisecond, MAX_SEQUENCE_NUMBER)

        if seconds := request.wait_seconds():
            return self._block(request, seconds)
        return self._await_reply(request)

    def _block(self, request: Request, seconds: float) -> bytes:
        """Repeat a blocking command whenever the server changes, until it has something to read."""
        _, process = running()
        socket_timeout = math.inf if self.timeout is None else self.timeout
        deadline = process.clock.monotonic() + min(seconds, socket_timeout)

        while (reply := self._await_reply(request)) in NULL_REPLIES:
            if not self._wait_for_change(deadline):
                if seconds > socket_timeout:
                    raise TimeoutError("timed out")
                break
        return reply

    def _wait_for_change(self, deadline: float) -> bool:
        """Wait until the server's data may have changed. Return False if the deadline passes."""
        task, process = running()
        seconds = deadline - process.clock.monotonic()
        changes_before = self.server.changes
        return seconds > 0 and task.wait(seconds, lambda: self.server.changes != changes_before)

    def _await_reply(self, request: Request) -> bytes:
        """Offer a request to the world, and wait until it has been delivered or lost."""
        task, process = running()
        request.reply = None
        process.requests.append(request)
        task.wait(None, lambda: request.reply is not None)

        if not request.reply:
            self._give_up()
        return request.reply

    def _give_up(self) -> NoReturn:
        """Fail as a socket does when no reply comes."""
        # Without a timeout, TCP would keep trying until the connection is reset.
        if self.timeout is None or self.is_broken():
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")

        task, process = running()
        process.is_timing_out = True
        task.wait(self.timeout)
        process.is_timing_out = False
        raise TimeoutError("timed out")

    # These are the methods of a socket that redis-py uses.

    def sendall(self, data: bytes) -> None:
        self._outgoing += data
        if unsupported := UNSUPPORTED.match(data):
            refuse(f"uses {unsupported[1].decode()}")

    def recv(self, size: int, *_: int) -> bytes:
        sent = bytes(self._outgoing)
        self._outgoing.clear()
        for commands in _split_into_requests(sent):
            task, process = running()
            last_name = commands[-1][0]
            self._incoming += process.observe(task, last_name, partial(self._round_trip, commands))

        data = bytes(self._incoming[:size])
        del self._incoming[:size]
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
        return self.server.address, PORT

    def close(self, *_: int) -> None:
        if self._connection:
            self._connection.close()

    getpeername = getsockname
    shutdown = close


def _split_into_requests(data: bytes) -> Iterator[list[Command]]:
    """Yield the commands of each transaction together, and every other command on its own."""
    commands: list[Command] = []
    for command in read_commands(data):
        commands.append(command)
        is_inside_transaction = commands[0][0] == b"MULTI" and command[0] != b"EXEC"
        if not is_inside_transaction:
            yield commands
            commands = []

    if commands:
        yield commands
