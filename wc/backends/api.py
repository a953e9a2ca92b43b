"""Types and errors of calls to a replica, the same for each backend (redis/, sentinel/, raft/).

Every call is one or a few round trips to one replica. It raises Unavailable if the replica gave no
answer, and Rejected, a subclass, if the replica answered with an error: the caller goes on with the
other replicas. Every call may be repeated: a write is a merge, or changes nothing the second time.
Sizes are in bytes, times in seconds. A dot is (origin, seq); a bitmap of dots has the format of
`wc.core.bitmap`; a delta is packed counts (docs/formats.md).
"""

from __future__ import annotations

from typing import NamedTuple

from wc.jobs.manifests.splits import Split


class Unavailable(Exception):
    """A replica gave no answer. Whether a write happened there is unknown."""

    def __init__(self, replica: str, reason: str) -> None:
        super().__init__(f"replica {replica}: {reason}")
        self.replica = replica
        self.reason = reason


class Rejected(Unavailable):
    """A replica answered with an error. ``reason`` is its text: no memory left, no writes accepted,
    or a wrong call."""


class Claim(NamedTuple):
    """A split to count, from the queue on the replica ``home``. ``deliveries`` is 1 for a new
    lease, more after a takeover, and 0 for a speculative copy, which has no lease."""

    home: str
    origin: str
    entry: str
    seq: int
    split: Split
    deliveries: int


class Commit(NamedTuple):
    """One split's result. ``entry`` is the split's queue entry, from its claim."""

    seq: int
    entry: str
    delta: bytes


class DueSplit(NamedTuple):
    """A split of a stream, enqueued ``late`` seconds after it was due, with its number of
    ``inputs``."""

    seq: int
    split: Split
    late: float
    inputs: int


#: Latencies of a stream's inputs, from due time to commit. Stage (total, injection, queueing,
#: processing) -> microseconds, to two significant digits -> number of inputs.
Latencies = dict[str, dict[int, int]]


class Extent(NamedTuple):
    """Extent of a publication: the number of ``words`` in the sorted set, of ``distinct`` words in
    the result, and the ``limit`` on published words, 0 for all."""

    words: int
    distinct: int
    limit: int

    @property
    def complete(self) -> bool:
        """True if every word is published, so that the count of an absent word is 0."""
        return self.words == self.distinct
