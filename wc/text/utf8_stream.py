"""Decode UTF-8 incrementally, with the same result as decoding it all at once.

Chunks may end in the middle of a character. In "strict" mode, the first invalid byte raises an
error that includes its offset. In "replace" mode, each maximal ill-formed sequence becomes one
U+FFFD, so the result does not depend on the chunk boundaries.
"""

import codecs
from collections.abc import Callable, Iterable, Iterator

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
    bytes_read = 0
    incomplete = b""  # the start of a character, which the decoder puts before the next chunk
    try:
        for piece in pieces:
            yield decoder.decode(piece)
            bytes_read += len(piece)
            incomplete, _ = decoder.getstate()
        yield decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise BadEncoding(bytes_read - len(incomplete) + error.start, error.reason) from None


def valid_length(data: bytes) -> int:
    """Return the length of the longest prefix of ``data`` that is valid UTF-8."""
    try:
        _, length = codecs.utf_8_decode(data)
    except UnicodeDecodeError as error:
        return error.start
    return length


def valid_stream(
    pieces: Iterable[bytes], errors: str, measure: Callable[[bytes], int] = valid_length
) -> Iterator[bytes]:
    """Yield a stream as chunks of valid UTF-8 that end between characters.

    In "strict" mode, everything before an invalid byte is yielded before BadEncoding is raised.
    ``measure`` can be a faster implementation of `valid_length`.
    """
    if errors != "strict":
        yield from (text.encode() for text in decode_stream(pieces, errors))
        return

    offset = 0
    rest = b""  # an incomplete character, or the first invalid bytes
    for piece in pieces:
        data = rest + piece
        valid_bytes = measure(data)
        yield data[:valid_bytes]

        offset += valid_bytes
        rest = data[valid_bytes:]
        if len(rest) >= LONGEST_CHARACTER:  # too long to be merely incomplete
            break

    try:
        rest.decode()  # if anything is left, this tells us what is wrong with it
    except UnicodeDecodeError as error:
        raise BadEncoding(offset, error.reason) from None
