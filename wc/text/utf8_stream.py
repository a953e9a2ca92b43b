"""Decoding UTF-8 piece by piece, with the same result as decoding all bytes at once.

Pieces may be cut within a character. With "strict", the first ill-formed byte ends the stream with
an error that names its offset. "replace" gives one U+FFFD for every maximal ill-formed part, so the
result does not depend on the cuts.
"""

import codecs
from collections.abc import Iterable, Iterator
from itertools import tee

ERRORS = ("strict", "replace")


class BadEncoding(ValueError):
    """The stream is not UTF-8 at byte `offset`, counted from 0; `reason` is Python's."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(f"The input is not valid UTF-8 at byte {offset}: {reason}")
        self.offset = offset
        self.reason = reason


def decode_stream(pieces: Iterable[bytes], errors: str = "strict") -> Iterator[str]:
    """Yield the text of `pieces`, a str for each, and at last the text that the end completes.

    Raises BadEncoding, or ValueError for unknown `errors`.
    """
    if errors not in ERRORS:
        raise ValueError(f"Unknown error handler {errors!r}. Use {' or '.join(ERRORS)}.")
    decoder = codecs.getincrementaldecoder("utf-8")(errors)
    read = 0  # bytes given to the decoder
    pending = 0  # the last of them, which belong to an incomplete character
    try:
        for piece in pieces:
            yield decoder.decode(piece)
            read += len(piece)
            pending = len(decoder.getstate()[0])
        yield decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise BadEncoding(read - pending + error.start, error.reason) from None


def encoded_stream(pieces: Iterable[bytes], errors: str = "strict") -> Iterator[bytes]:
    """Yield the text of `pieces` in UTF-8, cut as they are. Raises what `decode_stream` does."""
    if errors != "strict":
        return (text.encode() for text in decode_stream(pieces, errors))
    pieces, checked = tee(pieces)
    # zip() must allow different lengths: the decoder yields a last text after all pieces.
    return (piece for _, piece in zip(decode_stream(checked), pieces, strict=False))
