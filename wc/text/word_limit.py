"""The maximum length of a word.

Redis rejects values over 512 MB and commands over 1 GB. Words are published 250 per command, so
words of up to 4 MiB always fit.
"""

#: The maximum word length in UTF-8 bytes, before lowercasing. This must match the C kernel.
LONGEST_WORD = 4 << 20


def is_too_long(word: str) -> bool:
    return len(word) > LONGEST_WORD // 4 and len(word.encode()) > LONGEST_WORD


class WordTooLong(ValueError):
    """A word is longer than LONGEST_WORD bytes, which usually means the input is not text."""

    def __init__(self) -> None:
        super().__init__(f"The input contains a word longer than {LONGEST_WORD >> 20} MiB.")
