"""Measure how much CPU time a process can get, to check that `fab slow` has an effect.

The host runs a probe that adds load to the process's cgroup, so the measurement works even if the
process is idle. All shares and limits are in percent of one core.
"""

from __future__ import annotations

from functools import partial
from typing import cast

from faultline.cluster.faults.fault_report import NoEffectError
from faultline.cluster.faults.fault_results import Measured
from faultline.cluster.faults.injection import TimedInjection
from faultline.cluster.faults.targets import Target
from faultline_common.waiting import Deadline
from provision.agent.faults.cpu import CpuShare, MeasureCpu
from provision.connect.hosts import Hosts

ONE_CORE_PERCENT = 100.0
#: CPU time is granted in slices, so a measurement can slightly exceed the limit. Allow for that
#: with a factor plus a few percentage points.
TOLERANCE_FACTOR = 1.15
TOLERANCE_POINTS = 3.0
#: A measurement below this fraction of the limit needs an explanation.
SHORTFALL_FRACTION = 0.8
#: On a machine with no CPU time to spare, unlimited processes often get as little as this
#: percentage of one core, so a higher limit may make no difference even if it is reached.
CROWDED_PERCENT = 25.0
#: The suggested limit is this fraction of the measured share. Workers that count at the same time
#: each get less than the probe did, so half would not be enough.
SUGGESTED_FRACTION = 0.25


def measure(hosts: Hosts, target: Target) -> CpuShare:
    """Measure how much CPU time is available to a target under load."""
    return hosts.call(target.host, MeasureCpu(program=target.name, group=target.cgroup))


def single_core_share(measurement: CpuShare) -> float:
    """Return the part of a measured share that a worker could use.

    The probe can use several cores, but a single-threaded worker cannot.
    """
    return min(ONE_CORE_PERCENT, measurement.share)


def check_limits(injection: TimedInjection, deadline: Deadline) -> None:
    """Report the CPU share of each slowed target. The limits expire at `deadline`.

    Record an error if a limit has no effect, unless it expired during the measurement.
    """
    measure_target = partial(_measure_under_limit, injection.hosts, deadline)
    measurements = injection.for_each(measure_target, injection.active)

    suggested_limits = []
    for target, measurement in measurements.items():
        if measurement is None:
            injection.say(
                f"{target.label}: effect unknown (the limit expired during the measurement)"
            )
            continue

        limit = cast(float, measurement.limit)
        _report_share(injection, target, measurement, limit)
        if lower_limit := _suggest_lower_limit(measurement, limit):
            suggested_limits.append(lower_limit)

    if suggested_limits:
        injection.say(
            "The machine is busy, so this limit may have no visible effect. "
            f"Try `--cpu {min(suggested_limits)}` instead."
        )


def _measure_under_limit(hosts: Hosts, deadline: Deadline, target: Target) -> CpuShare | None:
    """Return a measurement that shows a target's limit at work, or None if the limit has expired.

    Raises NoEffectError if the target is not limited even though `deadline` has not passed.
    """
    measurement = measure(hosts, target)
    problem = _why_not_limited(target, measurement)
    if not problem:
        return measurement
    if deadline.has_passed:
        return None
    raise NoEffectError(problem)


def _why_not_limited(target: Target, measurement: CpuShare) -> str:
    """Explain how a measurement shows that the limit has failed, or return "" if it works."""
    limit = measurement.limit
    evidence = f"The process still gets {round(measurement.share, 1):g}% of one core."
    if limit is None:
        return f"The CPU limit has no effect. {evidence}"

    highest_expected_share = limit * TOLERANCE_FACTOR + TOLERANCE_POINTS
    if measurement.share > highest_expected_share:
        return f"The {limit:g}% CPU limit has no effect. {evidence}"

    if escaped_processes := measurement.escaped:
        return (
            f"The limit does not apply to {escaped_processes}, which runs outside its cgroup. Run"
            f" `fab logs --host {target.host.name} --process {target.name}` to see why."
        )
    return ""


def _report_share(
    injection: TimedInjection, target: Target, measurement: CpuShare, limit: float
) -> None:
    """Add a target's measurement to the command's result, and show it to the user."""
    entry = Measured(
        host=target.host.name,
        target=target.name,
        percent=round(measurement.share, 1),
        worker_percent=round(measurement.others, 1),
        seconds=round(measurement.seconds, 2),
        limit=limit,
        throttled=measurement.throttled,
    )
    injection.answer.setdefault("measured", []).append(entry)

    message = f"{target.label}: measured {entry['percent']:g}% of one core under load"
    if _is_far_below(measurement, limit):
        message += f" ({_explain_shortfall(measurement, limit)})"
    injection.say(message)


def _is_far_below(measurement: CpuShare, limit: float) -> bool:
    return measurement.share < SHORTFALL_FRACTION * limit


def _explain_shortfall(measurement: CpuShare, limit: float) -> str:
    """Explain why a share is far below the limit.

    An idle target is never the reason, because the probe supplies the load.
    """
    if measurement.share + measurement.idle < limit:
        return "the machine is too busy to reach the limit"

    # A virtual machine can appear idle while the computer that runs it is overloaded.
    return "well below the limit; the machine or its hypervisor may be busy"


def _suggest_lower_limit(measurement: CpuShare, limit: float) -> int | None:
    """Suggest a lower limit if the machine is too busy for this one to have a visible effect."""
    has_little_idle_time = measurement.idle < limit / 2
    is_crowded = has_little_idle_time and CROWDED_PERCENT < limit < ONE_CORE_PERCENT
    if not is_crowded and not _is_far_below(measurement, limit):
        return None

    suggestion = max(1, int(SUGGESTED_FRACTION * single_core_share(measurement)))
    return suggestion if suggestion < limit else None
