"""The wire format: a header with a request's number, a kind and a size, and then the payload.

A request is answered by any number of ITEM, BYTES and PROGRESS frames, and then by one RESULT or
FAILURE frame. The frames of different requests may be interleaved.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

HEADER = struct.Struct("!QBQ")
#: How many bytes to read from a connection at a time.
READ_BYTES = 1 << 18
#: The agent's first line, which separates its frames from whatever the login shell printed.
HELLO = b"faultline agent ready\n"


class Kind(IntEnum):
    #: The encoded request. On the way to the agent, a line with its `Destination` comes first.
    REQUEST = 1
    #: The controller has used an item, so the agent may send another.
    MORE = 2
    #: The controller no longer wants the reply. The agent confirms this with a FAILURE.
    CANCEL = 3

    ITEM = 4
    BYTES = 5
    PROGRESS = 6
    RESULT = 7
    FAILURE = 8

    #: The agent asks a server whether it is ready. The server replies with its Python environment.
    PING = 9


class Frame(NamedTuple):
    number: int
    kind: int
    payload: bytes = b""

    @property
    def is_last(self) -> bool:
        return self.kind in (Kind.RESULT, Kind.FAILURE)

    def pack(self) -> bytes:
        return HEADER.pack(self.number, self.kind, len(self.payload)) + self.payload


class FrameBuffer:
    """Reassembles frames from the pieces in which they arrive."""

    def __init__(self) -> None:
        self._received = bytearray()

    def feed(self, data: bytes) -> list[Frame]:
        """Add data, and return the frames that it completes."""
        self._received += data

        frames = []
        while len(self._received) >= HEADER.size:
            number, kind, size = HEADER.unpack_from(self._received)
            end = HEADER.size + size
            if len(self._received) < end:
                break

            with memoryview(self._received) as view:
                frames.append(Frame(number, kind, bytes(view[HEADER.size : end])))
            del self._received[:end]
        return frames
