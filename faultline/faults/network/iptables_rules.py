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

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product

from faultline.faults.kind import FaultPlan
from faultline.faults.network import stalls
from faultline.faults.network.addresses import Coverage
from faultline.faults.network.topology import Cuts, both_ways
from provision.agent.faults.iptables import Rule
from provision.agent.faults.partition_faults import Hold, Partition
from provision.agent.faults.tc import Queue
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
#: What --reset lets through: the errors that it sends, and the SYNs that wake idle connections (see
#: provision/agent/faults/idle_connections.py). The entries are (hook, is IPv6, match).
RESET_EXEMPTIONS = (
    *product(("INPUT", "OUTPUT"), (False, True), ["-p tcp --tcp-flags RST RST"]),
    *product(["INPUT"], (False, True), ["-i lo -p tcp"]),
    ("INPUT", False, "-p icmp --icmp-type destination-unreachable"),
    ("INPUT", True, "-p ipv6-icmp --icmpv6-type destination-unreachable"),
)
#: Builds a fault in the current format, in which each partition has its own chains.
_partition = partial(Partition, shared_chains=False)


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
    if spec.reset:
        return _plan_resets(coverage, host, spec)
    senders = _hosts(inventory, (a for a, b in spec.cuts if b == host.name))
    receivers = _hosts(inventory, (b for a, b in spec.cuts if a == host.name))
    replicas = _hosts(inventory, (b for a, b in spec.links if a == host.name))
    rules: list[Rule] = []
    texts: list[str] = []
    queues: list[Queue] = []
    lost, matches = _lost(spec.loss), _matches(spec.ports)
    packets = _on_ports("packets", spec.ports)
    if spec.dead or spec.loss is not None:
        if senders:
            drops = [f"{match} {lost} -j DROP" for match in matches]
            rules += _rules(coverage, host, senders, "filter", "INPUT", drops)
            texts.append(_text(spec, f"{packets} from {_names(senders)}"))
        if replicas:
            rules += _link_rules(inventory, replicas, f"{lost} -j DROP")
            texts.append(_text(spec, f"packets from workers to Redis on {_names(replicas)}"))
    if spec.shaped and receivers:
        delay = 0.0 if spec.by_nfqueue else spec.delay
        classes = []
        # Each device gets its own handle, so that a packet that passes through two devices, such as
        # a VLAN and its parent, is only slowed down once. A dry run may not know the devices.
        for number, device in enumerate(coverage.devices(host, receivers) or ["DEVICE"]):
            handle = f"{HANDLE | (int(tag[:3], 16) + number) & 0xFFF:x}"
            queues.append(
                Queue(handle=handle, device=device, rate=spec.rate, delay=delay, jitter=spec.jitter)
            )
            classes += [f"-o {device} {one} -j CLASSIFY --set-class {handle}:1" for one in matches]
        rules += _rules(coverage, host, receivers, "mangle", "OUTPUT", classes)
        limits = [f"at most {spec.rate}"] if spec.rate else []
        limits += [_delayed(spec)] if delay else []
        texts.append(f"{packets} to {_names(receivers)}: {', '.join(limits)}")
    hold = None
    if spec.by_nfqueue and senders:
        holds = [f"{match} -j NFQUEUE" for match in matches]
        rules += _rules(coverage, host, senders, "mangle", "INPUT", holds)
        texts.append(f"{packets} from {_names(senders)}: {_delayed(spec)}")
        addresses = {peer.name: peer.address for peer in senders}
        hold = Hold(senders=addresses, seconds=seconds, delay=spec.delay, jitter=spec.jitter)
    cluster = inventory.cluster.name
    fault = _partition(cluster=cluster, rules=rules, ports=spec.ports, queues=queues, hold=hold)
    return FaultPlan("; ".join(texts), fault)


