"""Rate-limit and delay outgoing packets with tc. An iptables rule selects the packets."""

import time
from typing import TypedDict

from provision.agent.commands import run

#: The maximum number of queued packets per host.
LIMIT = 50_000
UNLIMITED = "100gbit"
#: Removing netem drops any queued packets, so healing waits up to this long for them to drain.
DRAIN_SECONDS = 1.0


class Queue(TypedDict):
    """A tc queue that applies a `rate` limit and a `delay` to packets in class `HANDLE:1`.

    The queue is attached to the device that has the host's `address`. An empty `rate` means no
    limit. `delay` and `jitter` are in seconds.
    """

    handle: str
    address: str
    rate: str
    delay: float
    jitter: float


def add(queue: Queue) -> None:
    handle, rate = f"{queue['handle']}:", queue["rate"] or UNLIMITED
    if not (device := _device(queue)):
        raise OSError(f"No network device has the address {queue['address']}.")
    if _root_handles(device) - {"0:"}:  # never replace another program's or fault's queue
        raise OSError(
            f"Traffic shaping is already active on {device}. A host supports only one --rate or"
            " --delay at a time, so run `fab heal` first."
        )
    try:
        _tc(f"qdisc add dev {device} root handle {handle} htb")
    except OSError as error:
        raise OSError(
            f"--rate needs the kernel module sch_htb. Try --loss instead. The error was: {error}"
        ) from None
    _tc(f"class add dev {device} parent {handle} classid {handle}1 htb rate {rate} burst 16kb")
    if queue["delay"]:
        times = f"{queue['delay'] * 1e6:.0f}us {queue['jitter'] * 1e6:.0f}us"
        _tc(f"qdisc add dev {device} parent {handle}1 netem delay {times} limit {LIMIT}")


def remove(queue: Queue) -> None:
    """Remove a tc queue, identified by its handle.

    Do nothing if the queue or its network device no longer exists.
    """
    handle = f"{queue['handle']}:"
    if (device := _device(queue)) and handle in _root_handles(device):
        time.sleep(min(queue["delay"] + queue["jitter"], DRAIN_SECONDS) if queue["delay"] else 0)
        _tc(f"qdisc del dev {device} root handle {handle}")


def _tc(arguments: str) -> str:
    return run("tc", *arguments.split())


def _root_handles(device: str) -> set[str]:
    return {line.split()[2] for line in _tc(f"qdisc show dev {device} root").splitlines()}


def _device(queue: Queue) -> str:
    words = run("ip", "-o", "-4", "address", "show", "to", queue["address"]).split()
    return words[1] if words else ""
