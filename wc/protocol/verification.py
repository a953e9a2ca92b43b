"""The replies to the requests that `fab verify` sends."""

from typing import Literal

from msgspec import Struct


class RecountReply(Struct):
    """The size of a recount. ``words`` counts distinct words, and ``tokens`` counts all of them."""

    files: int
    bytes: int
    words: int
    tokens: int


#: Whether a file that was not counted existed when its job was planned (wc/verify/uncounted.py).
Uncounted = Literal["missed", "later", "unclear"]


class ComparisonReply(Struct, omit_defaults=True):
    """How a replica's counts compare with the expected counts.

    - ``merged``: the number of words in the sum of the per-split counts, or None if the job does
      not store counts per split.
    - ``published``: the number of published words.
    - ``different``: the number of differences.
    - ``differences``: the first few, as [source, word, expected, found]. If the source is "extent",
      a field name takes the place of the word.
    - ``digest``: a SHA-256 of the counts. It is only present if they match a table.
    """

    merged: int | None
    published: int
    different: int
    differences: list[list[str | int | float]]
    host: str = ""
    digest: str = ""