def _plan_resets(coverage: Coverage, host: Host, spec: PartitionSpec) -> FaultPlan:
    """Return the plan for --reset. TCP is reset in both directions, even if a cut is one-way."""
    inventory, ports = coverage.inventory, spec.ports
    if peers := _hosts(inventory, (b for a, b in spec.links if a == host.name)):
        text, addresses = "connections from workers to Redis on", [peer.address for peer in peers]
        rules, ports = _link_rules(inventory, peers, RESET), (inventory.redis.port,)
    else:
        peers = _hosts(inventory, (a for a, b in both_ways(spec.cuts) if b == host.name))
        senders = [peer for peer in peers if (peer.name, host.name) in spec.cuts]
        matches = _matches(ports) if ports else ["-p tcp", "! -p tcp"]
        tcp = [f"{match} {RESET}" for match in matches if match.startswith("-p tcp")]
        rest = [f"{match} -j REJECT" for match in matches if not match.startswith("-p tcp")]
        text, addresses = f"{_on_ports('connections', ports)} with", coverage.addresses(host, peers)
        rules = [
            Rule(table="filter", hook=hook, text=f"{match} -j RETURN", ipv6=ipv6)
            for hook, ipv6, match in RESET_EXEMPTIONS
            if any((":" in address) == ipv6 for address in addresses)
        ]
        rules += _rules(coverage, host, peers, "filter", "INPUT", tcp)
        rules += _rules(coverage, host, senders, "filter", "INPUT", rest)
        rules += _rules(coverage, host, peers, "filter", "OUTPUT", tcp)
    fault = _partition(cluster=inventory.cluster.name, rules=rules, ports=ports, resets=addresses)
    return FaultPlan(f"resetting {text} {_names(peers)}", fault)


def _link_rules(inventory: Inventory, replicas: list[Host], action: str) -> list[Rule]:
    """Return rules that apply `action` to the packets that workers send to Redis on `replicas`."""
    match = f"-p tcp --dport {inventory.redis.port} -m owner --uid-owner {inventory.worker_user}"
    return [
        Rule(table="filter", hook="OUTPUT", text=f"-d {peer.address} {match} {action}")
        for peer in replicas
    ]


def _rules(
    coverage: Coverage, host: Host, peers: list[Host], table: str, hook: str, actions: list[str]
) -> list[Rule]:
    """Return rules that apply `actions` to the traffic with `peers`, except for SSH.

    Blocking SSH could lock out the controller, which may be running on one of the peers or using
    one as a jump host.
    """
    own, other, side = ("--dport", "--sport", "-s")
    if hook == "OUTPUT":
        own, other, side = ("--sport", "--dport", "-d")
    ssh = set()
    if not capabilities(coverage.inventory).is_local:
        ssh |= {f"-p tcp {own} {port}" for port in coverage.ssh_ports(host)}
        ssh |= {f"-p tcp {other} {port}" for peer in peers for port in coverage.ssh_ports(peer)}
    icmp = [f"-p ipv6-icmp {match}" for match in ESSENTIAL_ICMPV6]
    addresses, rules = coverage.addresses(host, peers), []
    for ipv6, exempt in ((False, sorted(ssh)), (True, sorted(ssh) + icmp)):
        if family := [address for address in addresses if (":" in address) == ipv6]:
            texts = [f"{match} -j RETURN" for match in exempt]
            texts += [f"{side} {address} {action}" for address in family for action in actions]
            rules += [Rule(table=table, hook=hook, text=text, ipv6=ipv6) for text in texts]
    return rules


def _on_ports(noun: str, ports: tuple[int, ...]) -> str:
    if not ports:
        return noun
    return f"{noun} on {'ports' if len(ports) > 1 else 'port'} {', '.join(map(str, ports))}"


def _matches(ports: tuple[int, ...]) -> list[str]:
    """Return iptables match conditions for traffic to or from a sorted list of ports.

    The conditions never overlap, because a packet that matched twice would be more likely to be
    dropped.
    """
    if not ports:
        return [""]
    others = [f"{a + 1}:{b - 1}" for a, b in pairwise((-1, *ports, 1 << 16)) if b - a > 1]
    pairs = [f"--dport {port}" for port in ports]
    pairs += [f"--sport {port} --dport {other}" for port in ports for other in others]
    return [f"-p {protocol} {pair}" for protocol in ("tcp", "udp") for pair in pairs]


def _lost(percent: float | None) -> str:
    """Return an iptables condition that matches `percent` of packets at random, or "" for all."""
    if percent is None or percent >= 100:
        return ""
    return f"-m statistic --mode random --probability {percent / 100:.6f}"


def _text(spec: PartitionSpec, packets: str) -> str:
    return f"no {packets}" if spec.loss is None else f"{spec.loss:g}% of {packets} lost"


def _delayed(spec: PartitionSpec) -> str:
    jitter = f" with jitter of {describe_duration(spec.jitter)}" if spec.jitter else ""
    return f"delayed by {describe_duration(spec.delay)}{jitter}"


def _hosts(inventory: Inventory, names: Iterable[str]) -> list[Host]:
    selected = set(names)
    return [host for host in inventory.hosts if host.name in selected]


def _names(hosts: list[Host]) -> str:
    return ", ".join(host.name for host in hosts)
