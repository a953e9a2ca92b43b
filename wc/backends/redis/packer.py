"""Serialize Redis commands that have many arguments, or a very large one."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

import hiredis
from redis.connection import HiredisRespSerializer

#: Arguments of LARGE_BYTES or more are sent in chunks. The socket timeout applies per chunk.
LARGE_BYTES, PIECE_BYTES = 1 << 16, 4 << 20


class Encoded(NamedTuple):
    """A command's last arguments, which are already encoded in the Redis protocol."""

    arguments: int
    data: bytes


class Packer(HiredisRespSerializer):
    """A faster version of redis-py's command serializer, which also accepts `Encoded` arguments.

    A command can have hundreds of arguments, and checking each one is slow. They are therefore
    passed straight to hiredis, and checked only if that fails. A large final argument, such as
    packed word counts, is sent without being copied.
    """

    def pack(self, *args: Any) -> list[Any]:
        if isinstance(last := args[-1], Encoded):
            _, _, head = b"".join(self.pack(*args[:-1])).partition(b"\r\n")
            return [b"*%d\r\n%b%b" % (len(args) - 1 + last.arguments, head, last.data)]
        with suppress(TypeError):
            if isinstance(last, bytes) and len(last) >= LARGE_BYTES:
                head = b"".join(self.pack(*args[:-1], b"")).removesuffix(b"0\r\n\r\n")
                starts = range(0, len(last), PIECE_BYTES)
                pieces = (memoryview(last)[start : start + PIECE_BYTES] for start in starts)
                return [b"%b%d\r\n" % (head, len(last)), *pieces, b"\r\n"]
            if " " not in args[0]:  # leave two-word commands to redis-py
                return [hiredis.pack_command(args)]
        return super().pack(*args)  # type: ignore[no-any-return]
