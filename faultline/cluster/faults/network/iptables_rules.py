"""Work out the iptables rules and queues that each host needs for a partition.

- Packets are dropped on the receiver, so the sender sees no error, just as with a broken cable.
- With --reset, each end rejects its own TCP packets as well as its peer's, so that both programs
  get a reset. Other protocols are rejected on the receiver. Resets and ICMP errors always pass.
- Rate limits and netem delays are applied on the sender.
- NFQUEUE delays are applied on the receiver, because packets held on the way out would count
  against the sender's socket buffer and throttle TCP.
- Links from workers to Redis are blocked on the workers' host, and only for the worker user.
- On remote hosts, SSH traffic is exempt in both directions.
- Rules cover all of a peer's addresses, as chosen in addresses.py.

provision/agent/faults/iptables.py applies the rules.
"""

from __future__ import annotations

import string
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from faultline.cluster.faults.kind import FaultPlan
from faultline.cluster.faults.network import stalls
from faultline.cluster.faults.network.addresses import Coverage
from faultline.cluster.faults.network.ruleset import Match, Ruleset
from faultline.cluster.faults.network.topology import Cuts, both_ways
from provision.agent.faults.partition_faults import Hold, Partition
from provision.agent.faults.tc import LIMIT_BYTES, Queue
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import describe_duration

#: The base for tc queue handles, to which 12 bits of the fault's tag are added. The kernel uses 0
#: and 1, and allocates its own handles starting at 0x8000.
HANDLE = 0xE000
#: The ICMPv6 messages that every connection depends on, including SSH: packet too big, neighbor
#: discovery (IPv6's equivalent of ARP) and multicast listener discovery. The last is matched by its
#: destination, because nft 1.0.6 cannot load a ruleset that it saved with those types.
ESSENTIAL_ICMPV6 = (
    *(f"--icmpv6-type {number}" for number in (2, 133, 134, 135, 136)),
    "-d ff00::/8",
)
RESET = "-j REJECT --reject-with tcp-reset"
IS_RESET = "-p tcp --tcp-flags RST RST"
#: What --reset lets through: the errors that it sends, and the SYNs that wake idle connections (see
#: provision/agent/faults/idle_connections.py).
RESET_EXEMPTIONS = (
    Match("INPUT", IS_RESET),
    Match("OUTPUT", IS_RESET),
    Match("INPUT", "-i lo -p tcp"),
    Match("INPUT", "-p icmp --icmp-type destination-unreachable"),
    Match("INPUT", IS_RESET, ipv6=True),
    Match("OUTPUT", IS_RESET, ipv6=True),
    Match("INPUT", "-i lo -p tcp", ipv6=True),
    Match("INPUT", "-p ipv6-icmp --icmpv6-type destination-unreachable", ipv6=True),
)
#: The bit of the connection mark with which --links remembers the connections of other users.
OTHER_USER_MARK = "0x2000"
BYTES_PER_SECOND = {"kbit": 125, "mbit": 125_000, "gbit": 125_000_000}
#: A rate limit may send this much time's worth of data at once, to catch up after a late timer.
BURST_SECONDS = 0.01


@dataclass(frozen=True)
class PartitionSpec:
    """A cluster-wide description of a partition.

    - `cuts`: the (sender, receiver) host pairs whose packets are affected.
    - `links`: the affected (worker host, Redis host) pairs. Both may be the same host.
    - `ports`: if given, `cuts` only applies to packets to or from these ports.
    - `loss`: the percentage of packets to drop, or None.
    - `rate`: a bandwidth limit in tc syntax, or "".
    - `delay` and `jitter`: the added latency, in seconds.
    - `reset`: True if packets are answered with a TCP reset or an ICMP error.

    If no loss, rate or delay is set, all affected packets are blocked.
    """

    cuts: Cuts
    links: Cuts = frozenset()
    loss: float | None = None
    rate: str = ""
    delay: float = 0.0
    jitter: float = 0.0
    ports: tuple[int, ...] = ()
    reset: bool = False
    by_nfqueue: bool = False

    @property
    def dead(self) -> bool:
        return self.loss is None and not (self.rate or self.delay)

    @property
    def shaped(self) -> bool:
        """True if the sending hosts must shape their traffic with `tc`."""
        return bool(self.rate or (self.delay and not self.by_nfqueue))


