"""Support for --delay: choose between netem and NFQUEUE, and measure round-trip times."""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import product

from faultline.cluster.faults.fault_results import PartitionResult
from faultline.cluster.faults.injection import FaultReport, NoEffectError
from faultline.cluster.faults.network import reachability
from faultline.cluster.faults.network.iptables_rules import PartitionSpec
from faultline_common.reporting.formats import format_list
from provision.agent.faults.engine import ListFaults
from provision.agent.faults.tc import NETEM_MAX_JITTER_SECONDS
from provision.agent.probe import MeasureRoundTrips
from provision.connect.factory import capabilities
from provision.connect.hosts import split_results
from provision.host.capability_checks import DELAY_REMEDY, NETEM, NFQUEUE
from provision.inventory.schema import Host

#: The measurement times out after the expected delay plus SPARE_SECONDS, capped at LONGEST_SECONDS.
#: The margin is under 1 s so that a retransmitted packet is not mistaken for a slow round trip.
SPARE_SECONDS, LONGEST_SECONDS = 0.8, 10.0
#: A round trip below this fraction of the minimum expected delay means that the delay is not
#: working.
MIN_DELAY_FRACTION = 0.9


def choose_backend(spec: PartitionSpec, report: FaultReport[PartitionResult]) -> PartitionSpec:
    """Choose how to delay packets: netem if it works on all sending hosts, otherwise NFQUEUE.

    If NFQUEUE is needed, report an error for each receiving host that does not support it.
    Unreachable hosts are reported later, when the partition is applied.
    """
    hosts, is_local = report.hosts, capabilities(report.hosts.inventory).is_local

    def lacking(trial: str, names: set[str]) -> list[str]:
        def run(host: Host) -> int:
            return hosts.connector(host).run(trial, check=False).exit_code

        # Local hosts share a kernel, so the first one can answer for all of them.
        asked = {name: min(names) if is_local else name for name in sorted(names)}
        codes, _ = split_results(hosts.each(run, map(hosts.inventory.host, {*asked.values()})))
        return [name for name in asked if codes.get(asked[name])]

    if spec.jitter > NETEM_MAX_JITTER_SECONDS:
        error = (
            f"--jitter above {NETEM_MAX_JITTER_SECONDS:g} s needs NFQUEUE on this host. Use less"
            " jitter, or try `modprobe xt_NFQUEUE` as root."
        )
    elif senders := lacking(NETEM, {sender for sender, _ in spec.cuts}):
        error = (
            f"--delay needs NFQUEUE on this host or netem on {format_list(senders)}."
            f" {DELAY_REMEDY} --loss and --rate need neither."
        )
    else:
        return spec
    for name in lacking(NFQUEUE, {receiver for _, receiver in spec.cuts}):
        report.fail(name, NoEffectError(error))
    return replace(spec, by_nfqueue=True)


def measure(spec: PartitionSpec, report: FaultReport[PartitionResult], until: float) -> None:
    """Measure round-trip times between all hosts to check that the delay took effect.

    Report an error for any round trip that is too fast. `until` is the time at which the delay
    ends, on the monotonic clock. A measurement that finishes after that time is inconclusive.
    """
    hosts, inventory = report.hosts, report.hosts.inventory
    seconds = min(2 * (spec.delay + spec.jitter) + SPARE_SECONDS, LONGEST_SECONDS)
    ends = list(product(inventory.hosts, spec.ports or (inventory.redis.port,)))

    def row(host: Host) -> dict[str, float | None]:
        targets = {reachability.column(inventory, b.name, p): f"{b.address}:{p}" for b, p in ends}
        times = hosts.call(host, MeasureRoundTrips(targets=[*targets.values()], seconds=seconds))
        faults = hosts.call(host, ListFaults())  # --reset refuses a connection without a round trip
        return {
            name: None if reachability.is_reset(target, faults) else times[target]
            for name, target in targets.items()
        }

    rows = report.answer["round_trip_ms"] = report.succeeded(hosts.each(row))
    report.say("Measured round-trip times (ms):")
    cells = {
        a: {b: "-" if ms is None else f"{ms:.1f}" for b, ms in times.items()}
        for a, times in rows.items()
    }
    for line in reachability.table_lines(cells):
        report.say(f"  {line}")
    if any(None in times.values() for times in rows.values()):
        report.say(f"A dash means no answer within {seconds:g} s, so the delay there is unknown.")
    if time.monotonic() >= until:
        report.say("The delay expired during the measurement, so its effect is unknown.")
        return
    for a, (b, port) in product(rows, ends):
        name = reachability.column(inventory, b.name, port)
        least = 1000 * (spec.delay - spec.jitter) * len({(a, b.name), (b.name, a)} & spec.cuts)
        if (ms := rows[a][name]) is not None and ms < MIN_DELAY_FRACTION * least:
            reason = f"The delay had no effect. A round trip to {name} took only {ms:g} ms."
            report.fail(a, NoEffectError(reason))
