"""Keep a command from hanging on a host whose disk is stalled (provision/agent/stalled_disk.py).

A request that writes to such a disk can neither time out nor be killed, so we ask before we send
it. If the stall begins later, the request waits for it, but no longer than the stall's deadline.
"""

from __future__ import annotations

from faultline_common.waiting import attempts
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.traits import Trait
from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host

#: A command waits for a stall that ends within this many seconds, as one without --for does.
PATIENCE_SECONDS = 60.0
#: A stall can look stale for this long while its timer is starting, or is healing it.
STALE_SECONDS = 1.0


def longest_stall(cluster: Hosts, host: Host) -> ActiveFault | None:
    """Return the stall that will end last on a host, or None if the host does not report any."""
    if not cluster.inventory.cluster.disk:
        return None

    try:
        faults = cluster.call(host, ListFaults())
    except ConnectorError:  # the caller's own request will fail with a better message
        return None
    stalls = [fault for fault in faults if Trait.STALLS_DISK in fault.traits]
    return max(stalls, key=lambda stall: (stall.stale, stall.seconds_left), default=None)


def require_writable_disk(cluster: Hosts, host: Host, patience: float = PATIENCE_SECONDS) -> None:
    """Raise ConnectorError if a host's disk will stay stalled for more than `patience` seconds."""
    for _ in attempts(STALE_SECONDS, every=0.1):
        stall = longest_stall(cluster, host)
        if stall is None or not stall.stale:
            break
    if stall is None:
        return

    if stall.stale:  # it may have lost its timer
        problem = "The disk is stalled."
    elif stall.seconds_left > patience:
        problem = f"The disk is stalled for another {stall.seconds_left:.0f} s."
    else:
        return
    raise ConnectorError(
        f"{host.name}: {problem} Run `fab stall-disk --off --host {host.name}` and try again."
    )
