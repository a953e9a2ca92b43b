"""`fab slow` and `fab slow-worker`: limit a process to a percentage of one core.

The limit is set on the process's cgroup, so it still applies if the process restarts.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import Measured, StartedFault
from faultline.cluster.faults.injection import LastingInjection, NoEffectError
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.cpu import CpuShare, LimitCpu, MeasureCpu
from provision.connect.hosts import Hosts, results_or_raise
from provision.inventory import units
from provision.inventory.units import QuantityOption

SLOW = Kind("slow", "slows", ends="restore", lasts=True, drawn_as="slow", options="--cpu 10")
SLOW_WORKER = SLOW.short("slow-worker", "worker", ends="restore-worker", drawn_as="slow")
#: CPU time is granted in slices, so a measurement can slightly exceed the limit. Allow for that
#: with a factor plus a few percentage points.
TOLERANCE, TOLERANCE_POINTS = 1.15, 3.0
#: A measurement below this fraction of the limit needs an explanation.
SHORTFALL = 0.8
#: On a machine with no CPU time to spare, unlimited processes often get as little as this
#: percentage of one core, so a higher limit may make no difference even if it is reached.
CROWDED_PERCENT = 25.0
#: The suggested limit is this fraction of the measured share. Workers that count at the same time
#: each get less than the probe did, so half would not be enough.
SUGGESTED_FRACTION = 0.25


def slow(
    request: FaultCall, cpu: QuantityOption, to: QuantityOption, unmeasured: bool
) -> Result[StartedFault]:
    """Apply a CPU limit, then measure CPU usage to check that the limit works.

    Report an error if the limit has no effect, unless it expired during the measurement.
    """
    with LastingInjection(request, SLOW) as fault:
        limits = _limits(fault, cpu, to)
        until = time.monotonic() + fault.seconds
        fault.begin({target: _plan(target, limit) for target, limit in limits.items()})
        if not unmeasured:
            _measure(fault, until)
        return fault.finish()


def _limits(
    fault: LastingInjection, cpu: QuantityOption, to: QuantityOption
) -> dict[Target, float]:
    """Return each target's limit as a percentage of one core.

    Raises UsageError if the value is invalid, or if both or neither of --cpu and --to are given.
    """
    if (cpu is None) == (to is None):
        raise UsageError(
            "Specify exactly one of --cpu and --to. For example, --cpu 50 allows 50% of one core,"
            " and --to 50% halves the CPU time currently available to the process."
        )
    if to is None:
        with suppress(UsageError):  # every host has one core, so there is usually no need to ask
            return dict.fromkeys(fault.targets, units.percent(1, 100).option("--cpu", cpu))
        affected = dict.fromkeys(target.host for target in fault.targets)
        cores = fault.hosts.each(
            lambda h: int(fault.hosts.connector(h).run("nproc").stdout), affected
        )
        allowed = units.percent(1, 100 * min(results_or_raise(cores).values()))
        return dict.fromkeys(fault.targets, allowed.option("--cpu", cpu))
    percent, limits = units.percent(1, 99).option("--to", to), {}
    for target, probed in fault.each(partial(_probe, fault.hosts), fault.targets).items():
        # The probe can use several cores, but a single-threaded worker cannot.
        current = min(100.0, probed["share"])
        fault.say(f"{target.label}: can currently use {current:.1f}% of one core")
        limits[target] = round(max(1.0, current * percent / 100), 1)  # the minimum limit is 1%
    return limits


def _plan(target: Target, percent: float) -> FaultPlan:
    limit = LimitCpu(group=target.group, percent=percent)
    return FaultPlan(f"limited to {percent:g}% of one core", limit)


def _probe(hosts: Hosts, target: Target) -> CpuShare:
    return hosts.call(target.host, MeasureCpu(program=target.name, group=target.group))


def _measure(fault: LastingInjection, until: float) -> None:
    """Report each target's CPU share. The limits expire at `until`, on the monotonic clock."""

    def probe(target: Target) -> CpuShare:
        probed = _probe(fault.hosts, target)
        if (reason := _why_unlimited(target, probed)) and time.monotonic() < until:
            raise NoEffectError(reason)
        return probed

    suggestions = []
    for target, probed in fault.each(probe, fault.begun).items():
        limit = probed["limit"]
        if limit is None or _why_unlimited(target, probed):
            fault.say(f"{target.label}: effect unknown (the limit expired during the measurement)")
            continue
        effect = Measured(
            host=target.host.name,
            target=target.name,
            percent=round(probed["share"], 1),
            worker_percent=round(probed["others"], 1),
            seconds=round(probed["seconds"], 2),
            limit=limit,
            throttled=probed["throttled"],
        )
        fault.answer.setdefault("measured", []).append(effect)
        text = f"{effect['percent']:g}% of one core under load{_shortfall(probed, limit)}"
        fault.say(f"{target.label}: measured {text}")
        if lower := _visible_limit(probed, limit):
            suggestions.append(lower)
    if suggestions:
        fault.say(
            "The machine is busy, so this limit may have no visible effect. "
            f"Try `--cpu {min(suggestions)}` instead."
        )


def _why_unlimited(target: Target, probed: CpuShare) -> str:
    """Return an error message if a measurement shows that the target is not limited, or ""."""
    limit, percent = probed["limit"], round(probed["share"], 1)
    if limit is None or probed["share"] > limit * TOLERANCE + TOLERANCE_POINTS:
        subject = "The CPU limit" if limit is None else f"The {limit:g}% CPU limit"
        return f"{subject} has no effect. The process still gets {percent:g}% of one core."
    if probed["escaped"]:
        return (
            f"The limit does not apply to {probed['escaped']}, which runs outside its cgroup. Run"
            f" `fab logs --host {target.host.name} --process {target.name}` to see why."
        )
    return ""


def _visible_limit(probed: CpuShare, limit: float) -> int | None:
    """Suggest a lower limit if the machine is too busy for this one to have a visible effect."""
    is_crowded = CROWDED_PERCENT < limit < 100 and probed.get("idle", limit) < limit / 2
    lower = max(1, int(SUGGESTED_FRACTION * min(100.0, probed["share"])))
    return lower if (is_crowded or _shortfall(probed, limit)) and lower < limit else None


def _shortfall(probed: CpuShare, limit: float) -> str:
    """Explain a share that is well below the limit, or return "".

    An idle target is never the reason, because the probe supplies the load.
    """
    if probed["share"] >= SHORTFALL * limit:
        return ""
    if "idle" in probed and probed["share"] + probed["idle"] < limit:
        return " (the machine is too busy to reach the limit)"
    # A virtual machine can appear idle while the computer that runs it is overloaded.
    return " (well below the limit; the machine or its hypervisor may be busy)"
