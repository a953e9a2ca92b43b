"""`fab partition`: drop, reject or slow down the traffic between hosts.

A partition is applied either on all affected hosts or on none. Each host enforces the deadline
independently.
"""

from __future__ import annotations

import secrets
import time
from itertools import product
from random import Random

from faultline.cluster.faults import injection
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.kind import LINKS, FaultPlan, Kind, fork_rng
from faultline.cluster.faults.network import delay, reachability, stalls
from faultline.cluster.faults.network.addresses import Coverage
from faultline.cluster.faults.network.iptables_rules import PartitionSpec, affected_hosts, plan
from faultline.cluster.faults.network.partition_options import (
    PartitionOptions,
    parse_partition,
    refusal,
)
from faultline.cluster.faults.network.topology import connected, pairs
from faultline_common.reporting.result import Result
from provision.agent.faults import iptables
from provision.agent.faults.engine import EndFaults, StartFault
from provision.agent.faults.interfaces import Interfaces, ListInterfaces
from provision.agent.faults.partition_faults import Partition
from provision.agent.probe import TRIES
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory

#: A link counts as down if a connection takes longer than this many seconds.
CONNECT_TIMEOUT = 0.6


def _draw(rng: Random, inventory: Inventory) -> str:
    names = [host.name for host in inventory.hosts]
    host, further = rng.choice(names), fork_rng(rng)
    others = further.sample([name for name in names if name != host], len(names) - 1)
    # Split the other hosts in half, with this host as a bridge. With three hosts, --ring is the
    # same.
    left, right = (",".join([host, *others[side::2]]) for side in (0, 1))
    shapes = [f"--one-way {host}:{others[0]}", f"--groups '{left}|{right}'", "--ring"]
    packet_options = ("--loss 30", "--rate 1mbit") if capabilities(inventory).has_firewall else ()
    return rng.choice((f"--isolate {host}", further.choice(shapes[: len(others)]), *packet_options))


PARTITION = Kind(
    "partition", "cuts", LINKS, ends="heal", lasts=True, refusal=refusal, drawn_as="partition",
    draw=_draw,
)  # fmt: skip


def partition(
    request: FaultCall, shape: PartitionOptions, unmeasured: bool
) -> Result[PartitionResult]:
    inventory, dry_run = request.inventory, request.dry_run
    spec, command, seed = parse_partition(inventory, shape)
    seconds, firewall = request.seconds, capabilities(inventory).has_firewall
    name = PARTITION.id(tag := secrets.token_hex(3))
    answer = PartitionResult(
        id=name, seconds=seconds, dry_run=dry_run, cuts=sorted(spec.cuts), links=sorted(spec.links),
        faults=[], firewall=firewall, left_open=[],
    )  # fmt: skip
    if seed is not None:
        answer["seed"] = seed
    report = injection.FaultReport(request.listener, answer)
    report.say(f"{name}: {'would apply' if dry_run else 'applying'} {command} for {seconds:g} s")
    if not firewall:
        report.say(stalls.NOTE)
    with report.connect(inventory):
        if spec.delay:
            spec = delay.choose_backend(spec, report)
        plans = _plans(spec, tag, report, unmeasured)
        # Use the fault's ID as its target, so that it does not replace another partition.
        orders = {host: one.request(PARTITION, name, name, seconds) for host, one in plans.items()}
        if dry_run:
            for host, order in orders.items():
                report.say("\n  ".join([f"{host.name} (dry run): {order.text}", *_rules(order)]))
        if dry_run or report.errors:
            return report.result()
        if spec.ports and (spec.dead or spec.delay) and not unmeasured:
            _warn_of_closed_ports(spec, report)
        until = time.monotonic() + seconds
        report.sent.append(name)
        if not _begin(orders, report):
            return report.result()
        if spec.delay and not unmeasured:
            delay.measure(spec, report, until)
        if spec.dead and not unmeasured:
            _measure(spec, report, until)
        may_drift = spec.dead and len(inventory.replicas) > 1
        if may_drift and request.listener.is_person and injection.job_may_be_running(report.hosts):
            report.say("A job is running. Run `fab status --watch` to see the replicas diverge.")
    report.say(injection.heal_hint(seconds, "heal"))
    report.say(f"To heal only this partition, run `fab heal --only {name}`.")
    return report.result()


def _plans(
    spec: PartitionSpec, tag: str, report: injection.FaultReport[PartitionResult], unmeasured: bool
) -> dict[Host, FaultPlan]:
    """Ask the hosts for their addresses, plan their rules, and report whatever stays open."""
    hosts, inventory, answer = report.hosts, report.hosts.inventory, report.answer
    interfaces, failed = _list_interfaces(hosts, spec)
    coverage, plans = Coverage(inventory, interfaces), {}
    for host in affected_hosts(inventory, spec):
        if host.name in failed and not answer["dry_run"]:
            report.fail(host.name, failed[host.name])
        plans[host] = plan(coverage, host, spec, answer["id"], tag, answer["seconds"])
        if isinstance(fault := plans[host].fault, Partition) and fault.rules and not unmeasured:
            fault.rules[0]["probes"] = _probes(spec, host.name)
    if not report.errors:
        answer["left_open"] = coverage.left_open
        for gap in coverage.left_open:
            report.listener.warn(gap["text"])
    return plans


