"""Report this host's network devices and addresses, so that a partition can cover all of them."""

import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path

import psutil

from faultline_common.protocol.messages import Message
from provision.agent.faults import iptables, tc
from provision.agent.protocol import Request
from provision.agent.system_commands import run

TUNNELS = (
    "wireguard", "tun", "ovpn", "ovpn-dco", "vxlan", "geneve", "gre", "gretap", "ip6gre",
    "ip6gretap", "ipip", "sit", "ip6tnl", "vti", "vti6", "xfrm",
)  # fmt: skip
ALL_UIDS = "0-4294967294"
#: A device in the output of `ip address`, such as "2: eth0@if7: <UP> ...", and its indented lines.
LINK = r"(?m)^\d+: (?P<name>[^@:\s]+)\S*: <(?P<flags>.*?)>.*\n(?P<details>(?:\s.*\n)*)"
#: One of those lines that gives an address, such as "inet 10.0.0.1/24 scope global eth0".
ADDRESS = r"(?m)^\s+inet6? (?P<address>[^/ ]+).*? scope (?P<scope>\S+)"


class Device(Message):
    """A network device. `sends` is True if packets for other machines can be routed to it."""

    addresses: list[str]
    sends: bool
    is_tunnel: bool


class Interfaces(Message):
    """A host's network configuration.

    - `shaped`: the devices that already have a tc queue.
    - `ipv6_error`: the reason why IPv6 packets cannot be filtered, or "".
    - `ssh`: the address and port at which the controller's connection arrives, if they are known.
      Port forwarding can make them differ from the inventory's.
    - `uid_ranges`: the user IDs that a firewall rule can name, such as "0-65535" in a container.
    """

    devices: dict[str, Device]
    shaped: list[str]
    ipv6_error: str
    ssh: tuple[str, int] | None
    uid_ranges: Sequence[str] = ()


class ListInterfaces(Request[Interfaces]):
    """Describe this host's network. Set `queues` to list its tc queues, and `uids` for its UIDs."""

    queues: bool
    uids: bool = False

    def run(self, folder: str) -> Interfaces:
        return Interfaces(
            devices=_devices() if self.queues else _devices_with(_addresses()),
            shaped=list(tc.root_handles()) if self.queues else [],
            ipv6_error=iptables.ipv6_error(),
            ssh=_ssh_server(),
            uid_ranges=_uid_ranges() if self.uids else [],
        )


def _addresses() -> str:
    """Return text that changes whenever a device or an address is added or removed."""
    return repr((socket.if_nameindex(), psutil.net_if_addrs()))


@lru_cache(maxsize=1)
def _devices_with(_addresses: str) -> dict[str, Device]:
    """Avoid running `ip` before every partition. `sends` may be outdated, but only tc needs it."""
    return _devices()


def _devices() -> dict[str, Device]:
    # Read the details as text, because their JSON is not valid for every kind of device.
    listing = run("ip", "-details", "address")
    return {name: _device(flags, details) for name, flags, details in re.findall(LINK, listing)}


def _device(flags: str, details: str) -> Device:
    addresses = [address for address, scope in re.findall(ADDRESS, details) if scope != "host"]
    # Each line starts with a word that classifies the device, such as "veth" or "bridge_slave".
    kinds = re.findall(r"(?m)^\s+(\S+)", details)

    is_connected = "LOWER_UP" in flags and "LOOPBACK" not in flags
    is_bridge_port = "bridge_slave" in kinds
    return Device(
        addresses=addresses,
        sends=bool(addresses) and is_connected and not is_bridge_port,
        is_tunnel=any(kind in TUNNELS for kind in kinds),
    )


def _uid_ranges() -> list[str]:
    try:
        uid_map = Path("/proc/self/uid_map").read_text()
    except FileNotFoundError:  # this kernel has no user namespaces
        return [ALL_UIDS]
    ranges = []
    for line in uid_map.splitlines():
        first, _, count = map(int, line.split())
        ranges.append(f"{first}-{first + count - 1}")
    return ranges


@cache  # an agent serves a single connection
def _ssh_server() -> tuple[str, int] | None:
    """Return the local address and port of the SSH connection that started us, if there is one."""
    # sudo removes SSH_CONNECTION from the environment, so search our ancestors too.
    handler = psutil.Process()
    for process in (handler, *handler.parents()):
        with suppress(psutil.Error, KeyError, ValueError):  # it is hidden, missing or malformed
            *_client, scoped_address, port = process.environ()["SSH_CONNECTION"].split()
            address, _, _device_name = scoped_address.partition("%")  # as in fe80::1%eth0
            return address, int(port)
    return None
