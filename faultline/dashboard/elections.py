"""Follow a Raft cluster's leader and elections, as far as the hosts' snapshots reveal them."""

from __future__ import annotations

import threading
import time
from collections import deque
from typing import Any

#: How many elections to keep.
KEPT = 100


class Elections:
    """A thread-safe record of the leaders that the hosts have reported.

    A host only reports a leader that has just answered a read, which requires a majority. All
    hosts are heard, because any one of them may be on the minority's side of a partition.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._terms: dict[str, int] = {}  # the term that each host reported last
        self._leader, self._term, self._seen_at = "", 0, time.monotonic()
        self._elections: deque[dict[str, Any]] = deque(maxlen=KEPT)

    def observe(self, host: str, leader: str, term: int) -> None:
        """Take note that ``host`` has found ``leader`` in charge of ``term``."""
        with self._lock:
            if term < self._terms.get(host, 0):  # the Raft cluster has been recreated
                self._terms, self._term = {}, 0
            self._terms[host] = term
            if term < self._term:  # a late snapshot
                return
            if 0 < self._term < term:
                election = {"at": time.time(), "term": term, "leader": leader}
                self._elections.append(election | {"unseen": term - self._term - 1})
            self._leader, self._term, self._seen_at = leader, term, time.monotonic()

    def summary(self) -> dict[str, Any]:
        """Return the last known `leader` ("" if none) and `term`, and their `age` in seconds.

        `elections` lists each `term` and its `leader`, oldest first. `at` is when that leader was
        first seen, and `unseen` is the number of terms just before it in which none was seen.
        """
        with self._lock:
            return {
                "leader": self._leader,
                "term": self._term,
                "age": time.monotonic() - self._seen_at,
                "elections": list(self._elections),
            }
