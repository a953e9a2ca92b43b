"""Share a missing response between operations whose `with` blocks are nested.

One request can be recorded as several operations::

    with history.increment("alice", -1), history.increment("bob", 1):
        transfer()

If it times out, the inner block suppresses the error, so the outer block exits normally. Letting
the error through would break a retry loop around the inner block. Instead, the inner block reports
the error to every block that is still open in the same thread or task, in any history. Those blocks
count as unanswered too, unless the inner operation is retried inside them and succeeds.

A block cannot tell whether the error concerns its own request. It assumes so, because the checkers
allow an unanswered operation to have either outcome, whereas a false success makes a correct system
invalid.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextvars import ContextVar
from dataclasses import dataclass

#: The blocks that this thread or task has entered, some of which may have closed since. An asyncio
#: task inherits the blocks in which it was created.
_ENTERED: ContextVar[tuple[Block, ...]] = ContextVar("entered_blocks", default=())


@dataclass
class _MissingResponse:
    error: str
    is_resolved: bool = False  # a retry has succeeded


class Block:
    """The `with` block of an operation, which is open from its creation until `close` is called.

    An operation is a retry of an earlier one if their blocks have the same ``request``.
    """

    def __init__(self, request: Hashable) -> None:
        self._request = request
        self._is_open = True
        self._missing: dict[Hashable, _MissingResponse] = {}  # of the inner blocks, by request
        self._outer_blocks = _open_blocks()

        # Look for these now, because an attempt that is still running is not being retried.
        self._earlier_attempts = [
            outer._missing[request] for outer in self._outer_blocks if request in outer._missing
        ]
        _ENTERED.set((*self._outer_blocks, self))

    @property
    def inner_error(self) -> str:
        """The error of an inner operation that is still unanswered, or "" if there is none."""
        responses = list(self._missing.values())  # another thread may add to them
        return next((response.error for response in responses if not response.is_resolved), "")

    def report_success(self) -> None:
        """Tell the outer blocks that earlier attempts at this request no longer matter."""
        for response in self._earlier_attempts:
            response.is_resolved = True

    def report_no_answer(self, error: str) -> None:
        """Tell the outer blocks about an error that will not reach them as an exception."""
        # A generator can be resumed inside other blocks than those in which it entered this one.
        for outer in {*self._outer_blocks, *_open_blocks()} - {self}:
            outer._missing[self._request] = _MissingResponse(error)

    def close(self) -> None:
        # Leave `_ENTERED` alone, because a generator may exit its block in another thread or task.
        self._is_open = False
        self._outer_blocks = []  # or overlapping blocks would keep all earlier ones in memory


def _open_blocks() -> list[Block]:
    return [block for block in _ENTERED.get() if block._is_open]
