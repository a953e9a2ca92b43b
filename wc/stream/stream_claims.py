"""Decide where a worker looks for a stream's splits (compare wc/worker/claim_order.py)."""

from __future__ import annotations

import time
from collections.abc import Iterator

from faultline_common import host_speed
from wc.backends.redis.replica import Replica
from wc.worker.claim_order import ClaimOrder, Homes, Request

#: How often to search beyond the local queue.
SEARCH_SECONDS = 0.1
#: A search ends at the first split that it finds. This often, it is repeated until it gets as far
#: as the expired leases.
TAKEOVER_SECONDS = 1.0


class StreamClaimOrder(ClaimOrder):
    """Usually checks only the local queue, because a stream wakes the workers very often."""

    # When the next search and the next check for expired leases are due, in monotonic seconds.
    _search_at = 0.0
    _takeover_at = 0.0

    def requests(self) -> Iterator[tuple[Replica, Request]]:
        homes = self._homes()
        is_search_due = time.monotonic() >= min(self._search_at, self._takeover_at)
        if homes and not is_search_due:
            replica, origins = homes[0]
            yield replica, self._new(origins)
        else:
            yield from self._search(homes)

    def _search(self, homes: Homes) -> Iterator[tuple[Replica, Request]]:
        """Yield requests for new splits and expired leases on each replica, and for stragglers."""
        self._search_at = time.monotonic() + host_speed.scaled(SEARCH_SECONDS)
        for position, (replica, origins) in enumerate(homes):
            is_first_remote_replica = position == 1
            if is_first_remote_replica:
                # Find out which replicas are reachable. A request that hangs on a broken link
                # would keep this worker from its local files.
                self._replicas.ping()
            yield replica, self._new(origins)

            # The generator resumes here only if the request above found no new splits.
            self._takeover_at = time.monotonic() + TAKEOVER_SECONDS
            yield replica, self._expired(origins)
        yield from self._stragglers(homes)

    def note_claimed(self, splits: int) -> None:
        """Search again at once after a full batch of several splits, as there are probably more."""
        if splits == max(2, self._spec.batch):
            self._search_at = 0.0
