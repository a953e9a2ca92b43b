"""`fab kill`: send SIGKILL to a program.

The program restarts immediately, or after the time given with --for.
"""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import LONGEST_SECONDS, FaultCall
from faultline.cluster.faults.fault_results import (
    EndedFault,
    KillResult,
    StartedFault,
    TimedKillResult,
)
from faultline.cluster.faults.injection import TimedInjection, inject_once, inject_timed
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.program_faults import Kill, KillClient, Stop
from provision.agent.traits import Trait
from provision.connect.hosts import Hosts
from provision.inventory.schema import Inventory
from provision.inventory.units import QuantityOption, duration
from provision.updates import redis_queries

KILL = Kind(
    name="kill",
    traits=(Trait.KILLS, Trait.RESTARTS),
    can_last=True,
    targets_clients=True,
    drawn_as="kill",
)
KILL_WORKER = KILL.add_variant("kill-worker", program="worker", drawn_as="kill-worker")
KILL_DRIVER = KILL.add_variant("kill-driver", program="driver", drawn_as="kill-driver")
KILL_REDIS = KILL.add_variant(
    "kill-redis", program="redis", ends="kill-redis --off", drawn_as="kill-redis"
)

KILLED = "killed by SIGKILL"
#: The values that --every accepts, in seconds.
INTERVAL = duration(0.5, LONGEST_SECONDS)


def lasting_kill() -> Kind:
    """Return the `Kind` for `kill --for`, which keeps a program down for a set time.

    It has no variants, so the fault is recorded as "kill" regardless of the program.
    """
    return replace(KILL, traits=(*KILL.traits, Trait.KEEPS_DOWN), ends="start", lasts=True)


def kill(
    call: FaultCall, *, primary: bool, every: QuantityOption, off: bool
) -> Result[KillResult | TimedKillResult | StartedFault | EndedFault]:
    """Kill the selected processes once, or keep them down until --for expires.

    Redis can also be killed repeatedly with `every`, until --for expires or `off` is used.
    """
    _validate_options(call, primary=primary, every=every, off=off)
    if off:
        return end(call, KILL_REDIS)

    if primary:
        call = call._replace(host=_find_primary(call.inventory), seed=None)
    if every is not None:
        return _kill_redis_repeatedly(call, every)
    if call.for_ is not None:
        return _kill_and_keep_down(call)
    return inject_once(call, KILL, _plan_kill)


def _validate_options(call: FaultCall, *, primary: bool, every: QuantityOption, off: bool) -> None:
    """Raise UsageError if the options of `fab kill` do not go together."""
    repeats = every is not None
    has_redis_option = primary or repeats or off
    if has_redis_option and call.process != "redis":
        raise UsageError("--primary, --every and --off work only with --process redis.")

    if off:
        if repeats or call.for_ is not None or call.random:
            raise UsageError("--off can only be combined with --host.")
        return

    if primary and (repeats or call.host or call.random):
        raise UsageError("--primary cannot be combined with --host, --random or --every.")


def _find_primary(inventory: Inventory) -> str:
    """Return the name of the host that has the current primary or Raft leader.

    Raises UsageError if the replication mode has no primary, or ConnectorError if no host can
    identify it.
    """
    if inventory.redis.replication not in ("wait", "raft"):
        raise UsageError('--primary requires replication = "wait" or "raft" under [redis].')

    with Hosts(inventory) as hosts:
        return redis_queries.primary(hosts, inventory.hosts)


def _kill_redis_repeatedly(call: FaultCall, every: QuantityOption) -> Result[StartedFault]:
    interval = INTERVAL.option("--every", every)
    plan = FaultPlan(f"{KILLED} every {interval:g} s", Kill(program="redis"), every=interval)
    return inject_timed(call, KILL_REDIS, lambda _target: plan)


def _kill_and_keep_down(call: FaultCall) -> Result[TimedKillResult]:
    with TimedInjection(call, lasting_kill()) as injection:
        injection.start({target: _plan_kill_and_keep_down(target) for target in injection.targets})

        # The result is that of any timed fault, plus the list of killed processes.
        result = cast("Result[TimedKillResult]", injection.finish())
        result.answer["killed"] = [
            target.hit(pid) for target, (pid, _start_time) in injection.active.items()
        ]
        return result


def _plan_kill(target: Target) -> FaultPlan:
    if target.is_client:
        return FaultPlan(KILLED, KillClient(program=target.name, keep_down=False))
    return FaultPlan(KILLED, Kill(program=target.name))


def _plan_kill_and_keep_down(target: Target) -> FaultPlan:
    text = f"{KILLED} and kept down"
    if target.is_client:
        return FaultPlan(text, KillClient(program=target.name, keep_down=True))
    return FaultPlan(text, Stop(program=target.name, kill=True))