def affected_hosts(inventory: Inventory, spec: PartitionSpec) -> list[Host]:
    """Return the hosts that need rules for a partition."""
    names = {host for host, _ in spec.links}
    if spec.shaped or spec.reset or not capabilities(inventory).has_firewall:
        names |= {sender for sender, _ in spec.cuts}
    if spec.dead or spec.loss is not None or spec.by_nfqueue:
        names |= {receiver for _, receiver in spec.cuts}
    return _hosts(inventory, names)


def plan(
    coverage: Coverage, host: Host, spec: PartitionSpec, name: str, tag: str, seconds: float
) -> FaultPlan:
    """Return the plan for applying a partition on one host.

    `tag` must be a string of six hexadecimal digits.
    """
    inventory = coverage.inventory
    if not capabilities(inventory).has_firewall:
        return stalls.plan(inventory, host, spec.cuts, spec.links, name)

    planner = _HostPlanner(coverage, host, spec)
    if spec.links:
        planner.cut_redis_links()
    elif spec.reset:
        planner.reset_connections()
    elif spec.dead or spec.loss is not None:
        planner.drop_incoming()
    if spec.shaped:
        planner.shape_outgoing(tag)
    if spec.by_nfqueue:
        planner.delay_incoming(seconds)
    return planner.finish()


