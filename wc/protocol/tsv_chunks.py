"""Send a long TSV file from a host to the controller.

The rows are compressed to cross a network. On the same machine, raw bytes are faster.
"""

import sys
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypedDict

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: The Zstandard level. This shrinks sorted words to a third, and lower levels are barely faster.
LEVEL = -1


class TsvChunk(TypedDict):
    """The position of some rows in bytes, and their compressed text in Base64.

    The last chunk has no text, so its position is the total size.
    """

    offset: int
    zstd: str


def encode(chunks: Iterator[bytes], *, raw: bool = False) -> Iterator[TsvChunk | bytes]:
    """Yield a message for each chunk, and then an end marker. No chunk may be empty.

    While one chunk is being sent, a second thread fetches the next chunk from ``chunks``.
    """
    offset = 0
    with ThreadPoolExecutor(1) as pool:
        next_chunk = pool.submit(next, chunks, b"")
        while chunk := next_chunk.result():
            next_chunk = pool.submit(next, chunks, b"")
            if raw:
                yield chunk
            else:
                compressed = zstd.compress(chunk, LEVEL)
                yield TsvChunk(offset=offset, zstd=b64encode(compressed).decode())
            offset += len(chunk)

    # The end marker lets a script that runs `python -m wc top` check that nothing is missing.
    yield TsvChunk(offset=offset, zstd="")


def decode(messages: Iterable[TsvChunk | bytes]) -> Iterator[bytes]:
    """Yield the original chunks."""
    for message in messages:
        if isinstance(message, bytes):
            yield message
        elif message["zstd"]:
            yield zstd.decompress(b64decode(message["zstd"]))
