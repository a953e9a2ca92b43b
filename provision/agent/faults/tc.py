"""Rate-limit and delay outgoing packets with tc. An iptables rule selects the packets."""

import re
import time
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from typing import TypedDict

from provision.agent.system_commands import run

#: The maximum number of queued packets per host.
LIMIT = 50_000
UNLIMITED = "100gbit"
#: Removing netem drops any queued packets, so healing waits up to this long for them to drain.
DRAIN_SECONDS = 1.0
ROOT_QUEUE = re.compile(r"^qdisc \S+ (?!0:)(\w+:) dev (\S+) root", re.M)


class Queue(TypedDict):
    """A tc queue that applies a `rate` limit and a `delay` to packets in class `HANDLE:1`.

    An empty `rate` means no limit. `delay` and `jitter` are in seconds.
    """

    handle: str
    device: str
    rate: str
    delay: float
    jitter: float


def require_free(queues: Sequence[Queue], fault_handles: Collection[str]) -> None:
    """Raise OSError if a device already has a root queue, because we never replace one.

    `fault_handles` has the handles of the queues that belong to this host's active faults.
    """
    handles = root_handles()
    for queue in queues:
        device = queue["device"]
        if device not in handles:
            continue
        if handles[device].removesuffix(":") in fault_handles:
            raise OSError(
                f"Traffic shaping is already active on {device}. A host supports only one --rate or"
                " --delay at a time, so run `fab heal` first."
            )
        raise OSError(
            f"{device} already has a tc queue (qdisc {handles[device]}) that this cluster did not"
            " create, and --rate and --delay would have to replace it. Use --loss instead, or run"
            f" `tc qdisc del dev {device} root` on the host if you do not need that queue."
        )


def add(queue: Queue) -> None:
    """Add a queue to a device that has none. Call `require_free` first."""
    handle, rate = f"{queue['handle']}:", queue["rate"] or UNLIMITED
    device = queue["device"]
    try:
        _tc(f"qdisc add dev {device} root handle {handle} htb")
    except TimeoutError:
        raise
    except OSError as error:
        raise OSError(
            f"--rate needs the kernel module sch_htb. Try --loss instead. The error was: {error}"
        ) from None
    _tc(f"class add dev {device} parent {handle} classid {handle}1 htb rate {rate} burst 16kb")
    if queue["delay"]:
        times = f"{queue['delay'] * 1e6:.0f}us {queue['jitter'] * 1e6:.0f}us"
        _tc(f"qdisc add dev {device} parent {handle}1 netem delay {times} limit {LIMIT}")


def remove(queues: Sequence[Queue]) -> None:
    """Remove any of the queues that still exist, identified by their handles."""
    handles = root_handles()
    present = [queue for queue in queues if handles.get(queue["device"]) == f"{queue['handle']}:"]
    delays = [queue["delay"] + queue["jitter"] for queue in present if queue["delay"]]
    time.sleep(min(max(delays, default=0), DRAIN_SECONDS))
    with ExitStack() as steps:
        for queue in present:
            steps.callback(_tc, f"qdisc del dev {queue['device']} root handle {queue['handle']}:")


def exist(queues: Sequence[Queue]) -> bool:
    """Return True if all the queues are still in place, along with any netem below them."""
    shown = _tc("qdisc show")
    patterns = [rf"htb {one['handle']}: dev {re.escape(one['device'])} root" for one in queues]
    patterns += [rf"netem .* parent {one['handle']}:1 " for one in queues if one["delay"]]
    return all(re.search(pattern, shown) for pattern in patterns)


def root_handles() -> dict[str, str]:
    """Return the handle of each device's root queue, unless it is the kernel's default queue."""
    return {device: handle for handle, device in ROOT_QUEUE.findall(_tc("qdisc show"))}


def _tc(arguments: str) -> str:
    return run("tc", *arguments.split())