class _HostPlanner:
    """Builds one host's part of a partition, one effect at a time."""

    def __init__(self, coverage: Coverage, host: Host, spec: PartitionSpec) -> None:
        self.coverage = coverage
        self.inventory = coverage.inventory
        self.host = host
        self.spec = spec
        self.senders = _hosts(self.inventory, (a for a, b in spec.cuts if b == host.name))
        self.receivers = self._destinations(spec.cuts)

        self.ruleset = Ruleset()
        self.ports = spec.ports
        self.queues: list[Queue] = []
        self.hold: Hold | None = None
        self.resets: list[str] = []
        self.blocked: list[Host] = []
        self.descriptions: list[str] = []

    def finish(self) -> FaultPlan:
        if self.blocked and self.spec.dead:  # older hosts would reject another argument
            self.ruleset.rules[0]["blocks"] = [peer.address for peer in self.blocked]
        fault = Partition(
            cluster=self.inventory.cluster.name,
            rules=self.ruleset.rules,
            ports=self.ports,
            queues=self.queues,
            hold=self.hold,
            shared_chains=False,
        )
        if self.resets:  # older hosts reject this argument, even if it is empty
            fault.resets = self.resets
        return FaultPlan("; ".join(self.descriptions), fault)

    def drop_incoming(self) -> None:
        if not self.senders:
            return
        for match in self._select("filter", "INPUT", self.senders, _port_conditions(self.ports)):
            self.ruleset.drop(match, self.spec.loss)
        self.blocked = self.senders
        packets = f"{_on_ports('packets', self.ports)} from {_names(self.senders)}"
        self.descriptions.append(_dropped(self.spec, packets))

    def delay_incoming(self, seconds: float) -> None:
        if not self.senders:
            return
        spec = self.spec
        for match in self._select("mangle", "INPUT", self.senders, _port_conditions(self.ports)):
            self.ruleset.apply("mangle", match, "-j NFQUEUE")
        addresses = {peer.name: peer.address for peer in self.senders}
        self.hold = Hold(senders=addresses, seconds=seconds, delay=spec.delay, jitter=spec.jitter)
        packets = f"{_on_ports('packets', self.ports)} from {_names(self.senders)}"
        self.descriptions.append(f"{packets}: {_delayed(spec)}")

    def shape_outgoing(self, tag: str) -> None:
        if not self.receivers:
            return
        # A dry run may not know the devices.
        devices = self.coverage.devices(self.host, self.receivers) or ["DEVICE"]
        matches = self._select("mangle", "OUTPUT", self.receivers, _port_conditions(self.ports))
        # Each device gets its own handle, so that a packet that passes through two devices, such as
        # a VLAN and its parent, is only slowed down once.
        for number, device in enumerate(devices):
            handle = f"{HANDLE | (int(tag[:3], 16) + number) & 0xFFF:x}"
            self.queues.append(_queue(self.spec, handle, device))
            classify = f"-j CLASSIFY --set-class {handle}:1"
            for match in matches:
                self.ruleset.apply("mangle", match.narrowed(f"-o {device}"), classify)
        packets = f"{_on_ports('packets', self.ports)} to {_names(self.receivers)}"
        self.descriptions.append(f"{packets}: {_shaped(self.spec)}")

    def reset_connections(self) -> None:
        """Reset TCP in both directions, even if a cut is one-way, and reject other protocols."""
        peers = self._destinations(both_ways(self.spec.cuts))
        self.resets = self.coverage.addresses(self.host, peers)
        for match in RESET_EXEMPTIONS:
            if any(_is_ipv6(address) == match.ipv6 for address in self.resets):
                self.ruleset.exempt("filter", match)

        if self.ports:
            tcp = _port_conditions(self.ports, ["tcp"])
            other_protocols = _port_conditions(self.ports, ["udp"])
        else:
            tcp = ["-p tcp"]
            other_protocols = ["! -p tcp"]
        for hook in ("INPUT", "OUTPUT"):
            for match in self._select("filter", hook, peers, tcp):
                self.ruleset.apply("filter", match, RESET)
        for match in self._select("filter", "INPUT", self.senders, other_protocols):
            self.ruleset.apply("filter", match, "-j REJECT")
        connections = _on_ports("connections", self.ports)
        self.descriptions.append(f"resetting {connections} with {_names(peers)}")

    def cut_redis_links(self) -> None:
        """Drop or reset everything that is sent to Redis, unless another user is known to send it.

        Matching the workers' user is not enough. The kernel keeps sending a socket's queued data
        after it is closed, and those packets have no owner.
        """
        replicas = self._destinations(self.spec.links)
        port = self.inventory.redis.port
        matches = [Match("OUTPUT", f"-d {peer.address} -p tcp --dport {port}") for peer in replicas]
        for match in matches:
            self._exempt_other_users(match)

        link = f"from workers to Redis on {_names(replicas)}"
        if self.spec.reset:
            self.ruleset.exempt("filter", Match("OUTPUT", IS_RESET))
            for match in matches:
                self.ruleset.apply("filter", match, RESET)
            self.ports = (port,)
            self.resets = [peer.address for peer in replicas]
            self.descriptions.append(f"resetting connections {link}")
        else:
            for match in matches:
                self.ruleset.drop(match, self.spec.loss)
            self.blocked = replicas
            self.descriptions.append(_dropped(self.spec, f"packets {link}"))

    def _exempt_other_users(self, match: Match) -> None:
        """Exempt everyone but the workers, and mark their connections for when they are closed."""
        uid_ranges = self.coverage.uid_ranges(self.host)
        if uid_ranges == ["0-0"]:  # a rootless host has no other users
            return

        worker = f"--uid-owner {self.inventory.worker_user}"
        # A worker may reuse the port of an earlier connection, and so inherit its mark.
        unmark = f"-j CONNMARK --set-xmark 0/{OTHER_USER_MARK}"
        self.ruleset.add("filter", match.narrowed(f"-m owner {worker}"), unmark)

        mark = f"{OTHER_USER_MARK}/{OTHER_USER_MARK}"
        for uid_range in uid_ranges:
            # The negation alone would also match the packets that have no owner.
            others = match.narrowed(f"-m owner --uid-owner {uid_range} -m owner ! {worker}")
            # With --reset, root sends SYNs on the workers' connections to wake them.
            self.ruleset.add(
                "filter", others, f"--tcp-flags SYN NONE -j CONNMARK --set-xmark {mark}"
            )
            self.ruleset.exempt("filter", others)
        self.ruleset.exempt("filter", match.narrowed(f"-m connmark --mark {mark}"))

    def _select(
        self, table: str, hook: str, peers: list[Host], conditions: list[str]
    ) -> list[Match]:
        """Return matches for the traffic with `peers`, after exempting what must always pass."""
        peer_option = "-s" if hook == "INPUT" else "-d"
        ssh_conditions = self._ssh_conditions(hook, peers)
        matches = []
        for address in self.coverage.addresses(self.host, peers):
            ipv6 = _is_ipv6(address)
            for condition in ssh_conditions:
                self.ruleset.exempt(table, Match(hook, condition, ipv6))
            if ipv6:
                for condition in ESSENTIAL_ICMPV6:
                    self.ruleset.exempt(table, Match(hook, f"-p ipv6-icmp {condition}", ipv6))
            with_peer = Match(hook, f"{peer_option} {address}", ipv6)
            matches += [with_peer.narrowed(condition) for condition in conditions]
        return matches

    def _ssh_conditions(self, hook: str, peers: list[Host]) -> list[str]:
        """Return the conditions that match SSH traffic with `peers`.

        Blocking SSH could lock out the controller, which may be running on one of the peers or
        using one as a jump host.
        """
        if capabilities(self.inventory).is_local:
            return []
        local = "--dport" if hook == "INPUT" else "--sport"
        remote = "--sport" if hook == "INPUT" else "--dport"
        conditions = {f"-p tcp {local} {port}" for port in self.coverage.ssh_ports(self.host)}
        for peer in peers:
            conditions |= {f"-p tcp {remote} {port}" for port in self.coverage.ssh_ports(peer)}
        return sorted(conditions)

    def _destinations(self, pairs: Cuts) -> list[Host]:
        return _hosts(self.inventory, (b for a, b in pairs if a == self.host.name))


