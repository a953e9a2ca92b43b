"""Read the lines of a file that is not UTF-8, keeping track of their offsets in the file."""

from __future__ import annotations

from collections.abc import Iterator
from io import BytesIO
from typing import BinaryIO

from wc.inputs.encodings import MARK_BYTES
from wc.inputs.transcoding import Decoder, line_end
from wc.text.split_boundaries import BLOCK_BYTES


def lines(
    file: BinaryIO, path: str, codec: str, position: int, end: int
) -> Iterator[tuple[int, str]]:
    """Yield the byte offset and text of each line up to ``end``, including its line ending.

    ``file`` must be at ``position``. Raises WrongEncoding if a line cannot be decoded.
    """
    decoder, newline = Decoder(path, codec, start=position), "\n".encode(codec)
    for raw in _divide(file, newline, end - position):
        if position <= MARK_BYTES and not raw.endswith(newline):  # the lines end with "\r"
            for part in _divide(BytesIO(raw), "\r".encode(codec), len(raw)):
                yield position, decoder.decode(part).replace("\r", "\n")
                position += len(part)
        else:
            yield position, decoder.decode(raw)
            position += len(raw)
    decoder.decode(b"", final=True)


def _divide(file: BinaryIO, newline: bytes, size: int) -> Iterator[bytes]:
    """Read up to ``size`` bytes, and yield them one line at a time."""
    rest = b""
    # Read larger blocks during a long line, to avoid quadratic time.
    while size > 0 and (block := file.read(min(size, BLOCK_BYTES + len(rest)))):
        size -= len(block)
        block, start = rest + block, 0
        while stop := line_end(block, newline, start):
            yield block[start:stop]
            start = stop
        rest = block[start:]
    if rest:
        yield rest
