"""The C extension's tally. Importing this raises ImportError if it has not been built."""

import os
from collections.abc import Callable, Iterator
from functools import partial

from wc.counts import _kernel
from wc.counts.delta import DeltaError
from wc.protocol.word_groups import Group

#: The number of table rows to fetch at a time.
ROWS = 4096


def new_table(parts: int = 1) -> _kernel.Table:
    # Seed the fallback hash randomly so that an attacker cannot craft colliding words.
    return _kernel.Table(int.from_bytes(os.urandom(8), "little"), parts)


def pages(table: _kernel.Table) -> Iterator[list[tuple[str, int]]]:
    """Yield a table's words and their counts, up to ROWS at a time."""
    cursor = 0
    while True:
        cursor, rows = table.rows(cursor, ROWS)
        yield rows
        if cursor == 0:  # as with Redis's SCAN, this means that there are no more rows
            return


class Tally:
    """See wc.counts.tally.Tally."""

    def __init__(self, parts: int = 1) -> None:
        self._table = new_table(parts)
        self.get = self._table.get  # `verify` calls this for every word

    def __len__(self) -> int:
        return len(self._table)

    @property
    def total(self) -> int:
        return self._table.total

    def add(self, *packed: bytes) -> None:
        self.prepare(*packed)()

    def prepare(self, *packed: bytes) -> Callable[[], None]:
        try:
            return partial(self._table.add, _kernel.check(*packed))
        except _kernel.BadDelta as error:
            raise DeltaError(str(error)) from None

    def subtract(self, packed: bytes) -> None:
        try:
            self._table.subtract(packed)
        except _kernel.BadDelta as error:
            raise DeltaError(str(error)) from None

    def top(self, k: int) -> list[tuple[str, int]]:
        return [(word, times) for times, words in self.groups(k) for word in words]

    # These three call the kernel until it returns an empty result.

    def groups(self, k: int) -> Iterator[Group]:
        return iter(partial(_kernel.next_group, self._ranking(k)), (0, []))

    def tsv(self, k: int) -> Iterator[bytes]:
        return iter(partial(_kernel.next_rows, self._ranking(k)), b"")

    def resp(self, k: int, size: int) -> Iterator[tuple[int, bytes]]:
        return iter(partial(_kernel.next_pairs, self._ranking(k), size), (0, b""))

    def _ranking(self, k: int) -> object:
        if k < 0:
            raise ValueError(f"The number of top words cannot be negative, got {k}.")
        return self._table.rank(min(k, len(self)) if k else len(self))

    def first(self, k: int) -> "Tally":
        tally = Tally()
        for times, group in self.groups(k):
            tally._table.count(group, times)
        return tally

    def items(self) -> Iterator[tuple[str, int]]:
        for rows in pages(self._table):
            yield from rows

    def pack(self) -> bytes:
        return self._table.pack()
