"""Decide which addresses and devices a partition covers, and explain any that it leaves open.

A peer's inventory address is always covered. Its other addresses are covered unless that could
affect a link that is not part of the partition, or the controller's SSH connection.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from faultline.cluster.faults.fault_results import LeftOpen
from faultline_common.reporting.formats import format_list
from faultline_common.wording import sentence
from provision.agent.faults.interfaces import ALL_UIDS, Device, Interfaces
from provision.connect.ssh_config import target
from provision.inventory.schema import Host, Inventory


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
        covered, own = [peer.address for peer in peers], self._addresses(host)
        for peer in peers:
            skipped: dict[str, list[str]] = {}
            if peer.name not in self.interfaces:
                skipped[f"{peer.name} did not report them. Run `fab status` to see why."] = []
            for address in self._addresses(peer):
                # If two machines have the same address, such as docker0's, it does not link them.
                if address == peer.address or (address in own and peer.address not in own):
                    continue
                if reason := self._obstacle(host, peer, peers, address):
                    skipped.setdefault(reason, []).append(address)
                else:
                    covered.append(address)
            for reason, addresses in skipped.items():
                where = format_list(addresses) or "other addresses"
                self._leave_open(host, peer, addresses, f"at {where}", reason)
        return list(dict.fromkeys(covered))

    def devices(self, host: Host, peers: Sequence[Host]) -> list[str]:
        """Return the devices on `host` that need a queue to slow down its packets to `peers`."""
        covered = []
        for name, device in self._devices(host).items():
            is_free = name not in self.interfaces[host.name]["shaped"]
            if host.address in device["addresses"] or (device["sends"] and is_free):
                covered.append(name)
            elif device["sends"]:
                reason = f"{name} already has a tc queue. Remove the queue, or use --loss."
                for peer in peers:
                    self._leave_open(host, peer, [], f"through {name}", reason)
        return covered

    def ssh_ports(self, host: Host) -> set[int]:
        """Return the port that the controller connects to, and the port that sshd listens on."""
        ssh = self._ssh(host)
        return {target(host).port, ssh[1]} if ssh else {target(host).port}

    def uid_ranges(self, host: Host) -> list[str]:
        """Return the ranges of user IDs that exist on a host."""
        if host.name not in self.interfaces:  # a dry run continues without the host
            return [ALL_UIDS]
        return self.interfaces[host.name]["uid_ranges"]

    def _obstacle(self, host: Host, peer: Host, peers: Sequence[Host], address: str) -> str:
        """Return the reason why `host` cannot have rules for one of a peer's addresses, or ""."""
        others = (one for one in self.inventory.hosts if one not in peers)
        if sharing := [one.name for one in others if address in self._addresses(one)]:
            return f"{peer.name} cannot be told apart from {format_list(sharing)} there."
        own = self.interfaces.get(host.name)
        if ":" in address and own and own["ipv6_error"]:
            return f"ip6tables does not work on {host.name}: {sentence(own['ipv6_error'])}"
        inner = (one["addresses"] for one in self._devices(peer).values() if one["is_tunnel"])
        tunnel = self._tunnel(host) or self._tunnel(peer)
        if tunnel and not any(address in addresses for addresses in inner):
            return f"That traffic may carry the tunnel {tunnel}, which SSH or the cluster uses."
        return ""

    def _tunnel(self, host: Host) -> str:
        """Return the name of the tunnel that has a host's inventory or SSH address, or ""."""
        ssh = self._ssh(host)
        needed = {host.address, ssh[0]} if ssh else {host.address}
        for name, device in self._devices(host).items():
            if device["is_tunnel"] and needed.intersection(device["addresses"]):
                return name
        return ""

    def _ssh(self, host: Host) -> tuple[str, int] | None:
        return self.interfaces[host.name]["ssh"] if host.name in self.interfaces else None

    def _devices(self, host: Host) -> dict[str, Device]:
        return self.interfaces[host.name]["devices"] if host.name in self.interfaces else {}

    def _addresses(self, host: Host) -> list[str]:
        found = (one for device in self._devices(host).values() for one in device["addresses"])
        return list(dict.fromkeys([host.address, *found]))

    def _leave_open(
        self, host: Host, peer: Host, addresses: list[str], where: str, reason: str
    ) -> None:
        text = f"{host.name}: Traffic with {peer.name} {where} stays open. {reason}"
        entry = LeftOpen(host=host.name, peer=peer.name, addresses=addresses, text=text)
        if entry not in self.left_open:
            self.left_open.append(entry)
