"""Encode and decode the commands and replies that travel between a submission and Redis."""

from __future__ import annotations

import io
from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO, NamedTuple, TypeAlias, TypeVar, cast

#: A command's name in upper case, followed by its arguments.
Command: TypeAlias = list[bytes]
#: A decoded reply. Numbers stay as bytes, and a map is a list of its keys and values in turn.
Value: TypeAlias = "bytes | list[Value] | None"
T = TypeVar("T")

CRLF = b"\r\n"
#: The replies with which a blocking command says that there was nothing to read.
NULL_REPLIES = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")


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
