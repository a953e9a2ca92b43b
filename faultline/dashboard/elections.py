"""Follow a Raft cluster's leader and elections, as far as the hosts' snapshots reveal them."""

from __future__ import annotations

import threading
import time
from collections import deque
from typing import TypedDict

KEPT_ELECTIONS = 100


class Election(TypedDict):
    """The start of a term in which a leader was seen."""

    #: The Unix time at which the leader was first seen.
    at: float
    term: int
    leader: str
    #: The number of terms just before this one in which no leader was seen.
    unseen: int


class RaftSummary(TypedDict):
    """The last known leader of a Raft cluster, and the elections so far."""

    #: The leader's host, or "" if no leader has been seen.
    leader: str
    term: int
    #: How many seconds ago the leader was last seen.
    age: float
    #: The elections, oldest first.
    elections: list[Election]


class Elections:
    """A thread-safe record of the leaders that the hosts have reported.

    A host only reports a leader that has just answered a read, which requires a majority. All
    hosts are heard, because any one of them may be on the minority's side of a partition.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last_term_by_host: dict[str, int] = {}
        self._leader = ""
        self._term = 0  # Raft's terms start at 1
        self._seen_at = time.monotonic()
        self._elections: deque[Election] = deque(maxlen=KEPT_ELECTIONS)

    def observe(self, host: str, leader: str, term: int) -> None:
        """Record that ``host`` has found ``leader`` in charge of ``term``."""
        with self._lock:
            self._track_term_of(host, term)
            if term < self._term:  # a late snapshot
                return

            has_seen_a_leader = self._term > 0
            if has_seen_a_leader and term > self._term:
                skipped_terms = term - self._term - 1
                election = Election(at=time.time(), term=term, leader=leader, unseen=skipped_terms)
                self._elections.append(election)

            self._leader = leader
            self._term = term
            self._seen_at = time.monotonic()

    def _track_term_of(self, host: str, term: int) -> None:
        """Remember a host's term, and forget all others if the Raft cluster has been recreated."""
        was_recreated = term < self._last_term_by_host.get(host, 0)  # terms never decrease
        if was_recreated:
            self._last_term_by_host.clear()
            self._term = 0
        self._last_term_by_host[host] = term

    def summary(self) -> RaftSummary:
        with self._lock:
            return RaftSummary(
                leader=self._leader,
                term=self._term,
                age=time.monotonic() - self._seen_at,
                elections=list(self._elections),
            )