def _list_interfaces(
    hosts: Hosts, spec: PartitionSpec
) -> tuple[dict[str, Interfaces], dict[str, Exception]]:
    """Return the network of each host that the rules depend on, and any errors, by host name."""
    inventory = hosts.inventory
    if not capabilities(inventory).has_firewall:
        return {}, {}
    request = ListInterfaces(queues=spec.shaped, uids=bool(spec.links))
    asked = affected_hosts(inventory, spec) if spec.links else inventory.hosts
    return split_results(hosts.each(lambda host: hosts.call(host, request), asked))


def _probes(spec: PartitionSpec, host: str) -> int:
    """Return how many packets of our own measurement will run into a host's rules."""
    senders = {a for a, b in spec.cuts if b == host}
    receivers = {b for a, b in spec.cuts if a == host}
    if spec.reset:
        number = len(senders | receivers)
    elif spec.dead:  # each sender's request, and its reply if our request gets through
        number = len(senders) + len(senders - receivers)
    else:
        number = 2 * TRIES * len(senders if spec.by_nfqueue else receivers) if spec.delay else 0
    return number * (len(spec.ports) or 1)


def _warn_of_closed_ports(
    spec: PartitionSpec, report: injection.FaultReport[PartitionResult]
) -> None:
    """Name the ports that are already blocked, so that this is not mistaken for our effect."""
    rows, _ = reachability.matrix(report.hosts, CONNECT_TIMEOUT, spec.ports)
    for host, row in rows.items():
        if closed := [name for name, reason in row.items() if reason]:
            report.listener.warn(
                f"{host}: Cannot reach {', '.join(closed)} even without this partition, so its"
                " effect there cannot be measured. Check for a firewall or another fault."
            )


def _rules(order: StartFault) -> list[str]:
    """Return the iptables commands that a host would run, for --dry-run."""
    if not isinstance(fault := order.fault, Partition):
        return []
    return [
        " ".join([chain.program, "-t", chain.table, *line.split()])
        for chain, lines in iptables.lines(fault.cluster, order.id, fault.rules).items()
        for line in lines
    ]


def _begin(orders: dict[Host, StartFault], report: injection.FaultReport[PartitionResult]) -> bool:
    """Apply a partition on all affected hosts. On failure, roll it back and return False."""
    replies = report.hosts.each(lambda host: report.hosts.call(host, orders[host]), orders)
    if len(report.succeeded(replies)) < len(orders):
        report.say("The partition could not be applied on every host, so it is being rolled back.")
        report.end_faults(orders, EndFaults(ids=[report.answer["id"]]))
        return False
    for host, order in orders.items():
        report.answer["faults"].append(injection.entry(order, host.name) | {"text": order.text})
        report.say(f"{host.name}: {order.text}")
    return True


def _measure(
    spec: PartitionSpec, report: injection.FaultReport[PartitionResult], until: float
) -> None:
    """Measure reachability, and report an error for any blocked link that still works.

    `until` is the time at which the partition heals, on the monotonic clock. A measurement that
    finishes after that time is inconclusive.
    """
    inventory = report.hosts.inventory
    ports = spec.ports or (inventory.redis.port,)
    rows, failed = reachability.matrix(report.hosts, CONNECT_TIMEOUT, spec.ports)
    report.succeeded(failed)
    report.answer["reachability"] = reachability.reached_by_host(rows)
    title = "Measured reachability" if capabilities(inventory).has_firewall else "Reachability"
    scope = "from each host's workers" if inventory.cluster.counting else "between hosts"
    report.say(f"{title} {scope} (within {CONNECT_TIMEOUT:g} s):")
    for line in reachability.matrix_lines(rows):
        report.say(f"  {line}")
    if time.monotonic() >= until:
        report.say("The partition expired during the measurement, so its effect is unknown.")
        return
    names = [host.name for host in inventory.hosts]
    broken = {pair for pair in pairs(names) if not connected(spec.cuts, *pair)} | spec.links
    for (a, b), port in product(sorted(broken), ports):
        name = reachability.column(inventory, b, port)
        if (reason := rows.get(a, {}).get(name)) == "":
            report.fail(
                a,
                injection.NoEffectError(f"The partition had no effect. {name} is still reachable."),
            )
        elif spec.reset and reason == reachability.NO_ANSWER:
            report.listener.warn(
                f"{a}: Connections to {name} time out instead of being refused. Check for a"
                " firewall or another fault that drops packets."
            )
