"""`fab wipe-redis`: kill Redis and delete its files, so that it restarts empty."""

from __future__ import annotations

from functools import partial

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import WipeResult
from faultline.cluster.faults.injection import Injection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Result
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.word_count_faults import WipeRedis
from provision.host import server_commands
from provision.inventory.schema import Host
from provision.stored_results.guard import COPY, EXPORT, Removal, causes, guarding, last_copies

WIPE_REDIS = Kind("wipe-redis", "stops", "redis", loses_data=True, asks=True)
#: If a wipe is interrupted, its timer kills the paused Redis after this many seconds.
WIPE_SECONDS = 60.0
#: How long to wait for a wiped Redis to respond and load its functions.
READY_SECONDS = 30
EFFECT = "killed by SIGKILL and wiped"


def wipe_redis(request: FaultCall, *, yes: bool, force: bool = False) -> Result[WipeResult]:
    with Injection(request, WIPE_REDIS, WipeResult(wiped=[], dry_run=request.dry_run)) as fault:
        hosts = {target.host for target in fault.targets}
        names_every_host = bool(request.host) and hosts == set(request.inventory.hosts)
        force = force or names_every_host
        if request.dry_run:
            _describe(fault, force=force)
            return fault.result()
        if not yes:  # ask before taking the lock, because the answer may take a while
            _confirm(fault, force=force)

        with guarding(fault.hosts, force=force, warn=fault.say) as guard:
            removal = _last_copies(fault, dry_run=False)
            guard.check(removal.risks, "Nothing was wiped.")
            pids = fault.each(partial(_wipe, fault, removal), fault.targets)

        for target in fault.each(partial(_await_restart, fault), pids):
            fault.answer["wiped"].append(target.hit(pids[target]))
            fault.say(f"{target.label}: process {pids[target]} killed, all data deleted, restarted")
        if fault.answer["wiped"]:
            fault.say(_recovery_source(fault.targets))
        return fault.result()


def _other_servers(fault: Injection[WipeResult]) -> list[Host]:
    wiped = {target.host for target in fault.targets}
    return [host for host in fault.hosts.inventory.redis_hosts if host not in wiped]


def _last_copies(fault: Injection[WipeResult], *, dry_run: bool) -> Removal:
    doomed = [target.host for target in fault.targets]
    others = _other_servers(fault)
    remedy = COPY if others else EXPORT
    return last_copies(fault.hosts, doomed, others, remedy=remedy, dry_run=dry_run)


def _describe(fault: Injection[WipeResult], *, force: bool) -> None:
    """Say what the wipe would lose, and how the servers would recover."""
    loss = causes(_last_copies(fault, dry_run=True).risks)
    for target in fault.targets:
        fault.say(f"{target.label}: would be {EFFECT}")
    if loss and not force:
        fault.say(f"{loss} This requires --force.")
    else:
        fault.say(f"{loss}\n{_recovery_source(fault.targets)}".strip())


def _confirm(fault: Injection[WipeResult], *, force: bool) -> None:
    """Ask the user, unless the guard is going to refuse the wipe anyway."""
    risks = _last_copies(fault, dry_run=True).risks
    with guarding(fault.hosts, force=force, warn=lambda _: None, dry_run=True) as guard:
        guard.check(risks, "Nothing was wiped.")
    names = format_list(target.host.name for target in fault.targets)
    lines = [
        f"This deletes all Redis data and saved results on {names}, in memory and on disk.",
        *(risk.cause for risk in risks),
        _recovery_source(fault.targets),
        f"Wipe Redis on {names}?",
    ]
    fault.listener.confirm("wipe-redis", "\n".join(lines))


def _wipe(fault: Injection[WipeResult], removal: Removal, target: Target) -> int:
    """Delete a server's data, and return the ID of the process that was killed."""
    if error := removal.unreachable.get(target.host.name):
        raise error  # the host may be back, but its results have not been checked
    plan = FaultPlan(EFFECT, WipeRedis(user=target.inventory.redis_user))
    order = fault.order(target, plan, WIPE_SECONDS)
    pid, _ = fault.hosts.call(target.host, order)
    fault.hosts.call(target.host, EndFaults(ids=[order.id]))
    return int(pid)


def _await_restart(fault: Injection[WipeResult], target: Target) -> None:
    # In `wait` and `raft` mode, an empty server depends on the others, which may be down.
    mode = target.inventory.redis.replication
    may_wait = mode in ("wait", "raft") and bool(_other_servers(fault))
    connector = fault.hosts.connector(target.host)
    if connector.run(_load_functions(target), timeout=90, check=not may_wait).exit_code:
        fault.say(f"{target.label}: waiting for the other servers")


def _load_functions(target: Target) -> str:
    """Return a shell command that waits for Redis to respond and then reloads its functions."""
    admin = f"{target.folder}/env/bin/python -I -m {server_commands.admin(target.inventory)}"
    return f"{admin} load --config {target.folder}/etc/wc.json --wait {READY_SECONDS}"


def _recovery_source(targets: list[Target]) -> str:
    """Return a message that explains how the wiped servers will recover their data."""
    inventory = targets[0].inventory
    wiped = {target.host for target in targets}
    peers = [host.name for host in inventory.replicas if host not in wiped]
    servers = [host.name for host in inventory.redis_hosts if host not in wiped]
    if servers and server_commands.is_raft(inventory):
        if len(servers) < len(wiped):
            return "Raft has lost its majority. Run `fab provision` to restore the saved results."
        return "The node will rejoin the Raft cluster and copy the data from the other nodes."
    if servers and inventory.redis.replication == "wait":
        return f"The data will be restored from the primary ({format_list(servers, 'or')})."
    if peers and wiped <= set(inventory.replicas):
        return (
            f"The data will be restored from {format_list(peers)}.\n"
            "Any splits that have no other copy will be recounted.\n"
            "If a job uses manual repair, run `fab read-repair` to restore its counts."
        )
    return (
        "No other replica has a copy, so everything will be recounted, provided that the input"
        " files have not changed."
    )
