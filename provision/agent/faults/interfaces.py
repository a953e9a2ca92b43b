"""Report this host's network devices and addresses, so that a partition can cover all of them."""

import json
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, NotRequired, TypedDict

from cgroups import processes
from provision.agent.faults import iptables, tc
from provision.agent.protocol import Request
from provision.agent.system_commands import run

TUNNELS = (
    "wireguard", "tun", "ovpn", "ovpn-dco", "vxlan", "geneve", "gre", "gretap", "ip6gre",
    "ip6gretap", "ipip", "sit", "ip6tnl", "vti", "vti6", "xfrm",
)  # fmt: skip
ALL_UIDS = "0-4294967294"


class Device(TypedDict):
    """A network device. `sends` is True if packets for other machines can be routed to it."""

    addresses: list[str]
    sends: bool
    is_tunnel: bool


class Interfaces(TypedDict):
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
    uid_ranges: NotRequired[list[str]]


class ListInterfaces(Request[Interfaces]):
    """Describe this host's network. Set `queues` to list its tc queues, and `uids` for its UIDs."""

    queues: bool
    uids: bool = False

    def run(self, folder: str) -> Interfaces:
        links = json.loads(run("ip", "-json", "address"))
        # Read the details as text, because their JSON is not valid for every kind of device.
        lines = run("ip", "-oneline", "-details", "link").splitlines()
        kinds = {line.partition(":")[0]: re.findall(r"\\\s+(\S+)", line) for line in lines}
        return Interfaces(
            devices={
                one["ifname"]: _device(one, kinds.get(str(one["ifindex"]), [])) for one in links
            },
            shaped=list(tc.root_handles()) if self.queues else [],
            ipv6_error=iptables.ipv6_error(),
            ssh=_ssh_server(),
            uid_ranges=_uid_ranges() if self.uids else [],
        )


def _device(link: dict[str, Any], kinds: list[str]) -> Device:
    addresses = [one["local"] for one in link["addr_info"] if one["scope"] != "host"]
    is_up = "LOWER_UP" in link["flags"] and "LOOPBACK" not in link["flags"]
    return Device(
        addresses=addresses,
        sends=bool(addresses) and is_up and "bridge_slave" not in kinds,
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


def _ssh_server() -> tuple[str, int] | None:
    # sudo removes SSH_CONNECTION from the environment, so search our ancestors too.
    pid = os.getpid()
    while pid:
        with suppress(ValueError):
            for variable in processes.read(pid, "environ").split(b"\0"):
                if variable.startswith(b"SSH_CONNECTION="):
                    *_, address, port = variable.decode().split()
                    return address.partition("%")[0], int(port)
        pid = processes.look(pid).parent
    return None
