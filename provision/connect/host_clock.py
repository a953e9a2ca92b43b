"""Compare a host's clock with the controller's, so that their events can be put in order."""

from __future__ import annotations

import time

from provision.connect.contract import Connector


def seconds_ahead(connector: Connector) -> float:
    """Return how far a host's clock is ahead of ours, or 0 if a round trip shows no difference.

    Raises ConnectorError if the host is unreachable.
    """
    if connector.is_local:
        return 0.0

    connector.run(":")  # connect first, so that the time it takes is not part of the round trip
    before = time.clock_gettime(time.CLOCK_REALTIME)  # unlike time.time(), tests cannot freeze it
    host_time = float(connector.run("date +%s.%N").stdout)
    after = time.clock_gettime(time.CLOCK_REALTIME)

    if before <= host_time <= after:
        return 0.0
    midpoint = (before + after) / 2
    return host_time - midpoint
