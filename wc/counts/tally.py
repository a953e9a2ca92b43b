"""Add up deltas. Unlike the rest of the kernel (kernel.py), this knows nothing about text."""

import importlib
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Protocol, TypeVar, cast

from wc.counts import python_tally
from wc.protocol.word_groups import Group

T = TypeVar("T")


class Tally(Protocol):
    """Running word counts, built by summing deltas."""

    def add(self, *packed: bytes) -> None:
        """Add one or more deltas. Passing them in a single call is faster.

        If any delta is invalid, raise DeltaError and leave the tally unchanged.
        """

    def prepare(self, *packed: bytes) -> Callable[[], None]:
        """Return a function that adds the deltas. Either step may raise DeltaError.

        This step does not use the tally, so it can run while another thread is adding to it.
        """

    def subtract(self, packed: bytes, /) -> None:
        """Subtract a delta, removing words whose count drops to 0.

        Raises DeltaError if the delta is invalid, or ValueError if a count would become negative.
        In both cases the tally is left unchanged.
        """

    def top(self, k: int, /) -> list[tuple[str, int]]:
        """Return the k most frequent words with their counts, or all words if k is 0.

        Like ZREVRANGE, this sorts in descending order by count and then by UTF-8 bytes. Raises
        ValueError if k is negative.
        """

    def groups(self, k: int, /) -> Iterable[Group]:
        """Yield the same words as `top`, in small groups that share a count.

        Use this for long lists. Do not modify the tally while iterating.
        """

    def tsv(self, k: int, /) -> Iterable[bytes]:
        """Yield the same words as `top`, as chunks of whole TSV rows without a header.

        The kernel formats the rows because creating a Python string for each word would take most
        of an export's time.

        Kernels may end their chunks at different rows. Do not modify the tally while iterating.
        """

    def resp(self, k: int, size: int, /) -> Iterable[tuple[int, bytes]]:
        """Yield the same words as `top`, as arguments for ZADD in the Redis protocol (RESP).

        Each item is a number of words, at most `size`, and their encoded (count, word) pairs. Do
        not modify the tally while iterating.
        """

    def first(self, k: int, /) -> "Tally":
        """Return a new tally with the k most frequent words, or all words if k is 0."""

    def items(self) -> Iterable[tuple[str, int]]:
        """Yield (word, count) pairs in any order.

        Do not modify the tally or call `pack` while iterating.
        """

    def get(self, word: str, /) -> int:
        """Return the count for `word`, or 0 if it is not in the tally."""

    def __len__(self) -> int:
        """Return the number of distinct words."""

    @property
    def total(self) -> int:
        """The sum of all counts."""

    def pack(self) -> bytes:
        """Encode all of the tally's counts as a single delta."""


def fastest(compiled: str, fallback: T) -> T:
    """Import the module ``compiled`` if it is built, unless FAULTLINE_KERNEL is "python"."""
    if os.environ.get("FAULTLINE_KERNEL") != "python":
        with suppress(ImportError):
            return cast("T", importlib.import_module(compiled))
    return fallback


#: Creates an empty tally. If all of its deltas will be the same part from `kernel.divide`, pass the
#: number of parts. This makes adding them faster, and never changes the result.
new_tally: Callable[..., Tally] = fastest("wc.counts.c_tally", python_tally).Tally


def tally_of(packed: bytes) -> Tally:
    """Return a new tally with one delta's counts. Raises DeltaError if the delta is invalid."""
    tally = new_tally()
    tally.add(packed)
    return tally
