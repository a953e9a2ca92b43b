"""Decide which addresses and devices a partition covers, and explain any that it leaves open.

A peer's inventory address is always covered. Its other addresses are covered unless that could
affect a link that is not part of the partition, or the controller's SSH connection.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from faultline.cluster.faults.fault_results import LeftOpen
from faultline_common.reporting.formats import format_list
from faultline_common.wording import sentence
from provision.agent.faults.interfaces import ALL_UIDS, Device, Interfaces
from provision.connect import ssh_config
from provision.inventory.schema import Host, Inventory


class _SshServer(NamedTuple):
    """Where the controller's SSH connection arrives on a host."""

    address: str
    port: int


def is_ipv6(address: str) -> bool:
    return ":" in address


@dataclass
class Coverage:
    """Chooses addresses and devices, and records what it had to skip in `left_open`.

    `interfaces` has an entry for each host that responded.
    """

    inventory: Inventory
    interfaces: Mapping[str, Interfaces]
    left_open: list[LeftOpen] = field(default_factory=list)

    def addresses(self, host: Host, peers: Sequence[Host]) -> list[str]:
        """Return the addresses by which the rules on `host` should recognize `peers`."""
        covered = [peer.address for peer in peers]
        for peer in peers:
            covered += self._cover_other_addresses(host, peer, peers)
        return list(dict.fromkeys(covered))

    def devices(self, host: Host, peers: Sequence[Host]) -> list[str]:
        """Return the devices on `host` that need a queue to slow down its packets to `peers`.

        The device with the inventory address is always included. Any other device that sends
        packets is included too, unless it already has a queue.
        """
        covered = []
        for name, device in self._devices(host).items():
            if host.address in device.addresses:
                covered.append(name)
                continue
            if not device.sends:
                continue

            has_queue = name in self.interfaces[host.name].shaped
            if has_queue:
                reason = f"{name} already has a tc queue. Remove the queue, or use --loss."
                for peer in peers:
                    self._leave_open(host, peer, f"through {name}", reason)
            else:
                covered.append(name)
        return covered

    def ssh_ports(self, host: Host) -> set[int]:
        """Return the port that the controller connects to, and the port that sshd listens on."""
        ports = {ssh_config.target(host).port}
        if ssh_server := self._ssh_server(host):
            ports.add(ssh_server.port)
        return ports

    def uid_ranges(self, host: Host) -> Sequence[str]:
        """Return the ranges of user IDs that exist on a host."""
        if host.name not in self.interfaces:  # a dry run continues without the host
            return [ALL_UIDS]
        return self.interfaces[host.name].uid_ranges

    def _cover_other_addresses(self, host: Host, peer: Host, peers: Sequence[Host]) -> list[str]:
        """Return a peer's other addresses that `host` can have rules for. Leave the rest open."""
        if peer.name not in self.interfaces:
            reason = f"{peer.name} did not report them. Run `fab status` to see why."
            self._leave_open(host, peer, "at other addresses", reason)
            return []

        covered = []
        skipped_by_reason: dict[str, list[str]] = {}
        for address in self._other_addresses(host, peer):
            if reason := self._why_not_covered(address, host, peer, peers):
                skipped_by_reason.setdefault(reason, []).append(address)
            else:
                covered.append(address)

        for reason, skipped in skipped_by_reason.items():
            self._leave_open(host, peer, f"at {format_list(skipped)}", reason, skipped)
        return covered

    def _other_addresses(self, host: Host, peer: Host) -> list[str]:
        """Return the addresses, besides the inventory's, at which `host` may reach `peer`."""
        addresses = [address for address in self._addresses(peer) if address != peer.address]

        host_addresses = self._addresses(host)
        is_same_machine = peer.address in host_addresses
        if is_same_machine:
            return addresses
        # If two machines have the same address, such as docker0's, it does not link them.
        return [address for address in addresses if address not in host_addresses]

    def _why_not_covered(self, address: str, host: Host, peer: Host, peers: Sequence[Host]) -> str:
        """Return the reason why `host` cannot have rules for one of a peer's addresses, or ""."""
        bystanders = [other for other in self.inventory.hosts if other not in peers]
        sharing_address = [other.name for other in bystanders if address in self._addresses(other)]
        if sharing_address:
            return f"{peer.name} cannot be told apart from {format_list(sharing_address)} there."

        host_interfaces = self.interfaces.get(host.name)
        if is_ipv6(address) and host_interfaces and host_interfaces.ipv6_error:
            error = sentence(host_interfaces.ipv6_error)
            return f"ip6tables does not work on {host.name}: {error}"

        tunnel = self._essential_tunnel(host) or self._essential_tunnel(peer)
        if tunnel and not self._is_tunnel_address(peer, address):
            return f"That traffic may carry the tunnel {tunnel}, which SSH or the cluster uses."
        return ""

    def _essential_tunnel(self, host: Host) -> str:
        """Return the name of the tunnel that has a host's inventory or SSH address, or ""."""
        essential_addresses = {host.address}
        if ssh_server := self._ssh_server(host):
            essential_addresses.add(ssh_server.address)

        for name, device in self._devices(host).items():
            if device.is_tunnel and essential_addresses.intersection(device.addresses):
                return name
        return ""

    def _is_tunnel_address(self, host: Host, address: str) -> bool:
        devices = self._devices(host).values()
        return any(device.is_tunnel and address in device.addresses for device in devices)

    def _ssh_server(self, host: Host) -> _SshServer | None:
        interfaces = self.interfaces.get(host.name)
        if interfaces and interfaces.ssh:
            return _SshServer(*interfaces.ssh)
        return None

    def _devices(self, host: Host) -> dict[str, Device]:
        interfaces = self.interfaces.get(host.name)
        return interfaces.devices if interfaces else {}

    def _addresses(self, host: Host) -> list[str]:
        """Return all of a host's known addresses, starting with the one in the inventory."""
        addresses = [host.address]
        for device in self._devices(host).values():
            addresses += device.addresses
        return list(dict.fromkeys(addresses))

    def _leave_open(
        self, host: Host, peer: Host, where: str, reason: str, addresses: Sequence[str] = ()
    ) -> None:
        """Record that some traffic between two hosts is not covered, unless that is known."""
        text = f"{host.name}: Traffic with {peer.name} {where} stays open. {reason}"
        entry = LeftOpen(host=host.name, peer=peer.name, addresses=list(addresses), text=text)
        if entry not in self.left_open:
            self.left_open.append(entry)
