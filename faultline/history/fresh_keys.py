"""Choose keys so that each one has a short history, with few unanswered operations.

Every unanswered call multiplies the orders that a model has to try for the rest of its key's
history. Like Jepsen's independent keys, the clients therefore move on together to a new key.

Only successes count towards the next move. The key that was in use when an outage began is thus
still in use afterwards, when it can show what the outage lost. In the meantime, a client that gets
no response works on spare keys, so that its timeouts do not pile up on the shared key.
"""

from __future__ import annotations

import os
import uuid
from collections import Counter

from faultline.history.journal import shared_log
from faultline.history.operation import OK, UNKNOWN, Operation

#: The clients move on to a new key after this many successful operations.
SUCCESSES_PER_KEY = 50


class FreshKeys:
    """The keys of `History.key`. Processes share a count of successes, as the size of a file."""

    def __init__(self, descriptor: int | None = None) -> None:
        self.descriptor = shared_log(self, descriptor)
        self._unanswered: Counter[str] = Counter()  # for each client
        self._unanswered_at_last_key: Counter[tuple[str, str]] = Counter()  # by client and prefix

    def count(self, operation: Operation) -> None:
        """Take note of an operation that has ended."""
        if operation.result == OK:
            os.write(self.descriptor, b".")
        elif operation.result == UNKNOWN:
            self._unanswered[operation.process] += 1

    def current(self, client: str, prefix: str) -> str:
        """Return the key that a client should use next."""
        successes = os.fstat(self.descriptor).st_size
        shared_key = f"{prefix}-{successes // SUCCESSES_PER_KEY}"
        if self._unanswered[client] == self._unanswered_at_last_key[client, prefix]:
            return shared_key

        self._unanswered_at_last_key[client, prefix] = self._unanswered[client]
        return f"{shared_key}-{uuid.uuid4().hex[:12]}"
