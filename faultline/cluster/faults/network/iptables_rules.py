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
from collections.abc import Container, Sequence

from faultline.cluster.faults.kind import FaultPlan
from faultline.cluster.faults.network import stalls
from faultline.cluster.faults.network.addresses import Coverage, is_ipv6
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline.cluster.faults.network.ruleset import Match, Ruleset
from provision.agent.faults.partition_faults import Hold, Partition
from provision.agent.faults.tc import LIMIT_BYTES, Queue
from provision.connect.factory import capabilities
from provision.inventory.schema import Host
from provision.inventory.units import describe_duration

#: The base for tc queue handles, to which 12 bits of the fault's tag are added. The kernel uses 0
#: and 1, and allocates its own handles starting at 0x8000.
HANDLE_BASE = 0xE000
HANDLE_MASK = 0xFFF
HIGHEST_PORT = 65535
#: The ICMPv6 messages that every connection depends on, including SSH: packet too big, neighbor
#: discovery (IPv6's equivalent of ARP) and multicast listener discovery. The last is matched by its
#: destination, because nft 1.0.6 cannot load a ruleset that it saved with those types.
ESSENTIAL_ICMPV6 = (
    "-p ipv6-icmp --icmpv6-type 2",
    "-p ipv6-icmp --icmpv6-type 133",
    "-p ipv6-icmp --icmpv6-type 134",
    "-p ipv6-icmp --icmpv6-type 135",
    "-p ipv6-icmp --icmpv6-type 136",
    "-p ipv6-icmp -d ff00::/8",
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
OTHER_USER_BIT = "0x2000"
#: The actions that set and clear that bit, and the condition that tests it. Each takes VALUE/MASK.
MARK_CONNECTION = f"-j CONNMARK --set-xmark {OTHER_USER_BIT}/{OTHER_USER_BIT}"
UNMARK_CONNECTION = f"-j CONNMARK --set-xmark 0/{OTHER_USER_BIT}"
IS_MARKED = f"-m connmark --mark {OTHER_USER_BIT}/{OTHER_USER_BIT}"
IS_NOT_SYN = "--tcp-flags SYN NONE"
#: The ranges of user IDs on a rootless host, which has only one user.
SINGLE_USER_RANGES = ["0-0"]
BYTES_PER_SECOND = {"kbit": 125, "mbit": 125_000, "gbit": 125_000_000}
#: A rate limit may send this much time's worth of data at once, to catch up after a late timer.
BURST_SECONDS = 0.01


def plan(
    coverage: Coverage, host: Host, spec: PartitionSpec, fault_id: str, tag: str, seconds: float
) -> FaultPlan:
    """Return the plan for applying a partition on one host.

    `tag` is the random part of the fault's ID, and must be a string of six hexadecimal digits.
    """
    inventory = coverage.inventory
    if not capabilities(inventory).has_firewall:
        return stalls.plan(inventory, host, spec, fault_id)

    planner = _HostPlanner(coverage, host, spec)
    if spec.links:
        planner.cut_redis_links()
    elif spec.reset:
        planner.reset_connections()
    elif spec.discards_packets:
        planner.drop_incoming()

    if spec.needs_tc:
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
        #: The peers whose packets to this host are affected.
        self.senders = self._hosts_named(spec.senders_to(host))
        #: The peers whose packets from this host are affected.
        self.receivers = self._hosts_named(spec.receivers_from(host))

        # The parts of the plan, which `finish` puts together.
        self.ruleset = Ruleset()
        self.ports = spec.ports
        self.queues: list[Queue] = []
        self.hold: Hold | None = None
        self.reset_addresses: list[str] = []
        self.blocked_peers: list[Host] = []
        self.descriptions: list[str] = []

    def finish(self) -> FaultPlan:
        """Return the plan for all the effects that have been added."""
        blocked_peers = self.blocked_peers if self.spec.blocks_all_packets else []
        fault = Partition(
            cluster=self.inventory.cluster.name,
            rules=self.ruleset.rules,
            ports=self.ports,
            queues=self.queues,
            hold=self.hold,
            resets=self.reset_addresses,
            blocks=[peer.address for peer in blocked_peers],
        )
        return FaultPlan("; ".join(self.descriptions), fault)

    def drop_incoming(self) -> None:
        """Drop all of the senders' packets, or the percentage that --loss asks for."""
        if not self.senders:
            return

        conditions = _port_conditions(self.ports)
        for match in self._prepare_matches("filter", "INPUT", self.senders, conditions):
            self.ruleset.drop(match, self.spec.loss)
        self.blocked_peers = self.senders

        packets = f"{_on_ports('packets', self.ports)} from {_join_names(self.senders)}"
        self.descriptions.append(_describe_drop(self.spec, packets))

    def delay_incoming(self, seconds: float) -> None:
        """Pass the senders' packets to a process that holds them back, for the next `seconds`."""
        if not self.senders:
            return

        conditions = _port_conditions(self.ports)
        for match in self._prepare_matches("mangle", "INPUT", self.senders, conditions):
            self.ruleset.apply("mangle", match, "-j NFQUEUE")
        self.hold = Hold(
            senders={peer.name: peer.address for peer in self.senders},
            seconds=seconds,
            delay=self.spec.delay,
            jitter=self.spec.jitter,
        )

        packets = f"{_on_ports('packets', self.ports)} from {_join_names(self.senders)}"
        self.descriptions.append(f"{packets}: {_describe_delay(self.spec)}")

    def shape_outgoing(self, tag: str) -> None:
        """Send the packets for the receivers through tc queues that limit or delay them."""
        if not self.receivers:
            return

        # A dry run may not know the devices, so it shows a placeholder.
        devices = self.coverage.devices(self.host, self.receivers) or ["DEVICE"]
        conditions = _port_conditions(self.ports)
        matches = self._prepare_matches("mangle", "OUTPUT", self.receivers, conditions)

        # Each device gets its own handle, so that a packet that passes through two devices, such as
        # a VLAN and its parent, is only slowed down once.
        for device_number, device in enumerate(devices):
            handle = _queue_handle(tag, device_number)
            self.queues.append(_build_queue(self.spec, handle, device))

            send_to_queue = f"-j CLASSIFY --set-class {handle}:1"
            for match in matches:
                self.ruleset.apply("mangle", match.narrowed(f"-o {device}"), send_to_queue)

        packets = f"{_on_ports('packets', self.ports)} to {_join_names(self.receivers)}"
        self.descriptions.append(f"{packets}: {_describe_shaping(self.spec)}")

    def reset_connections(self) -> None:
        """Reset TCP in both directions, even if a cut is one-way, and reject other protocols."""
        peers = self._hosts_named({peer.name for peer in self.senders + self.receivers})
        self.reset_addresses = self.coverage.addresses(self.host, peers)
        for exemption in _reset_exemptions(self.reset_addresses):
            self.ruleset.exempt("filter", exemption)

        tcp = _port_conditions(self.ports, ["tcp"]) if self.ports else ["-p tcp"]
        for hook in ("INPUT", "OUTPUT"):
            for match in self._prepare_matches("filter", hook, peers, tcp):
                self.ruleset.apply("filter", match, RESET)

        other_protocols = _port_conditions(self.ports, ["udp"]) if self.ports else ["! -p tcp"]
        for match in self._prepare_matches("filter", "INPUT", self.senders, other_protocols):
            self.ruleset.apply("filter", match, "-j REJECT")

        connections = _on_ports("connections", self.ports)
        self.descriptions.append(f"resetting {connections} with {_join_names(peers)}")

    def cut_redis_links(self) -> None:
        """Drop or reset the packets that this host's workers send to Redis.

        The rules match all packets to Redis, and exempt those of other users. Matching the workers'
        user would not be enough, because the kernel keeps sending a socket's queued data after it
        is closed, and those packets have no owner.
        """
        redis_hosts = self._hosts_named(self.spec.redis_hosts_cut_from(self.host))
        port = self.inventory.redis.port
        matches = [
            Match("OUTPUT", f"-d {peer.address} -p tcp --dport {port}") for peer in redis_hosts
        ]
        for match in matches:
            self._exempt_other_users(match)

        route = f"from workers to Redis on {_join_names(redis_hosts)}"
        if self.spec.reset:
            self.ruleset.exempt("filter", Match("OUTPUT", IS_RESET))
            for match in matches:
                self.ruleset.apply("filter", match, RESET)
            self.ports = (port,)
            self.reset_addresses = [peer.address for peer in redis_hosts]
            self.descriptions.append(f"resetting connections {route}")
        else:
            for match in matches:
                self.ruleset.drop(match, self.spec.loss)
            self.blocked_peers = redis_hosts
            self.descriptions.append(_describe_drop(self.spec, f"packets {route}"))

    def _exempt_other_users(self, match: Match) -> None:
        """Exempt the matching packets of everyone but the workers.

        A closed socket's packets have no owner. To recognize them, the rules mark other users'
        connections while they are open, and exempt the marked connections too.
        """
        uid_ranges = self.coverage.uid_ranges(self.host)
        if uid_ranges == SINGLE_USER_RANGES:
            return

        # A worker may reuse the port of an earlier connection, and so inherit its mark.
        is_worker = f"-m owner --uid-owner {self.inventory.worker_user}"
        self.ruleset.add("filter", match.narrowed(is_worker), UNMARK_CONNECTION)

        is_not_worker = f"-m owner ! --uid-owner {self.inventory.worker_user}"
        for uid_range in uid_ranges:
            # On its own, `is_not_worker` would also match the packets that have no owner.
            has_owner = f"-m owner --uid-owner {uid_range}"
            other_users = match.narrowed(f"{has_owner} {is_not_worker}")

            # With --reset, root sends SYNs on the workers' connections, which must stay unmarked.
            self.ruleset.add("filter", other_users, f"{IS_NOT_SYN} {MARK_CONNECTION}")
            self.ruleset.exempt("filter", other_users)

        self.ruleset.exempt("filter", match.narrowed(IS_MARKED))

    def _prepare_matches(
        self, table: str, hook: str, peers: list[Host], conditions: list[str]
    ) -> list[Match]:
        """Exempt the essential traffic with `peers`, and return the matches for a fault's rules.

        There is one match for each combination of a peer's address and one of the `conditions`.
        """
        ssh_conditions = self._ssh_conditions(hook, peers)
        address_option = "-s" if hook == "INPUT" else "-d"

        matches = []
        for address in self.coverage.addresses(self.host, peers):
            ipv6 = is_ipv6(address)
            essential_conditions = [*ssh_conditions, *ESSENTIAL_ICMPV6] if ipv6 else ssh_conditions
            for condition in essential_conditions:
                self.ruleset.exempt(table, Match(hook, condition, ipv6))

            peer_traffic = Match(hook, f"{address_option} {address}", ipv6)
            matches += [peer_traffic.narrowed(condition) for condition in conditions]
        return matches

    def _ssh_conditions(self, hook: str, peers: list[Host]) -> list[str]:
        """Return the conditions that match SSH traffic with `peers`.

        Blocking SSH could lock out the controller, which may be running on one of the peers or
        using one as a jump host.
        """
        if capabilities(self.inventory).is_local:
            return []

        local_port = "--dport" if hook == "INPUT" else "--sport"
        remote_port = "--sport" if hook == "INPUT" else "--dport"

        conditions = {f"-p tcp {local_port} {port}" for port in self.coverage.ssh_ports(self.host)}
        for peer in peers:
            conditions |= {f"-p tcp {remote_port} {port}" for port in self.coverage.ssh_ports(peer)}
        return sorted(conditions)

    def _hosts_named(self, names: Container[str]) -> list[Host]:
        """Return the hosts with these names in inventory order, which fixes the rules' order."""
        return [host for host in self.inventory.hosts if host.name in names]


def _reset_exemptions(addresses: Sequence[str]) -> list[Match]:
    """Return the packets that --reset lets through, for the IP versions that `addresses` use."""
    return [
        exemption
        for exemption in RESET_EXEMPTIONS
        if any(is_ipv6(address) == exemption.ipv6 for address in addresses)
    ]


def _queue_handle(tag: str, device_number: int) -> str:
    """Return a hexadecimal tc handle for one of a fault's devices."""
    tag_bits = int(tag[:3], 16)  # three hexadecimal digits make 12 bits
    offset = (tag_bits + device_number) & HANDLE_MASK
    return f"{HANDLE_BASE + offset:x}"


def _build_queue(spec: PartitionSpec, handle: str, device: str) -> Queue:
    """Return the tc queue that applies a partition's rate limit and netem delay on a device."""
    delay = spec.delay if spec.uses_netem else 0.0
    queue = Queue(handle=handle, device=device, rate=spec.rate, delay=delay, jitter=spec.jitter)
    if spec.rate:
        burst_bytes = round(_bytes_per_second(spec.rate) * BURST_SECONDS)
        queue["burst"] = min(burst_bytes, LIMIT_BYTES)
    return queue


def _bytes_per_second(rate: str) -> int:
    """Convert a rate in tc syntax, such as "500kbit"."""
    unit = rate.lstrip(string.digits)
    return int(rate.removesuffix(unit)) * BYTES_PER_SECOND[unit]


def _port_conditions(ports: Sequence[int], protocols: Sequence[str] = ("tcp", "udp")) -> list[str]:
    """Return iptables match conditions for traffic to or from a sorted list of ports.

    No packet meets more than one of the conditions. Otherwise, --loss would get two chances to drop
    it.
    """
    if not ports:
        return [""]  # a single condition that matches everything

    to_ports = [f"--dport {port}" for port in ports]

    # A packet that also goes to one of the ports is already covered by `to_ports`.
    other_ports = _ranges_excluding(ports)
    from_ports = []
    for port in ports:
        from_ports += [f"--sport {port} --dport {port_range}" for port_range in other_ports]

    conditions = to_ports + from_ports
    return [f"-p {protocol} {condition}" for protocol in protocols for condition in conditions]


def _ranges_excluding(ports: Sequence[int]) -> list[str]:
    """Return the ranges of all other ports, such as "0:79" and "81:65535" for port 80."""
    ranges = []
    start = 0
    for port in ports:
        if start < port:
            ranges.append(f"{start}:{port - 1}")
        start = port + 1

    if start <= HIGHEST_PORT:
        ranges.append(f"{start}:{HIGHEST_PORT}")
    return ranges


def _on_ports(noun: str, ports: Sequence[int]) -> str:
    """Return a phrase such as "packets on port 7000", or just the noun if there are no ports."""
    if not ports:
        return noun

    label = "port" if len(ports) == 1 else "ports"
    return f"{noun} on {label} {', '.join(map(str, ports))}"


def _describe_drop(spec: PartitionSpec, packets: str) -> str:
    if spec.loss is None:
        return f"no {packets}"
    return f"{spec.loss:g}% of {packets} lost"


def _describe_shaping(spec: PartitionSpec) -> str:
    limits = []
    if spec.rate:
        limits.append(f"at most {spec.rate}")
    if spec.uses_netem:
        limits.append(_describe_delay(spec))
    return ", ".join(limits)


def _describe_delay(spec: PartitionSpec) -> str:
    text = f"delayed by {describe_duration(spec.delay)}"
    if spec.jitter:
        text += f" with jitter of {describe_duration(spec.jitter)}"
    return text


def _join_names(hosts: list[Host]) -> str:
    return ", ".join(host.name for host in hosts)
