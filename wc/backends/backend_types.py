"""Types shared by the Redis, Sentinel and Raft backends. See wc/crdt/ for the terms."""

from __future__ import annotations

from typing import NamedTuple

from wc.jobs.manifests.splits import Split

#: An argument of a Redis command or function.
Argument = str | bytes | int | float
#: The name of a Redis command, followed by its arguments.
Command = tuple[Argument, ...]


class Claim(NamedTuple):
    """A split that a worker has claimed from the queue on replica ``home``.

    ``deliveries`` is 1 for a new lease and higher after a takeover. It is 0 for a speculative copy,
    which has no lease.
    """

    home: str
    origin: str
    entry: str
    seq: int
    split: Split
    deliveries: int

    @property
    def is_speculative(self) -> bool:
        return self.deliveries == 0


class Commit(NamedTuple):
    """The result of counting a split. ``entry`` is the ID of the split's queue entry."""

    seq: int
    entry: str
    delta: bytes


class DueSplit(NamedTuple):
    """A stream's split that is ready to be enqueued."""

    seq: int
    split: Split
    late: float  # seconds since it became due
    inputs: int  # how many inputs it contains


#: Stream latency histograms, as {stage: {microseconds: number of inputs}}. The stages are total
#: (due time to commit), injection, queueing and processing. Times have two significant digits.
Latencies = dict[str, dict[int, int]]


class Extent(NamedTuple):
    """How much of a job's result has been published."""

    words: int  # the number of published words
    distinct: int  # the number of words in the full result
    limit: int  # the maximum number of words to publish, or 0 for no limit

    @property
    def complete(self) -> bool:
        """True if every word was published, in which case a missing word has a count of 0."""
        return self.words == self.distinct
