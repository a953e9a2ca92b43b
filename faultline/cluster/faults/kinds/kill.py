"""`fab kill`: send SIGKILL to a program.

The program restarts immediately, or after the time given with --for.
"""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import (
    EndedFault,
    KillResult,
    StartedFault,
    TimedKillResult,
)
from faultline.cluster.faults.injection import LastingInjection, begin, end, inject_once
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision import redis_queries
from provision.agent.faults.program_faults import Kill, KillClient, Stop
from provision.connect.hosts import Hosts
from provision.inventory.schema import Inventory
from provision.inventory.units import QuantityOption, duration

KILLED = "killed by SIGKILL"
KILL = Kind("kill", "kills", loses_data=True, targets_clients=True, drawn_as="kill")
KILL_WORKER = KILL.short("kill-worker", "worker", drawn_as="kill-worker")
KILL_DRIVER = KILL.short("kill-driver", "driver", drawn_as="kill-driver")
KILL_REDIS = KILL.short("kill-redis", "redis", ends="kill-redis --off", drawn_as="kill-redis")


def lasting_kill() -> Kind:
    """Return the `Kind` for `kill --for`, which keeps a program down for a set time.

    The fault is always recorded as "kill", regardless of the program.
    """
    return replace(KILL, ends="start", lasts=True)


def kill(
    request: FaultCall, *, primary: bool, every: QuantityOption, off: bool
) -> Result[KillResult | TimedKillResult | StartedFault | EndedFault]:
    if (primary or every is not None or off) and request.process != "redis":
        raise UsageError("--primary, --every and --off work only with --process redis.")
    if off:
        if every is not None or request.for_ is not None or request.random:
            raise UsageError("--off can only be combined with --host.")
        return end(request, KILL_REDIS)
    if primary:
        if every is not None or request.host or request.random:
            raise UsageError("--primary cannot be combined with --host, --random or --every.")
        request = request._replace(host=_primary(request.inventory), seed=None)
    if every is not None:
        interval = duration(0.5, 86_400).option("--every", every)
        plan = FaultPlan(f"{KILLED} every {interval:g} s", Kill(program="redis"), interval)
        return begin(request, KILL_REDIS, lambda _: plan)
    if request.for_ is not None:
        return _keep_down(request)
    return inject_once(request, KILL, _plan)


def _plan(target: Target, *, keep_down: bool = False) -> FaultPlan:
    text, name = f"{KILLED} and kept down" if keep_down else KILLED, target.name
    if target.is_client:
        return FaultPlan(text, KillClient(program=name, keep_down=keep_down))
    return FaultPlan(text, Stop(program=name, kill=True) if keep_down else Kill(program=name))


def _keep_down(request: FaultCall) -> Result[TimedKillResult]:
    with LastingInjection(request, lasting_kill()) as fault:
        fault.begin({target: _plan(target, keep_down=True) for target in fault.targets})
        result = cast("Result[TimedKillResult]", fault.finish())
        result.answer["killed"] = [target.hit(pid) for target, (pid, _) in fault.begun.items()]
        return result


def _primary(inventory: Inventory) -> str:
    """Return the current primary or Raft leader.

    Raises UsageError if the replication mode has no primary, or ConnectorError if no host can
    identify it.
    """
    if inventory.redis.replication not in ("wait", "raft"):
        raise UsageError('--primary requires replication = "wait" or "raft" under [redis].')
    with Hosts(inventory) as cluster:
        return redis_queries.primary(cluster, inventory.hosts)
