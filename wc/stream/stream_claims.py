"""Decide where a worker looks for a stream's splits (compare wc/worker/claim_order.py)."""

from __future__ import annotations

import time
from collections.abc import Iterator

from faultline_common import host_speed
from wc.backends.redis.replica import Replica
from wc.worker.claim_order import ClaimOrder, Request

#: How often to search beyond the local queue.
SEARCH_SECONDS = 0.1
#: A search ends at the first split that it finds. This often, it is repeated until it gets as far
#: as the expired leases.
TAKEOVER_SECONDS = 1.0


class StreamClaimOrder(ClaimOrder):
    """Usually checks only the local queue, because a stream wakes the workers very often."""

    _search_at = _takeover_at = 0.0  # monotonic seconds

    def requests(self) -> Iterator[tuple[Replica, Request]]:
        homes = self._homes()
        if homes and time.monotonic() < min(self._search_at, self._takeover_at):
            replica, origins = homes[0]
            yield replica, self._new(origins)
            return
        self._search_at = time.monotonic() + host_speed.scaled(SEARCH_SECONDS)
        for number, (replica, origins) in enumerate(homes):
            if number == 1:  # a claim that hangs on a partitioned link would delay local files
                self._replicas.ping()
            yield replica, self._new(origins)
            self._takeover_at = time.monotonic() + TAKEOVER_SECONDS
            yield replica, self._expired(origins)
        yield from self._stragglers(homes)

    def note_claimed(self, splits: int) -> None:
        if splits == max(2, self._spec.batch):  # more splits are probably available
            self._search_at = 0.0
