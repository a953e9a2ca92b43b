"""The options that determine how a job's files are read."""

from __future__ import annotations

from typing import NamedTuple


class Reading(NamedTuple):
    """How to turn a file's bytes into words.

    - ``tokenizer``: a name from wc/text/tokenizers.py, such as "letters-3".
    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``encoding``: the codec for files without a byte order mark, or "" for UTF-8.
    - ``column``: the CSV column to count.
    """

    tokenizer: str = "whitespace"
    errors: str = "strict"
    encoding: str = ""
    column: str = "text"

    @property
    def is_csv(self) -> bool:
        return self.tokenizer.startswith("tweets-csv")