def _queue(spec: PartitionSpec, handle: str, device: str) -> Queue:
    delay = 0.0 if spec.by_nfqueue else spec.delay
    queue = Queue(handle=handle, device=device, rate=spec.rate, delay=delay, jitter=spec.jitter)
    if spec.rate:
        unit = spec.rate.lstrip(string.digits)
        bytes_per_second = int(spec.rate.removesuffix(unit)) * BYTES_PER_SECOND[unit]
        queue["burst"] = min(round(bytes_per_second * BURST_SECONDS), LIMIT_BYTES)
    return queue


def _is_ipv6(address: str) -> bool:
    return ":" in address


def _on_ports(noun: str, ports: tuple[int, ...]) -> str:
    if not ports:
        return noun
    return f"{noun} on {'ports' if len(ports) > 1 else 'port'} {', '.join(map(str, ports))}"


def _port_conditions(ports: Sequence[int], protocols: Sequence[str] = ("tcp", "udp")) -> list[str]:
    """Return iptables match conditions for traffic to or from a sorted list of ports.

    The conditions never overlap, because a packet that matched twice would be more likely to be
    dropped.
    """
    if not ports:
        return [""]
    others = [f"{a + 1}:{b - 1}" for a, b in pairwise((-1, *ports, 1 << 16)) if b - a > 1]
    pairs = [f"--dport {port}" for port in ports]
    pairs += [f"--sport {port} --dport {other}" for port in ports for other in others]
    return [f"-p {protocol} {pair}" for protocol in protocols for pair in pairs]


def _shaped(spec: PartitionSpec) -> str:
    limits = []
    if spec.rate:
        limits.append(f"at most {spec.rate}")
    if spec.delay and not spec.by_nfqueue:
        limits.append(_delayed(spec))
    return ", ".join(limits)


def _dropped(spec: PartitionSpec, packets: str) -> str:
    return f"no {packets}" if spec.loss is None else f"{spec.loss:g}% of {packets} lost"


def _delayed(spec: PartitionSpec) -> str:
    jitter = f" with jitter of {describe_duration(spec.jitter)}" if spec.jitter else ""
    return f"delayed by {describe_duration(spec.delay)}{jitter}"


def _hosts(inventory: Inventory, names: Iterable[str]) -> list[Host]:
    selected = set(names)
    return [host for host in inventory.hosts if host.name in selected]


def _names(hosts: list[Host]) -> str:
    return ", ".join(host.name for host in hosts)
