"""slow, and slow-worker: limit a process to a share of one core, by the limit of its group.

The limit belongs to the group, so it stays when the process is restarted. It ends with the fault.
"""

from __future__ import annotations

import json
import time
from typing import Any

from faultline.faults.injection import LastingInjection
from faultline.faults.answers import Begun, Measured
from faultline.faults.kind import FaultCommands, Kind
from faultline.faults.options import FaultCall
from faultline.faults.report import NoEffectError
from faultline.faults.targets import Target
from provision.connect.contract import Connector
from provision.connect.hosts import results_or_raise
from provision.inventory import units
from provision.inventory.units import Given
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

SLOW = Kind("slow", "slows", ends="restore", lasts=True, drawn_as="slow", options="--cpu 10")
SLOW_WORKER = SLOW.short("slow-worker", "worker", ends="restore-worker", drawn_as="slow")
#: CPU time is granted in slices, so a little more than the limit is measured now and then:
#: a factor, and percentage points.
TOLERANCE, TOLERANCE_POINTS = 1.15, 3.0


def slow(request: FaultCall, kind: Kind, cpu: Given, to: Given, unmeasured: bool) -> Result[Begun]:
    """A limit without an effect is a failure, unless it ended before the measurement did."""
    with LastingInjection(request, kind) as fault:
        limits = _limits(fault, cpu, to)
        until = time.monotonic() + fault.seconds
        fault.begin({target: _commands(target, limit) for target, limit in limits.items()})

        def measure(connector: Connector, target: Target) -> Measured | None:
            try:
                return _measure(connector, target)
            except NoEffectError:
                if time.monotonic() < until:
                    raise
                return None

        for target, effect in ({} if unmeasured else fault.each(measure, fault.begun)).items():
            if effect:
                fault.answer.setdefault("measured", []).append(effect)
                fault.say(f"{target.label}: measured that it could use {_in_words(effect)}")
            else:
                fault.say(
                    f"{target.label}: effect unknown: the deadline came during the measurement"
                )
        return fault.finish()


def _limits(fault: LastingInjection, cpu: Given, to: Given) -> dict[Target, float]:
    """Return the limit of each target, in percent of one core. Raises UsageError."""
    if (cpu is None) == (to is None):
        raise UsageError(
            "say how much is left, by one of --cpu 50 (percent of one core) and --to 50% (of what "
            "the worker gets now)"
        )
    if to is None:
        affected = dict.fromkeys(target.host for target in fault.targets)
        cores = fault.hosts.each(
            lambda h: int(fault.hosts.connector(h).run("nproc").stdout), affected
        )
        allowed = units.percent(1, 100 * min(results_or_raise(cores).values()))
        return dict.fromkeys(fault.targets, allowed.option("--cpu", cpu))
    percent, limits = units.percent(1, 99).option("--to", to), {}
    for target, probed in fault.each(_probe, fault.targets).items():
        # The probe's processes may use several cores. A worker counts in one thread, so it cannot.
        current = min(100.0, probed["share"])
        fault.say(f"{target.label}: could use {current:.1f} % of one core now")
        limits[target] = round(max(1.0, current * percent / 100), 1)  # a group has at least 1 %
    return limits


def _commands(target: Target, percent: float) -> FaultCommands:
    set_limit = target.tool("cgroups", "set", target.group)
    return FaultCommands(
        text=f"limited to {percent:g} % of one core",
        before=target.tool("cgroups", "get", target.group),
        apply=f"{set_limit} {percent:g}",
        heal=f'{set_limit} "$FAULT_BEFORE"',
        inherit=True,
    )


def _probe(connector: Connector, target: Target) -> Any:
    """Measure the CPU time that the target's group gets, by a load in it."""
    return json.loads(connector.run(target.tool("cgroups", "probe", target.group)).stdout)


def _measure(connector: Connector, target: Target) -> Measured:
    """Raises NoEffectError."""
    process = connector.run(target.process, check=False).stdout
    family = _family(connector, target, process)
    probed = _probe(connector, target)
    effect = Measured(
        host=target.host.name,
        target=target.name,
        percent=round(probed["share"], 1),
        worker_percent=round(probed["others"], 1),
        seconds=round(probed["seconds"], 2),
        limit=probed["limit"],
        throttled=probed["throttled"],
    )
    limit = probed["limit"]
    if limit is None or probed["share"] > limit * TOLERANCE + TOLERANCE_POINTS:
        raise NoEffectError(f"the limit {limit} has no effect: {_in_words(effect)} was measured")
    outside = process and int(process.split()[0]) not in probed["pids"]
    # Another process means that it was restarted in between.
    if outside and connector.run(target.process, check=False).stdout == process:
        raise NoEffectError(
            "runs outside its group, so nothing slows it down:"
            f" fab logs --host {target.host.name} --process {target.name} says why"
        )
    # A process that has ended meanwhile may have left the group before the probe looked.
    strays = {line for line in family if int(line.split()[0]) not in probed["pids"]}
    if strays and (strays := strays & _family(connector, target, process)):
        pid, _, name = min(strays).split(" ", 2)
        raise NoEffectError(f"process {pid} ({name}) has left its group, so nothing slows it down")
    return effect


def _family(connector: Connector, target: Target, process: str) -> set[str]:
    """Return PID START NAME of each process of a user's own program."""
    if not (target.is_own and process):
        return set()
    command = target.tool("faults.host", "family", process.split(maxsplit=1)[0])
    return set(connector.run(command, check=False).stdout.splitlines())


def _in_words(effect: Measured) -> str:
    text = f"{effect['percent']:g} % of one core"
    return text if effect["throttled"] else f"{text}; the machine is too busy to give it more"
