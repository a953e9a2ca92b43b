"""--delay: choose between netem and NFQUEUE, and measure the round trips that result."""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import product

from faultline.faults.answers import Partitioned
from faultline.faults.network import reachability
from faultline.faults.network.iptables_rules import PartitionSpec
from faultline.faults.report import FaultReport, NoEffectError
from provision.agent.probe import MeasureRoundTrips
from provision.connect.hosts import Hosts, divided
from provision.doctor.trials import DELAY_REMEDY, NETEM, NFQUEUE
from provision.inventory.model import Host
from provision.reporting.formats import format_list

#: The measurement waits so much longer than the delays take, and at most so long, seconds. A lost
#: packet is sent again after 1 s, which must not count as a round trip.
SPARE_SECONDS, LONGEST_SECONDS = 0.8, 10.0
#: A round trip shorter than this part of its least delay shows that there is none.
LEAST_PART = 0.9


def for_kernels(
    hosts: Hosts, spec: PartitionSpec, report: FaultReport[Partitioned]
) -> PartitionSpec:
    """Return the partition with netem if all senders have that, else with NFQUEUE.

    Receivers that lack NFQUEUE then are errors. Silent hosts fail later, when the partition begins.
    """

    def lacking(trial: str, names: set[str]) -> list[str]:
        def run(host: Host) -> int:
            return hosts.connector(host).run(trial, check=False).exit_code

        codes, _ = divided(hosts.each(run, map(hosts.inventory.host, sorted(names))))
        return [name for name, code in codes.items() if code]

    if not (senders := lacking(NETEM, {sender for sender, _ in spec.cuts})):
        return spec
    for name in lacking(NFQUEUE, {receiver for _, receiver in spec.cuts}):
        reason = f"--delay needs NFQUEUE on this host or netem on {format_list(senders)}."
        report.fail(name, NoEffectError(f"{reason} {DELAY_REMEDY} --loss and --rate need neither."))
    return replace(spec, by_nfqueue=True)


def measure(
    hosts: Hosts, spec: PartitionSpec, report: FaultReport[Partitioned], until: float
) -> None:
    """Measure the round trips between all hosts. One that is shorter than its delays is a failure.

    After `until`, on the monotonic clock, the partition may have ended: then nothing is concluded.
    """
    inventory = hosts.inventory
    seconds = min(2 * (spec.delay + spec.jitter) + SPARE_SECONDS, LONGEST_SECONDS)
    ends = list(product(inventory.hosts, spec.ports or (inventory.redis.port,)))

    def row(host: Host) -> dict[str, float | None]:
        targets = {reachability.column(inventory, b.name, p): f"{b.address}:{p}" for b, p in ends}
        times = hosts.call(host, MeasureRoundTrips(targets=[*targets.values()], seconds=seconds))
        return {name: times[target] for name, target in targets.items()}

    rows = report.answer["round_trip_ms"] = report.succeeded(hosts.each(row))
    report.say("Measured round-trip times (ms):")
    cells = {
        a: {b: f">{1000 * seconds:.0f}" if ms is None else f"{ms:.1f}" for b, ms in times.items()}
        for a, times in rows.items()
    }
    for line in reachability.table_lines(cells):
        report.say(f"  {line}")
    if time.monotonic() >= until:
        report.say("The delay expired during the measurement, so its effect is unknown.")
        return
    for a, (b, port) in product(rows, ends):
        name = reachability.column(inventory, b.name, port)
        least = 1000 * (spec.delay - spec.jitter) * len({(a, b.name), (b.name, a)} & spec.cuts)
        if (ms := rows[a][name]) is not None and ms < LEAST_PART * least:
            reason = f"The delay had no effect. A round trip to {name} took only {ms:g} ms."
            report.fail(a, NoEffectError(reason))
