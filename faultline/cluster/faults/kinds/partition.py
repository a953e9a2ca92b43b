"""`fab partition`: drop, reject or slow down the traffic between hosts.

The command takes four steps, each with help from a module in ../network/:

1. Work out which links to cut (partition_options.py).
2. Ask the hosts for their addresses, and plan each host's rules (iptables_rules.py).
3. Apply the rules, either on all affected hosts or on none.
4. Measure the effect (blocked_links.py, or delay.py for --delay).

Each host enforces the deadline independently.
"""

from __future__ import annotations

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.injection import heal_hint, job_may_be_running, new_tag, result_entry
from faultline.cluster.faults.kind import LINKS, PARTITION_NAME, Kind
from faultline.cluster.faults.network import blocked_links, delay, iptables_rules, stalls
from faultline.cluster.faults.network.addresses import Coverage
from faultline.cluster.faults.network.partition_options import (
    ParsedPartition,
    PartitionOptions,
    parse_partition,
    refusal,
)
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline_common.reporting.result import Result
from faultline_common.waiting import Deadline
from provision.agent.faults import iptables
from provision.agent.faults.engine import EndFaults, StartFault
from provision.agent.faults.interfaces import Interfaces, ListInterfaces
from provision.agent.faults.partition_faults import Partition
from provision.agent.traits import Trait
from provision.connect.factory import capabilities
from provision.connect.hosts import split_results
from provision.inventory.schema import Host

PartitionReport = FaultReport[PartitionResult]


def partition(
    call: FaultCall, options: PartitionOptions, unmeasured: bool
) -> Result[PartitionResult]:
    """Apply a partition until --for expires, and check that it works unless `unmeasured` is set."""
    parsed = parse_partition(call.inventory, options)
    tag = new_tag()
    fault_id = PARTITION.id(tag)
    report = _start_report(call, parsed, fault_id)

    with report.connect(call.inventory):
        spec = delay.choose_backend(parsed.spec, report) if parsed.spec.delay else parsed.spec
        requests = _plan_requests(spec, tag, report)
        if call.dry_run:
            _show_dry_run(requests, report)
            return report.result()
        if report.errors:
            return report.result()

        should_measure = not unmeasured
        if should_measure:
            _prepare_measurement(spec, requests, report)

        deadline = Deadline(call.seconds)
        report.sent_fault_ids.append(fault_id)
        outcomes = report.hosts.each(lambda host: report.hosts.call(host, requests[host]), requests)
        _, errors = split_results(outcomes)
        if errors:
            report.fail_each(errors)
            report.say(
                "The partition could not be applied on every host, so it is being rolled back."
            )
            report.end_faults(requests.keys(), EndFaults(ids=[fault_id]))
            return report.result()

        for host, request in requests.items():
            entry = result_entry(request, host)
            entry["text"] = request.text
            report.answer["faults"].append(entry)
            report.say(f"{host.name}: {request.text}")

        if should_measure:
            _measure_effect(spec, report, deadline)
        _show_divergence_hint(spec, report)

    report.say(heal_hint(call.seconds, "heal"))
    report.say(f"To heal only this partition, run `fab heal --only {fault_id}`.")
    return report.result()


def _start_report(call: FaultCall, parsed: ParsedPartition, fault_id: str) -> PartitionReport:
    """Announce a partition, and return a report with everything that is known in advance."""
    answer = PartitionResult(
        id=fault_id,
        seconds=call.seconds,
        dry_run=call.dry_run,
        cuts=sorted(parsed.spec.cuts),
        links=sorted(parsed.spec.links),
        faults=[],
        firewall=capabilities(call.inventory).has_firewall,
        left_open=[],
    )
    if parsed.seed is not None:
        answer["seed"] = parsed.seed
    report = FaultReport(call.listener, answer)

    verb = "would apply" if call.dry_run else "applying"
    report.say(f"{fault_id}: {verb} {parsed.arguments} for {call.seconds:g} s")
    if not answer["firewall"]:
        report.say(stalls.NOTE)
    return report


