"""Models of common data types, for `History.judge(model=...)` and `Cluster.chaos(model=...)`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import ClassVar

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,30}")


class Queue:
    """A FIFO queue that delivers each item exactly once."""

    def __init__(self) -> None:
        self.items: list[object] = []

    def put(self, item: object) -> None:
        """Add an item to the end of the queue."""
        self.items.append(item)

    def get(self) -> object:
        """Remove and return the oldest item, or return None if the queue is empty."""
        return self.items.pop(0) if self.items else None


class Lock:
    """A lock with at most one holder. If the holder is killed, the lock may be released."""

    undo_if_killed: ClassVar[dict[str, str]] = {"acquire": "release"}

    def __init__(self) -> None:
        self.holder: object = None

    def acquire(self, owner: object) -> bool:
        """Take the lock if it is free, and return whether it was."""
        if self.holder is not None:
            return False
        self.holder = owner
        return True

    def release(self, owner: object) -> None:
        """Release the lock, unless it belongs to another owner."""
        if self.holder == owner:
            self.holder = None


class Transactions:
    """A store whose transactions are strictly serializable. Weaker isolation levels need Elle."""

    def __init__(self) -> None:
        self.values: dict[str | int, object] = {}

    def transact(
        self, reads: Iterable[str | int], writes: Mapping[str | int, object]
    ) -> dict[str | int, object]:
        """Read some items and then write some, atomically. An item that is not set is None.

        The number 1 and the string "1" name the same item, because JSON only has strings as keys.
        """
        seen = {name: self.values.get(self._stored_name(name)) for name in reads}
        for name, value in writes.items():
            self.values[self._stored_name(name)] = value
        return seen

    def _stored_name(self, name: str | int) -> str | int:
        """Return the spelling of a name with which its item was first written."""
        if name in self.values:
            return name
        if isinstance(name, int) and str(name) in self.values:
            return str(name)
        if isinstance(name, str) and _INTEGER.fullmatch(name) and int(name) in self.values:
            return int(name)
        return name
