"""Read the lines of a file that is not UTF-8, keeping track of their offsets in the file."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from io import BytesIO
from typing import BinaryIO

from wc.inputs.encodings import MARK_BYTES
from wc.inputs.transcoding import Decoder, WrongEncoding, line_end
from wc.text.split_boundaries import BLOCK_BYTES


def lines(
    file: BinaryIO,
    path: str,
    codec: str,
    position: int,
    end: int,
    errors: str,
    skip: Callable[[str], bool],
) -> Iterator[tuple[int, str]]:
    """Yield the byte offset and text of each line up to ``end``, including its line ending.

    ``file`` must be at ``position``. Raises WrongEncoding if a line cannot be decoded, unless
    ``skip`` returns True for the reason.
    """
    decoder, newline = Decoder(path, codec, errors, position), "\n".encode(codec)
    for raw in _divide(file, newline, end - position):
        has_returns = position <= MARK_BYTES and not raw.endswith(newline)  # lines end with "\r"
        for part in _divide(BytesIO(raw), "\r".encode(codec), len(raw)) if has_returns else [raw]:
            try:
                text = decoder.decode(part, final=True)
            except WrongEncoding as error:
                is_one_line = isinstance(error.__context__, UnicodeDecodeError)
                if not (is_one_line and skip(str(error))):
                    raise
            else:
                yield position, text.replace("\r", "\n") if has_returns else text
            position += len(part)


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
