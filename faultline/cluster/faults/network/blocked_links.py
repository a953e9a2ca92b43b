"""Check that a partition blocks the links that it should, by trying to connect over them."""

from __future__ import annotations

from itertools import product

from faultline.cluster.faults.fault_report import FaultReport, NoEffectError
from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.network import reachability, topology
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline_common.waiting import Deadline
from provision.connect.factory import capabilities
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
    matrix = reachability.measure(report.hosts, CONNECT_TIMEOUT, spec.ports)
    report.fail_each(matrix.errors)
    report.answer["reachability"] = reachability.reached_by_host(matrix.rows)
    _show_matrix(matrix, report)

    if deadline.has_passed:
        report.say("The partition expired during the measurement, so its effect is unknown.")
    else:
        _check_cut_links(spec, matrix, report)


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
    # A connection needs packets to flow both ways, so a one-way cut breaks it from either end.
    cut_links = topology.both_ways(spec.cuts) | spec.links

    for (source, peer), port in product(sorted(cut_links), ports):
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
