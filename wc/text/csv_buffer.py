"""Collect the chunks of an incomplete CSV record or header."""

from wc.text.word_limit import LONGEST_WORD

#: The maximum length of a record or header in bytes, including its line ending.
LONGEST_RECORD = 4 * LONGEST_WORD


class Buffer:
    """Bytes that are waiting to be parsed.

    Parsing is due once they have doubled in size, which avoids quadratic time when a long record
    arrives in many chunks. They never exceed the limit for a record, so that limit is exact.
    """

    def __init__(self, rules: int) -> None:
        # Before version 4, the limit was in characters, which take up to four bytes.
        self._limit = LONGEST_RECORD if rules >= 4 else 4 * LONGEST_RECORD
        self.too_long = (
            f"is longer than {self._limit >> 20} MiB. Check for a missing closing quote."
        )
        self.keep(b"")

    def keep(self, rest: bytes) -> None:
        """Replace the contents with the bytes that could not be parsed yet."""
        self._pieces, self._size = [rest], len(rest)
        self._enough = min(2 * len(rest), self._limit)

    def add(self, piece: bytes) -> bytes:
        """Append as much of ``piece`` as fits, and return the remainder."""
        room = self._limit - self._size
        self._pieces.append(piece[:room])
        self._size += len(self._pieces[-1])
        return piece[room:]

    def is_due(self) -> bool:
        return self._size >= self._enough

    def is_full(self) -> bool:
        return self._size == self._limit

    def __bytes__(self) -> bytes:
        return b"".join(self._pieces)
