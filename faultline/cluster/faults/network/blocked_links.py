"""Check that a partition blocks the links that it should, by trying to connect over them.

A blocked connection gets no answer, and silence takes time to prove. We therefore look for quicker
evidence first: that the partition's rules have dropped the attempts, and let no packet through.
"""

from __future__ import annotations

from itertools import product

from faultline.cluster.faults.fault_report import FaultReport, NoEffectError
from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.network import reachability, topology
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline_common.waiting import Deadline
from provision.agent.faults.partition_faults import CountDrops, DiscountProbes
from provision.connect.factory import capabilities
from provision.connect.hosts import split_results
from provision.inventory.schema import Host

#: A link counts as down if a connection takes longer than this many seconds.
CONNECT_TIMEOUT = 0.6


def warn_about_closed_ports(spec: PartitionSpec, report: FaultReport[PartitionResult]) -> None:
    """Name the ports that are already blocked, so that this is not mistaken for our effect."""
    matrix = reachability.measure(report.hosts, CONNECT_TIMEOUT, spec.ports)
    for host_name, row in matrix.rows.items():
        unreachable = [
            destination for destination, outcome in row.items() if outcome != reachability.REACHABLE
        ]
        if unreachable:
            report.warn(
                f"{host_name}: Cannot reach {', '.join(unreachable)} even without this partition,"
                " so its effect there cannot be measured. Check for a firewall or another fault."
            )


def measure(spec: PartitionSpec, report: FaultReport[PartitionResult], deadline: Deadline) -> None:
    """Show which hosts can reach each other, and record an error for a cut link that still works.

    The partition heals at `deadline`, so a measurement that finishes after that is inconclusive.
    """
    matrix = _measure_by_drops(spec, report)
    if matrix is None:
        matrix = reachability.measure(report.hosts, CONNECT_TIMEOUT, spec.ports)
    report.fail_each(matrix.errors)
    report.answer["reachability"] = reachability.reached_by_host(matrix.rows)
    _show_matrix(matrix, report)

    if deadline.has_passed:
        report.say("The partition expired during the measurement, so its effect is unknown.")
    else:
        _check_cut_links(spec, matrix, report)


def _measure_by_drops(
    spec: PartitionSpec, report: FaultReport[PartitionResult]
) -> reachability.Matrix | None:
    """Measure without waiting for the cut links. Return None if any of them is left in doubt."""
    hosts = report.hosts
    if spec.reset or not capabilities(hosts.inventory).has_firewall:
        return None  # such links refuse a connection at once

    fault_id = report.answer["id"]
    matrix = reachability.measure(hosts, CONNECT_TIMEOUT, spec.ports, unawaited=_cut_links(spec))

    dropping_hosts = spec.affected_hosts(hosts.inventory)
    outcomes = hosts.each(lambda host: hosts.call(host, CountDrops(id=fault_id)), dropping_hosts)
    drops, _ = split_results(outcomes)  # the full measurement reports any errors
    port_count = len(spec.ports) or 1

    def has_dropped_probes(host: Host) -> bool:
        peers = spec.senders_to(host) | spec.redis_hosts_cut_from(host)
        addresses = [hosts.inventory.host(peer).address for peer in peers]
        packets = drops.get(host.name, {})
        return all(packets.get(address, 0) >= port_count for address in addresses)

    if all(map(has_dropped_probes, dropping_hosts)):
        return matrix

    def discount_probes(host: Host) -> None:
        sent = port_count * probe_packets_per_port(spec, host)
        dropped = sum(drops.get(host.name, {}).values())
        hosts.call(host, DiscountProbes(id=fault_id, packets=min(sent, dropped)))

    hosts.each(discount_probes, dropping_hosts)  # the hosts only expect one round of probes
    return None


def _cut_links(spec: PartitionSpec) -> topology.Cuts:
    """A connection needs packets to flow both ways, so a one-way cut breaks it from either end."""
    return topology.both_ways(spec.cuts) | spec.links


def _show_matrix(matrix: reachability.Matrix, report: FaultReport[PartitionResult]) -> None:
    inventory = report.hosts.inventory
    title = "Measured reachability" if capabilities(inventory).has_firewall else "Reachability"
    scope = "from each host's workers" if inventory.cluster.counting else "between hosts"

    report.say(f"{title} {scope} (within {CONNECT_TIMEOUT:g} s):")
    for line in reachability.matrix_lines(matrix.rows):
        report.say(f"  {line}")


def _check_cut_links(
    spec: PartitionSpec, matrix: reachability.Matrix, report: FaultReport[PartitionResult]
) -> None:
    """Report each link that does not behave as the partition says it should."""
    inventory = report.hosts.inventory
    ports = spec.ports or (inventory.redis.port,)

    for (source, peer), port in product(sorted(_cut_links(spec)), ports):
        destination = reachability.column_name(inventory, peer, port)
        outcome = matrix.rows.get(source, {}).get(destination)  # None if it was not measured

        if outcome == reachability.REACHABLE:
            message = f"The partition had no effect. {destination} is still reachable."
            report.fail(source, NoEffectError(message))
        elif outcome == reachability.NO_ANSWER and spec.reset:
            report.warn(
                f"{source}: Connections to {destination} time out instead of being refused. Check"
                " for a firewall or another fault that drops packets."
            )


def probe_packets_per_port(spec: PartitionSpec, host: Host) -> int:
    """Return how many of the packets that `measure` sends will match a host's rules."""
    senders = spec.senders_to(host)
    receivers = spec.receivers_from(host)
    if spec.reset:  # the host rejects its own request to each of these peers
        return len(senders | receivers)

    # The host drops each sender's request. If the host's own request gets through to that sender,
    # it drops the reply too.
    dropped_requests = len(senders)
    dropped_replies = len(senders - receivers)
    return dropped_requests + dropped_replies
