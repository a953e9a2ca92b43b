"""Serialize Redis commands that have many arguments, or a very large one."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

import hiredis
from redis.connection import HiredisRespSerializer

from wc.backends.backend_types import Command

#: An argument of this size or more is sent in chunks, without being copied.
LARGE_BYTES = 1 << 16
#: The size of those chunks. The socket timeout applies to each chunk separately.
PIECE_BYTES = 4 << 20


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

    def pack(self, *args: Any) -> list[bytes | memoryview]:
        """Return the chunks to send for a command."""
        last = args[-1]
        if isinstance(last, Encoded):
            return self._pack_with_encoded(args[:-1], last)
        if isinstance(last, bytes) and len(last) >= LARGE_BYTES:
            return self._pack_with_large(args[:-1], last)

        # Try hiredis first. Fall back to redis-py for two-word commands, such as "CONFIG GET", and
        # for arguments whose type hiredis does not support.
        with suppress(TypeError):
            if " " not in args[0]:
                return [hiredis.pack_command(args)]
        return super().pack(*args)  # type: ignore[no-any-return]

    def _pack_with_encoded(self, command: Command, rest: Encoded) -> list[bytes | memoryview]:
        # A packed command starts with a line that counts its arguments. Replace that line.
        _, _, first_arguments = b"".join(self.pack(*command)).partition(b"\r\n")
        argument_count = len(command) + rest.arguments
        return [b"*%d\r\n%b%b" % (argument_count, first_arguments, rest.data)]

    def _pack_with_large(self, command: Command, value: bytes) -> list[bytes | memoryview]:
        # Pack an empty string in place of the value, and then replace its length and contents.
        with_placeholder = b"".join(self.pack(*command, b""))
        head = with_placeholder.removesuffix(b"0\r\n\r\n") + b"%d\r\n" % len(value)

        view = memoryview(value)
        chunks = [view[start : start + PIECE_BYTES] for start in range(0, len(value), PIECE_BYTES)]
        return [head, *chunks, b"\r\n"]
