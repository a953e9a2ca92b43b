"""Decode UTF-8 incrementally, with the same result as decoding it all at once.

Chunks may end in the middle of a character. In "strict" mode, the first invalid byte raises an
error that includes its offset. In "replace" mode, each maximal ill-formed sequence becomes one
U+FFFD, so the result does not depend on the chunk boundaries.
"""

import codecs
from collections.abc import Callable, Iterable, Iterator
from itertools import tee

ERRORS = ("strict", "replace")
#: The maximum length of a character in bytes.
LONGEST_CHARACTER = 4


class BadEncoding(ValueError):
    """The stream contains invalid UTF-8.

    `offset` is the zero-based byte position, and `reason` is the message from Python's decoder.
    """

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(f"The input is not valid UTF-8 at byte {offset}: {reason}")
        self.offset = offset
        self.reason = reason


def decode_stream(pieces: Iterable[bytes], errors: str = "strict") -> Iterator[str]:
    """Yield the decoded text for each chunk, followed by any text left in the decoder.

    Raises BadEncoding for invalid input, or ValueError if `errors` is not recognized.
    """
    if errors not in ERRORS:
        raise ValueError(f"Unknown error handler {errors!r}. Use {' or '.join(ERRORS)}.")
    decoder = codecs.getincrementaldecoder("utf-8")(errors)
    read = 0  # bytes given to the decoder
    pending = 0  # trailing bytes that belong to an incomplete character
    try:
        for piece in pieces:
            yield decoder.decode(piece)
            read += len(piece)
            pending = len(decoder.getstate()[0])
        yield decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise BadEncoding(read - pending + error.start, error.reason) from None


def encoded_stream(pieces: Iterable[bytes], errors: str = "strict") -> Iterator[bytes]:
    """Like `decode_stream`, but yield the validated chunks as UTF-8 bytes."""
    if errors != "strict":
        return (text.encode() for text in decode_stream(pieces, errors))
    pieces, checked = tee(pieces)
    # The lengths differ because the decoder yields one extra item after the last chunk.
    return (piece for _, piece in zip(decode_stream(checked), pieces, strict=False))


def valid_length(data: bytes) -> int:
    """Return the length of the longest prefix of ``data`` that is valid UTF-8."""
    try:
        return codecs.utf_8_decode(data)[1]
    except UnicodeDecodeError as error:
        return error.start


def valid_stream(
    pieces: Iterable[bytes], errors: str, measure: Callable[[bytes], int] = valid_length
) -> Iterator[bytes]:
    """Like `encoded_stream`, but yield every byte before an invalid one, and whole characters only.

    ``measure`` can be a faster implementation of `valid_length`.
    """
    offset, rest = 0, b""
    for piece in pieces if errors == "strict" else encoded_stream(pieces, errors):
        data = rest + piece
        size = measure(data)
        yield data[:size]
        offset, rest = offset + size, data[size:]
        if len(rest) >= LONGEST_CHARACTER:
            break
    try:
        rest.decode()
    except UnicodeDecodeError as error:
        raise BadEncoding(offset, error.reason) from None
