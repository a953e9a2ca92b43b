"""Compare a host's clock with the controller's, so that their events can be put in order."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

from provision.agent.clock import ReadClock
from provision.connect import agent
from provision.connect.agent_pool import shared_agents
from provision.connect.contract import Connector


def seconds_ahead(connector: Connector, folder: str = "") -> float:
    """Return how far a host's clock is ahead of ours, or 0 if a round trip shows no difference.

    Give the host's data directory as `folder` to ask its agent, whose round trip is much shorter
    than a shell's. Raises ConnectorError if the host is unreachable.
    """
    if connector.is_local:
        return 0.0

    if folder:
        with shared_agents(), suppress(agent.AgentError):  # a broken host still has a shell
            return _measure(lambda: agent.call(connector, folder, ReadClock()))
    return _measure(lambda: float(connector.run("date +%s.%N").stdout))


def _measure(read_host_clock: Callable[[], float]) -> float:
    read_host_clock()  # connect first, so that the time it takes is not part of the round trip
    before = time.clock_gettime(time.CLOCK_REALTIME)  # unlike time.time(), tests cannot freeze it
    host_time = read_host_clock()
    after = time.clock_gettime(time.CLOCK_REALTIME)

    if before <= host_time <= after:
        return 0.0
    midpoint = (before + after) / 2
    return host_time - midpoint
