"""Set the word count's clock on each host from the controller's (see wc/steady_clock.py)."""

from __future__ import annotations

import time
from collections.abc import Collection
from functools import partial

from faultline.cluster.wc_client.job_hosts import JobHosts
from provision.inventory.schema import Host
from wc.requests.clock_requests import ReadClock, SetClock

#: A smaller error is left alone, because a correction also moves the streams that are running.
TOLERANCE_SECONDS = 0.25


def set_clocks(cluster: JobHosts, unreachable: Collection[str] = ()) -> None:
    """Make the hosts agree with us about the time, whatever their wall clocks say.

    Failures are ignored, because a problem with a host is reported by the request that needs that
    host. We do not wait for the ``unreachable`` hosts.
    """
    hosts = [host for host in cluster.inventory.hosts if host.name not in unreachable]
    cluster.on_all(partial(_set_clock, cluster), hosts)


def _set_clock(cluster: JobHosts, host: Host) -> None:
    before = time.time()
    reading = cluster.call(host, ReadClock())
    after = time.time()

    is_right = before - TOLERANCE_SECONDS <= reading.now <= after + TOLERANCE_SECONDS
    if is_right and reading.is_set:
        return

    # A slow request spends its time starting the agent, so the host read its clock near the end.
    read_at = reading.now if is_right else after
    cluster.call(host, SetClock(booted_at=read_at - reading.since_boot))
