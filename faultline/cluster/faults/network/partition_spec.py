"""The description of a partition: which links it affects, and what happens to their packets."""

from __future__ import annotations

from dataclasses import dataclass

from faultline.cluster.faults.network.topology import Cuts
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory


@dataclass(frozen=True)
class PartitionSpec:
    """A cluster-wide description of a partition.

    If no loss, rate or delay is set, all affected packets are blocked.
    """

    #: The (sender, receiver) host pairs whose packets are affected.
    cuts: Cuts = frozenset()
    #: The affected (worker host, Redis host) pairs. Both may be the same host.
    links: Cuts = frozenset()
    #: The percentage of packets to drop, or None.
    loss: float | None = None
    #: A bandwidth limit in tc syntax, or "".
    rate: str = ""
    #: The added latency and its random variation, in seconds.
    delay: float = 0.0
    jitter: float = 0.0
    #: If there are any, `cuts` only applies to packets to or from these ports.
    ports: tuple[int, ...] = ()
    #: True if packets are answered with a TCP reset or an ICMP error.
    reset: bool = False
    #: True if the receivers apply the delay with NFQUEUE, instead of the senders with netem.
    by_nfqueue: bool = False

    @property
    def blocks_all_packets(self) -> bool:
        """True if the affected links are cut completely, rather than slow or lossy."""
        return self.loss is None and not self.rate and not self.delay

    @property
    def discards_packets(self) -> bool:
        """True if some or all of the affected packets never arrive."""
        return self.blocks_all_packets or self.loss is not None

    @property
    def uses_netem(self) -> bool:
        return bool(self.delay) and not self.by_nfqueue

    @property
    def needs_tc(self) -> bool:
        """True if the sending hosts must shape their traffic with `tc`."""
        return bool(self.rate) or self.uses_netem

    @property
    def senders(self) -> set[str]:
        """The names of the hosts whose outgoing packets are affected."""
        return {sender for sender, _ in self.cuts}

    @property
    def receivers(self) -> set[str]:
        """The names of the hosts whose incoming packets are affected."""
        return {receiver for _, receiver in self.cuts}

    def senders_to(self, host: Host) -> set[str]:
        """Return the names of the hosts whose packets to `host` are affected."""
        return {sender for sender, receiver in self.cuts if receiver == host.name}

    def receivers_from(self, host: Host) -> set[str]:
        """Return the names of the hosts whose packets from `host` are affected."""
        return {receiver for sender, receiver in self.cuts if sender == host.name}

    def redis_hosts_cut_from(self, host: Host) -> set[str]:
        """Return the names of the hosts whose Redis the workers on `host` are cut off from."""
        return {redis_host for worker_host, redis_host in self.links if worker_host == host.name}

    def affected_hosts(self, inventory: Inventory) -> list[Host]:
        """Return the hosts that must take action to apply the partition, in inventory order."""
        names = {worker_host for worker_host, _ in self.links}

        is_simulated = not capabilities(inventory).has_firewall
        if self.needs_tc or self.reset or is_simulated:
            names |= self.senders
        if self.discards_packets or self.by_nfqueue:
            names |= self.receivers
        return [host for host in inventory.hosts if host.name in names]
