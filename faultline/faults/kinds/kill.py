"""kill: SIGKILL, after which supervisord starts the program again: at once, or at a deadline.

A process is identified by its id and its start time, so one that was restarted meanwhile is never
signalled by mistake.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import cast

from faultline.faults.injection import LastingInjection, begin, end, inject_once
from faultline.faults.answers import Begun, Ended, Hit, KeptDown, Killed
from faultline.faults.kind import FaultCommands, Kind
from faultline.faults.options import FaultCall
from faultline.faults.targets import Target
from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts
from provision.inventory.model import Inventory
from provision.inventory.units import Given, duration
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

KILL = Kind("kill", "kills", loses_data=True, drawn_as="kill")
KILL_WORKER = KILL.short("kill-worker", "worker", drawn_as="kill-worker")
KILL_DRIVER = KILL.short("kill-driver", "driver", drawn_as="kill-driver")
KILL_REDIS = KILL.short("kill-redis", "redis", ends="kill-redis --off", drawn_as="kill-redis")


def kill(request: FaultCall, kind: Kind) -> Result[Killed]:
    def commands(target: Target) -> FaultCommands:
        apply = target.signal("KILL", "$FAULT_BEFORE")
        return FaultCommands("killed by SIGKILL", apply, before=target.process)

    return inject_once(request, kind, commands)


def kill_until_deadline(request: FaultCall) -> Result[KeptDown]:
    def commands(target: Target) -> FaultCommands:
        # An interrupted kill may have left the program paused.
        heal = f"{target.signal('CONT', '$FAULT_BEFORE')}; {target.start}"
        return FaultCommands(
            "killed by SIGKILL and kept down",
            apply=target.halt("--kill"),
            before=target.process,
            heal=heal,
            inherit=True,  # a program that is down has no process
        )

    with LastingInjection(request, lasting_kill()) as fault:
        fault.begin({target: commands(target) for target in fault.targets})
        result = cast("Result[KeptDown]", fault.finish())
        result.answer["killed"] = [
            Hit(host=target.host.name, target=target.name, pid=int(process.split()[0]))
            for target, process in fault.begun.items()
        ]
        return result


def lasting_kill() -> Kind:
    """Return the kind of `kill --for`. Hosts store it as kill, whatever its target."""
    return replace(KILL, ends="start", lasts=True)


def kill_redis(
    request: FaultCall, *, primary: bool, every: Given, off: bool
) -> Result[Killed | Begun | Ended]:
    if off:
        if every is not None or request.for_ is not None or request.random:
            raise UsageError("--off ends the fault: allowed with --host only")
        return end(request, KILL_REDIS)
    if primary and (every is not None or request.host or request.random):
        raise UsageError(
            "--primary: allowed without --host, --random and --every, which stay with one host"
        )
    if every is None:
        if request.for_ is not None:
            raise UsageError("--for: allowed with --every only; without, it is killed once")
        if primary:
            request = request._replace(host=_primary(request.inventory), seed=None)
        return kill(request, KILL_REDIS)
    interval = duration(0.5, 86_400).option("--every", every)

    def commands(target: Target) -> FaultCommands:
        apply = f"process=$({target.process}) && {target.signal('KILL', '$process')}"
        return FaultCommands(f"killed by SIGKILL every {interval:g} s", apply, every=interval)

    return begin(request, KILL_REDIS, commands)


def _primary(inventory: Inventory) -> str:
    """Return the host of the current primary or Raft leader, as the first host to answer names it.

    Raises UsageError if the replication has none, ConnectorError if no host knows it.
    """
    if inventory.redis.replication not in ("wait", "raft"):
        raise UsageError('--primary: allowed with replication = "wait" or "raft" only, in [redis]')
    errors = []
    with Hosts(inventory) as hosts:
        for host in inventory.hosts:
            server = Target(inventory, host, "redis")
            config = f"{server.folder}/etc/wc.json"
            command = server.tool("wc.cli.redis_admin", "primary", "--config", config)
            try:
                return str(json.loads(hosts.connector(host).run(command).stdout)["primary"])
            except ConnectorError as error:
                errors.append(error)
    raise errors[-1]
