"""`fab slow` and `fab slow-worker`: limit a process to a percentage of one core.

The limit is set on the process's cgroup, so it still applies if the process restarts.
"""

from __future__ import annotations

from faultline.cluster.faults import cpu_measurement
from faultline.cluster.faults.cpu_measurement import ONE_CORE_PERCENT
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import StartedFault
from faultline.cluster.faults.injection import TimedInjection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target, hosts_of
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from faultline_common.waiting import Deadline
from provision.agent.faults.cpu import CountCores, LimitCpu
from provision.agent.traits import Trait
from provision.connect.hosts import results_or_raise
from provision.inventory import units
from provision.inventory.units import QuantityOption

SLOW = Kind(
    name="slow",
    traits=(Trait.SLOWS,),
    ends="restore",
    lasts=True,
    measures=True,
    drawn_as="slow",
    options="--cpu 10",
)
SLOW_WORKER = SLOW.add_variant(
    "slow-worker", program="worker", ends="restore-worker", drawn_as="slow"
)

#: The lowest limit that can be set, in percent of one core.
LOWEST_LIMIT = 1.0
#: The values that --to accepts.
RELATIVE_LIMIT = units.percent(1, 99)


def slow(
    call: FaultCall, cpu: QuantityOption, to: QuantityOption, unmeasured: bool
) -> Result[StartedFault]:
    """Apply a CPU limit, and check that it works unless `unmeasured` is set.

    `cpu` is a percentage of one core, and `to` is a percentage of what the process can currently
    use. Raises UsageError unless exactly one of them is given.
    """
    with TimedInjection(call, SLOW) as injection:
        if cpu is not None and to is None:
            limits = _absolute_limits(injection, cpu)
        elif to is not None and cpu is None:
            limits = _relative_limits(injection, to)
        else:
            raise UsageError(
                "Specify exactly one of --cpu and --to. For example, --cpu 50 allows 50% of one"
                " core, and --to 50% halves the CPU time currently available to the process."
            )

        deadline = Deadline(injection.seconds)
        injection.start({target: _plan(target, limit) for target, limit in limits.items()})
        if not unmeasured:
            cpu_measurement.check_limits(injection, deadline)
        return injection.finish()


def _absolute_limits(injection: TimedInjection, cpu: QuantityOption) -> dict[Target, float]:
    """Parse --cpu, and return each target's limit in percent of one core."""
    try:
        # Every host has at least one core, so there is usually no need to ask how many it has.
        limit = units.percent(LOWEST_LIMIT, ONE_CORE_PERCENT).option("--cpu", cpu)
    except UsageError:
        highest_limit = ONE_CORE_PERCENT * _fewest_cores(injection)
        limit = units.percent(LOWEST_LIMIT, highest_limit).option("--cpu", cpu)
    return dict.fromkeys(injection.targets, limit)


def _fewest_cores(injection: TimedInjection) -> int:
    """Return the number of cores on the smallest of the targets' hosts."""
    hosts = injection.hosts
    cores_by_host = hosts.each(
        lambda host: hosts.call(host, CountCores()), hosts_of(injection.targets)
    )
    return min(results_or_raise(cores_by_host).values())


def _relative_limits(injection: TimedInjection, to: QuantityOption) -> dict[Target, float]:
    """Parse --to, and return each target's limit in percent of one core.

    This measures how much CPU time each target can currently use, and leaves out any target for
    which that fails.
    """
    percent_to_keep = RELATIVE_LIMIT.option("--to", to)
    measurements = injection.for_each(
        lambda target: cpu_measurement.measure(injection.hosts, target), injection.targets
    )

    limits = {}
    for target, measurement in measurements.items():
        current_share = cpu_measurement.single_core_share(measurement)
        injection.say(f"{target.label}: can currently use {current_share:.1f}% of one core")

        limit = max(LOWEST_LIMIT, current_share * percent_to_keep / 100)
        limits[target] = round(limit, 1)
    return limits


def _plan(target: Target, limit: float) -> FaultPlan:
    fault = LimitCpu(group=target.cgroup, percent=limit)
    return FaultPlan(f"limited to {limit:g}% of one core", fault)
