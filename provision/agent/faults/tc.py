"""Rate-limit and delay outgoing packets with tc. An iptables rule selects the packets.

A queue is a stack of up to three qdiscs. HTB separates the selected packets from all others, TBF
limits their rate, and netem delays them.

HTB can limit rates too, but it would send an offloaded packet of up to 64 kB at once, and charge
for it afterwards. TBF splits such a packet into the segments that a real link would carry.
"""

import json
import re
import time
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from typing import NotRequired, TypedDict

from provision.agent.system_commands import run

#: The maximum number of queued packets per host.
LIMIT = 50_000
LIMIT_BYTES = LIMIT * 1500
UNLIMITED = "100gbit"
#: The handle of the TBF qdisc. It only has to be unique on its device, whose root qdisc is ours.
TBF_HANDLE = "1:"
#: Room for the link-layer headers, which a device's MTU does not include.
HEADER_BYTES = 100
#: netem silently clamps the jitter to 2**31 - 1 nanoseconds.
NETEM_MAX_JITTER_SECONDS = 2.147
#: Removing netem drops any queued packets, so healing waits up to this long for them to drain.
DRAIN_SECONDS = 1.0
#: A batch of tc commands that only succeeds if the kernel can delay packets.
NETEM_TRIAL = """\
qdisc add dev lo root handle 1: htb
class add dev lo parent 1: classid 1:1 htb rate 1mbit burst 16kb
qdisc add dev lo parent 1:1 netem delay 1ms
"""
ROOT_QUEUE = re.compile(r"^qdisc \S+ (?!0:)(\w+:) dev (\S+) root", re.M)


class Queue(TypedDict):
    """A tc queue that applies a `rate` limit and a `delay` to packets in class `HANDLE:1`.

    An empty `rate` means no limit. `delay` and `jitter` are in seconds. `burst` is how many bytes
    may be sent at once. It is only present if there is a rate limit.
    """

    handle: str
    device: str
    rate: str
    delay: float
    jitter: float
    burst: NotRequired[int]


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
    device = queue["device"]
    parent = _add_htb(device, queue["handle"])
    if queue["rate"]:
        parent = _add_tbf(device, parent, queue)
    if queue["delay"]:
        _add_netem(device, parent, queue)


def _add_htb(device: str, handle: str) -> str:
    """Add the root qdisc, and return the ID of its class for the selected packets."""
    root = f"{handle}:"
    class_id = f"{handle}:1"
    _add_qdisc(f"dev {device} root handle {root}", "htb")
    _tc(f"class add dev {device} parent {root} classid {class_id} htb rate {UNLIMITED} burst 16kb")
    return class_id


def _add_tbf(device: str, parent: str, queue: Queue) -> str:
    """Add the qdisc that limits the rate, and return the ID of its only class."""
    # TBF drops any segment that is larger than its burst.
    burst = max(queue["burst"], _mtu(device) + HEADER_BYTES)
    options = f"rate {queue['rate']} burst {burst} limit {LIMIT_BYTES}"
    _add_qdisc(f"dev {device} parent {parent} handle {TBF_HANDLE}", "tbf", options)
    return f"{TBF_HANDLE}1"


def _add_netem(device: str, parent: str, queue: Queue) -> None:
    times = f"{queue['delay'] * 1e6:.0f}us {queue['jitter'] * 1e6:.0f}us"
    _add_qdisc(f"dev {device} parent {parent}", "netem", f"delay {times} limit {LIMIT}")


def _add_qdisc(position: str, kind: str, options: str = "") -> None:
    try:
        _tc(f"qdisc add {position} {kind} {options}")
    except TimeoutError:  # also an OSError, but no sign of a missing module
        raise
    except OSError as error:
        raise OSError(
            f"Slowing down traffic needs the kernel module sch_{kind}. Try --loss instead. The"
            f" error was: {error}"
        ) from None


def _mtu(device: str) -> int:
    (link,) = json.loads(run("ip", "-json", "link", "show", "dev", device))
    return int(link["mtu"])


def remove(queues: Sequence[Queue]) -> None:
    """Remove any of the queues that still exist, identified by their handles."""
    handles = root_handles()
    present = [queue for queue in queues if handles.get(queue["device"]) == f"{queue['handle']}:"]

    # Give delayed packets time to leave, because removing their queue drops them.
    delays = [queue["delay"] + queue["jitter"] for queue in present if queue["delay"]]
    longest_delay = max(delays, default=0)
    time.sleep(min(longest_delay, DRAIN_SECONDS))

    with ExitStack() as steps:  # runs every step, even if one fails
        for queue in present:
            steps.callback(_delete, queue)


def _delete(queue: Queue) -> None:
    _tc(f"qdisc del dev {queue['device']} root handle {queue['handle']}:")


def exist(queues: Sequence[Queue]) -> bool:
    """Return True if every qdisc of these queues is still in place."""
    patterns = []
    for queue in queues:
        device = re.escape(queue["device"])
        patterns.append(rf"htb {queue['handle']}: dev {device} root")
        if queue["rate"]:
            patterns.append(rf"tbf {TBF_HANDLE} dev {device} parent")
        if queue["delay"]:
            patterns.append(rf"netem \w+: dev {device} parent")

    listing = _tc("qdisc show")
    return all(re.search(pattern, listing) for pattern in patterns)


def root_handles() -> dict[str, str]:
    """Return the handle of each device's root queue, unless it is the kernel's default queue."""
    return {device: handle for handle, device in ROOT_QUEUE.findall(_tc("qdisc show"))}


def _tc(arguments: str) -> str:
    return run("tc", *arguments.split())
