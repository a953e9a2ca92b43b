"""Support for --delay: choose between netem and NFQUEUE, and measure round-trip times."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

from faultline.cluster.faults.fault_report import FaultReport, NoEffectError
from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.network import reachability
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline_common.reporting.formats import format_list
from faultline_common.waiting import Deadline
from provision.agent.faults.engine import ListFaults
from provision.agent.faults.partition_faults import CanDelay
from provision.agent.faults.round_trips import TRIES, MeasureRoundTrips
from provision.agent.faults.tc import NETEM_MAX_JITTER_SECONDS
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.host.probes.capability_checks import DELAY_REMEDY
from provision.inventory.schema import Host

#: The measurement waits this much longer than the slowest expected round trip. The margin is under
#: 1 s so that a retransmitted packet is not mistaken for a slow round trip.
TIMEOUT_MARGIN_SECONDS = 0.8
LONGEST_TIMEOUT_SECONDS = 10.0
#: A round trip below this fraction of the minimum expected delay means that the delay is not
#: working.
MIN_DELAY_FRACTION = 0.9

NETEM = CanDelay(by_nfqueue=False)
NFQUEUE = CanDelay(by_nfqueue=True)

#: One host's round-trip times in milliseconds, by destination. None means that there was no answer.
RoundTrips = dict[str, float | None]


def choose_backend(spec: PartitionSpec, report: FaultReport[PartitionResult]) -> PartitionSpec:
    """Return `spec` if netem can apply its delay, or else a copy that uses NFQUEUE.

    If NFQUEUE is needed, report an error for each receiving host that does not support it.
    Unreachable hosts are reported later, when the partition is applied.
    """
    if spec.jitter > NETEM_MAX_JITTER_SECONDS:
        message = (
            f"--jitter above {NETEM_MAX_JITTER_SECONDS:g} s needs NFQUEUE on this host. Use less"
            " jitter, or try `modprobe xt_NFQUEUE` as root."
        )
        return _switch_to_nfqueue(spec, report, message_if_unsupported=message)

    if senders_without_netem := _hosts_lacking(NETEM, report.hosts, spec.senders):
        message = (
            f"--delay needs NFQUEUE on this host or netem on {format_list(senders_without_netem)}."
            f" {DELAY_REMEDY} --loss and --rate need neither."
        )
        return _switch_to_nfqueue(spec, report, message_if_unsupported=message)

    return spec


def _switch_to_nfqueue(
    spec: PartitionSpec, report: FaultReport[PartitionResult], message_if_unsupported: str
) -> PartitionSpec:
    """Return a copy of `spec` that uses NFQUEUE, and report the receivers that lack NFQUEUE."""
    for host_name in _hosts_lacking(NFQUEUE, report.hosts, spec.receivers):
        report.fail(host_name, NoEffectError(message_if_unsupported))
    return replace(spec, by_nfqueue=True)


def _hosts_lacking(feature: CanDelay, hosts: Hosts, host_names: set[str]) -> list[str]:
    """Return the names of the hosts that lack a kernel feature, leaving out unreachable hosts."""
    names = sorted(host_names)
    share_kernel = capabilities(hosts.inventory).is_local  # so the first can answer for them all
    asked = [hosts.inventory.host(name) for name in (names[:1] if share_kernel else names)]

    answers, _ = split_results(hosts.each(lambda host: hosts.call(host, feature), asked))
    lacking = [name for name, has_feature in answers.items() if not has_feature]
    return names if share_kernel and lacking else lacking


def measure(spec: PartitionSpec, report: FaultReport[PartitionResult], deadline: Deadline) -> None:
    """Show the round-trip times between all hosts, and record an error for any that is too fast.

    The delay ends at `deadline`, so a measurement that finishes after that is inconclusive.
    """
    hosts = report.hosts
    ports = spec.ports or (hosts.inventory.redis.port,)
    slowest_round_trip = 2 * (spec.delay + spec.jitter)
    timeout = min(slowest_round_trip + TIMEOUT_MARGIN_SECONDS, LONGEST_TIMEOUT_SECONDS)

    outcomes = hosts.each(lambda host: _measure_round_trips(hosts, host, ports, timeout))
    rows = report.keep_successes(outcomes)
    report.answer["round_trip_ms"] = rows
    _show_round_trips(rows, timeout, report)

    if deadline.has_passed:
        report.say("The delay expired during the measurement, so its effect is unknown.")
    else:
        _check_round_trips(spec, rows, ports, report)


def _measure_round_trips(
    hosts: Hosts, source: Host, ports: tuple[int, ...], timeout: float
) -> RoundTrips:
    """Time the TCP handshakes from one host to the given ports on every host."""
    endpoints = {}  # ADDRESS:PORT, by column name
    for peer, port in product(hosts.inventory.hosts, ports):
        destination = reachability.column_name(hosts.inventory, peer.name, port)
        endpoints[destination] = f"{peer.address}:{port}"

    request = MeasureRoundTrips(targets=list(endpoints.values()), seconds=timeout)
    times = hosts.call(source, request)
    active_faults = hosts.call(source, ListFaults())

    round_trips: RoundTrips = {}
    for destination, endpoint in endpoints.items():
        # A partition with --reset refuses a connection without a round trip.
        is_refused_locally = reachability.is_reset(endpoint, active_faults)
        round_trips[destination] = None if is_refused_locally else times[endpoint]
    return round_trips


def _show_round_trips(
    rows: dict[str, RoundTrips], timeout: float, report: FaultReport[PartitionResult]
) -> None:
    cells = {
        source: {destination: _format_time(time) for destination, time in row.items()}
        for source, row in rows.items()
    }
    report.say("Measured round-trip times (ms):")
    for line in reachability.table_lines(cells):
        report.say(f"  {line}")

    if any(None in row.values() for row in rows.values()):
        report.say(f"A dash means no answer within {timeout:g} s, so the delay there is unknown.")


def _format_time(milliseconds: float | None) -> str:
    return "-" if milliseconds is None else f"{milliseconds:.1f}"


def _check_round_trips(
    spec: PartitionSpec,
    rows: dict[str, RoundTrips],
    ports: tuple[int, ...],
    report: FaultReport[PartitionResult],
) -> None:
    """Record an error for each round trip that was faster than the delay allows."""
    inventory = report.hosts.inventory
    shortest_delay_ms = 1000 * (spec.delay - spec.jitter)

    for source, peer, port in product(rows, inventory.hosts, ports):
        # A round trip is delayed once for each of its directions that the partition affects.
        delayed_directions = spec.cuts.intersection({(source, peer.name), (peer.name, source)})
        expected_ms = shortest_delay_ms * len(delayed_directions)

        destination = reachability.column_name(inventory, peer.name, port)
        measured_ms = rows[source][destination]
        if measured_ms is not None and measured_ms < MIN_DELAY_FRACTION * expected_ms:
            evidence = f"A round trip to {destination} took only {measured_ms:g} ms."
            report.fail(source, NoEffectError(f"The delay had no effect. {evidence}"))


def probe_packets_per_port(spec: PartitionSpec, host: Host) -> int:
    """Return how many of the packets that `measure` sends will match a host's rules."""
    # NFQUEUE delays the packets that a host receives, and netem those that it sends.
    peers = spec.senders_to(host) if spec.by_nfqueue else spec.receivers_from(host)
    # Both ends of a link start handshakes, so each direction carries requests as well as replies.
    return 2 * TRIES * len(peers)
