"""Compare a job's replicas side by side.

The comparison shows each replica's digest, how many splits it holds and its count for a sample
word.
"""

from __future__ import annotations

import time
from collections import defaultdict
from contextlib import suppress

from wc.backends.api import Unavailable
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.core.flow import host_speed
from wc.core.records import Side
from wc.counts import kernel
from wc.counts.delta import DeltaError
from wc.crdt.status import JobStatus
from wc.jobs.spec import JobSpec
from wc.replication.merged_view import WordsView

#: Skip the word lookup above this size, so that the cost of a repair does not grow with the job.
MAX_LOOKUP_BYTES = 32 << 20
#: How long to wait for a gap between commits, and how often to poll, in seconds.
QUIET_SECONDS, POLL_SECONDS = 0.5, 0.01


def quiet_statuses(replicas: ReplicaSet, spec: JobSpec) -> dict[str, JobStatus]:
    """Return the job's status on each reachable replica.

    Commits reach the replicas at slightly different times. If the job is running and the replicas
    differ, this waits briefly for them to agree.
    """
    deadline = time.monotonic() + host_speed.scaled(QUIET_SECONDS)
    while True:
        found = replicas.ask_all(lambda replica: replica.job(spec.name).status(spec.origins))
        is_equal = len({status.digest for status in found.values()}) <= 1
        if is_equal or any(s.settled for s in found.values()) or time.monotonic() > deadline:
            return found
        time.sleep(POLL_SECONDS)


class SideBySide:
    """Summarizes a job's replicas for comparison, using the same sample word for all of them."""

    def __init__(self, replicas: ReplicaSet, spec: JobSpec) -> None:
        self._replicas, self._spec = replicas, spec
        self._word: str | None = None
        self._views = defaultdict[str, WordsView](
            lambda: WordsView(spec.origins, [self._word or ""])
        )

    def read(self, *, until_equal: bool = False) -> dict[str, Side]:
        """Return a summary of each reachable replica.

        Retry briefly if a commit arrives during the read, or if ``until_equal`` is set and the
        replicas differ.
        """
        deadline, statuses = time.monotonic() + host_speed.scaled(QUIET_SECONDS), self._statuses()
        while True:
            counts = {name: self._count(name, status) for name, status in statuses.items()}
            digests = {name: status.digest for name, status in statuses.items()}
            later = self._statuses()
            is_steady = digests == {name: status.digest for name, status in later.items()}
            is_wanted = not until_equal or len(set(digests.values())) <= 1
            if (is_steady and is_wanted) or time.monotonic() > deadline:
                break
            statuses = later
        return {
            name: {
                "splits": sum(origin.live_applied for origin in status.origins.values()),
                "word": self._word,
                "count": counts[name],
                "digest": status.digest,
            }
            for name, status in statuses.items()
        }

    def _statuses(self) -> dict[str, JobStatus]:
        return self._replicas.ask_all(lambda r: r.job(self._spec.name).status(self._spec.origins))

    def _count(self, replica: str, status: JobStatus) -> int | None:
        store = self._replicas.by_name[replica].job(self._spec.name)
        if not status.applied:
            return 0
        with suppress(Unavailable, DeltaError):
            if self._word is None:  # the empty word is a valid sample
                self._word = self._frequent_word(store)
            if self._word is None or status.lost:
                return None
            if status.published == status.digest or not self._spec.has_deltas:
                return store.published_counts([self._word])[1][0]
            if sum(store.delta_bytes(self._spec.origins).values()) <= MAX_LOOKUP_BYTES:
                self._views[replica].refresh(store)
                return self._views[replica].tally.get(self._word)
        return None

    def _frequent_word(self, store: ResultStore) -> str | None:
        """Pick a frequent word to use when comparing replicas.

        This is normally the top word in the job's published results. If there are no results yet,
        the word is taken from a host's compacted counts or from its first split.
        """
        top, tally = store.published_top(1), kernel.new_tally()
        for origin in self._spec.origins:
            if not top and store.base_bytes(origin) <= MAX_LOOKUP_BYTES:
                first = store.base(origin)[1] or store.deltas(origin, [1])[0]
                tally.add(*filter(None, [first]))
                top = tally.top(1)
        return top[0][0] if top else None
