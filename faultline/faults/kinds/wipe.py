"""`fab wipe-redis`: kill Redis and delete its files, so that it restarts empty."""

from __future__ import annotations

from faultline.faults.answers import Wiped
from faultline.faults.fault_call import FaultCall
from faultline.faults.injection import Injection
from faultline.faults.kind import FaultPlan, Kind
from faultline.faults.targets import Target
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Result
from provision import stored_results
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.word_count_faults import WipeRedis
from provision.host import server_commands

WIPE_REDIS = Kind("wipe-redis", "stops", "redis", loses_data=True, asks=True)
#: If a wipe is interrupted, its timer kills the paused Redis after this many seconds.
WIPE_SECONDS = 60.0
#: How long to wait for a wiped Redis to respond and load its functions.
READY_SECONDS = 30


def wipe_redis(request: FaultCall, *, yes: bool, force: bool = False) -> Result[Wiped]:
    with Injection(request, WIPE_REDIS, Wiped(wiped=[], dry_run=request.dry_run)) as fault:
        wiping = WipeRedis(user=request.inventory.redis_user)
        plan = FaultPlan("killed by SIGKILL and wiped", wiping)
        orders = {target: fault.order(target, plan, WIPE_SECONDS) for target in fault.targets}
        hosts = [target.host for target in fault.targets]
        names_every_host = bool(request.host) and set(hosts) == set(request.inventory.hosts)
        others = [host for host in request.inventory.redis_hosts if host not in hosts]
        loss, _ = stored_results.last_copies(fault.hosts, hosts, others, save=not request.dry_run)
        is_refused = loss and not (force or names_every_host)
        if is_refused and not request.dry_run:
            raise stored_results.LastCopy(
                f"{loss} Nothing was wiped. {stored_results.advice(request.inventory, others)} To"
                " wipe Redis anyway, add --force."
            )
        recovery = f"{loss}\n{_recovery_source(fault.targets)}".strip()
        if request.dry_run:
            for target, order in orders.items():
                fault.say(f"{target.label}: would be {order.text}")
            fault.say(f"{loss} This requires --force." if is_refused else recovery)
            return fault.result()
        if not yes:
            names = format_list(target.host.name for target in orders)
            warning = (
                f"This deletes all Redis data and saved results on {names}, in memory and on disk."
            )
            request.listener.confirm("wipe-redis", f"{warning}\n{recovery}\nWipe Redis on {names}?")

        def wipe(target: Target) -> int:
            pid, _ = fault.hosts.call(target.host, orders[target])
            fault.hosts.call(target.host, EndFaults(ids=[orders[target].id]))
            # In `wait` and `raft` mode, an empty server depends on the others, which may be down.
            connector = fault.hosts.connector(target.host)
            may_wait = bool(others) and request.inventory.redis.replication in ("wait", "raft")
            if connector.run(_load_functions(target), timeout=90, check=not may_wait).exit_code:
                fault.say(f"{target.label}: waiting for the other servers")
            return int(pid)

        for target, pid in fault.each(wipe, orders).items():
            fault.answer["wiped"].append(target.hit(pid))
            fault.say(f"{target.label}: process {pid} killed, all data deleted, restarted")
        if fault.answer["wiped"]:
            fault.say(recovery)
        return fault.result()


def _load_functions(target: Target) -> str:
    """Return a shell command that waits for Redis to respond and then reloads its functions."""
    admin = f"{target.folder}/env/bin/python -I -m {server_commands.admin(target.inventory)}"
    return f"{admin} load --config {target.folder}/etc/wc.json --wait {READY_SECONDS}"


def _recovery_source(targets: list[Target]) -> str:
    """Return a message that explains how the wiped servers will recover their data."""
    inventory, wiped = targets[0].inventory, {target.host for target in targets}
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