def _plan_requests(
    spec: PartitionSpec, tag: str, report: PartitionReport
) -> dict[Host, StartFault]:
    """Return the request for each affected host, and warn about any traffic that stays open."""
    inventory = report.hosts.inventory
    fault_id = report.answer["id"]
    seconds = report.answer["seconds"]
    coverage = Coverage(inventory, _list_interfaces(spec, report))

    requests = {}
    for host in spec.affected_hosts(inventory):
        plan = iptables_rules.plan(coverage, host, spec, fault_id, tag, seconds)
        # Use the fault's ID as its target, so that it does not replace another partition.
        requests[host] = plan.to_request(PARTITION, fault_id, target=fault_id, seconds=seconds)

    if not report.errors:
        report.answer["left_open"] = coverage.left_open
        for open_traffic in coverage.left_open:
            report.warn(open_traffic["text"])
    return requests


def _list_interfaces(spec: PartitionSpec, report: PartitionReport) -> dict[str, Interfaces]:
    """Ask the hosts for their addresses and devices, and return the replies by host name.

    It is an error if a host that needs rules does not reply, except in a dry run.
    """
    hosts = report.hosts
    if not capabilities(hosts.inventory).has_firewall:
        return {}

    affected_hosts = spec.affected_hosts(hosts.inventory)
    # The rules for --links only use inventory addresses. All others cover every address of a peer.
    hosts_to_ask = affected_hosts if spec.links else hosts.inventory.hosts
    request = ListInterfaces(queues=spec.needs_tc, uids=bool(spec.links))
    outcomes = hosts.each(lambda host: hosts.call(host, request), hosts_to_ask)
    interfaces, errors = split_results(outcomes)

    if not report.answer["dry_run"]:
        for host in affected_hosts:
            if host.name in errors:
                report.fail(host.name, errors[host.name])
    return interfaces


def _show_dry_run(requests: dict[Host, StartFault], report: PartitionReport) -> None:
    """Show what would happen on each host, with the iptables commands indented below it."""
    for host, request in requests.items():
        lines = [f"{host.name} (dry run): {request.text}"]
        lines += [f"  {command}" for command in _iptables_commands(request)]
        report.say("\n".join(lines))


def _iptables_commands(request: StartFault) -> list[str]:
    """Return the iptables commands that a host would run for a request."""
    fault = request.fault
    if not isinstance(fault, Partition):  # the host has no firewall
        return []

    commands = []
    for chain, lines in iptables.lines(fault.cluster, request.id, fault.rules).items():
        for line in lines:
            commands.append(" ".join([chain.program, "-t", chain.table, *line.split()]))
    return commands


def _prepare_measurement(
    spec: PartitionSpec, requests: dict[Host, StartFault], report: PartitionReport
) -> None:
    """Add the number of probe packets to the requests, and warn about ports that are closed."""
    # Each host counts the packets that its rules affect, and subtracts our probes from the total.
    for host, request in requests.items():
        fault = request.fault
        if isinstance(fault, Partition):
            fault.probes = _count_probe_packets(spec, host)

    will_probe = spec.blocks_all_packets or spec.delay > 0
    if will_probe and spec.ports:
        blocked_links.warn_about_closed_ports(spec, report)


def _count_probe_packets(spec: PartitionSpec, host: Host) -> int:
    """Return how many of the packets that `_measure_effect` sends will match a host's rules."""
    port_count = len(spec.ports) or 1  # by default, only the Redis port is probed
    if spec.blocks_all_packets:
        return port_count * blocked_links.probe_packets_per_port(spec, host)
    if spec.delay:
        return port_count * delay.probe_packets_per_port(spec, host)
    return 0


def _measure_effect(spec: PartitionSpec, report: PartitionReport, deadline: Deadline) -> None:
    """Check that the links are blocked or delayed. --loss and --rate are not measured."""
    if spec.blocks_all_packets:
        blocked_links.measure(spec, report, deadline)
    elif spec.delay:
        delay.measure(spec, report, deadline)


def _show_divergence_hint(spec: PartitionSpec, report: PartitionReport) -> None:
    """Tell a human reader how to watch the replicas diverge, if a job is running."""
    may_diverge = spec.blocks_all_packets and len(report.hosts.inventory.replicas) > 1
    if may_diverge and report.listener.is_person and job_may_be_running(report.hosts):
        report.say("A job is running. Run `fab status --watch` to see the replicas diverge.")


PARTITION = Kind(
    name=PARTITION_NAME,
    traits=(Trait.CUTS_OFF,),
    program=LINKS,
    ends="heal",
    lasts=True,
    measures=True,
    refusal=refusal,
    drawn_as="partition",
)
