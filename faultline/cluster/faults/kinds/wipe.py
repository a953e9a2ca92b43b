"""`fab wipe-redis`: kill Redis and delete its files, so that it restarts empty."""

from __future__ import annotations

from functools import partial

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import WipeResult
from faultline.cluster.faults.injection import Injection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target, hosts_of
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Result
from provision.agent.faults.engine import EndFaults
from provision.agent.faults.word_count_faults import WipeRedis
from provision.agent.traits import Trait
from provision.connect.writable_disks import longest_stall
from provision.host.probes import server_commands
from provision.inventory.schema import Host
from provision.stored_results.guard import COPY, EXPORT, Removal, causes, guarding, last_copies

WIPE_REDIS = Kind(
    name="wipe-redis",
    traits=(Trait.KILLS, Trait.RESTARTS, Trait.DELETES_DATA),
    program="redis",
    asks=True,
)

#: If a wipe is interrupted, its timer kills the paused Redis after this many seconds.
WIPE_SECONDS = 60.0
#: How long a host waits for its wiped Redis to respond and load its functions.
READY_SECONDS = 30
#: How long we wait for the host to do that.
READY_TIMEOUT_SECONDS = 90
WIPED = "killed by SIGKILL and wiped"
NOTHING_WIPED = "Nothing was wiped."

WipeInjection = Injection[WipeResult]


def wipe_redis(call: FaultCall, *, yes: bool, force: bool = False) -> Result[WipeResult]:
    """Wipe the selected Redis servers, after asking for confirmation unless `yes` is set.

    Refuse to delete the last copy of a result, unless `force` is set or --host names every host.
    """
    with Injection(call, WIPE_REDIS, WipeResult(wiped=[], dry_run=call.dry_run)) as injection:
        wiped_hosts = set(hosts_of(injection.targets))
        names_every_host = bool(call.host) and wiped_hosts == set(call.inventory.hosts)
        may_lose_results = force or names_every_host

        if call.dry_run:
            _show_dry_run(injection, force=may_lose_results)
            return injection.result()
        if not yes:  # ask before `guarding` takes its lock, because the answer may take a while
            _confirm(injection, force=may_lose_results)

        with guarding(injection.hosts, force=may_lose_results, warn=injection.say) as guard:
            removal = _find_last_copies(injection, dry_run=False)
            guard.check(removal.risks, NOTHING_WIPED)
            killed_pids = injection.for_each(partial(_wipe, injection, removal), injection.targets)

        _report_restarts(injection, killed_pids)
        return injection.result()


def _surviving_servers(targets: list[Target]) -> list[Host]:
    """Return the Redis hosts that are not being wiped."""
    wiped_hosts = hosts_of(targets)
    return [host for host in targets[0].inventory.redis_hosts if host not in wiped_hosts]


def _find_last_copies(injection: WipeInjection, *, dry_run: bool) -> Removal:
    """Find the results that only exist on the servers that are about to be wiped."""
    wiped_hosts = hosts_of(injection.targets)
    survivors = _surviving_servers(injection.targets)
    remedy = COPY if survivors else EXPORT
    return last_copies(injection.hosts, wiped_hosts, survivors, remedy=remedy, dry_run=dry_run)


def _show_dry_run(injection: WipeInjection, *, force: bool) -> None:
    """Say what the wipe would lose, and how the servers would recover."""
    losses = causes(_find_last_copies(injection, dry_run=True).risks)
    for target in injection.targets:
        injection.say(f"{target.label}: would be {WIPED}")

    if not losses:
        injection.say(_explain_recovery(injection.targets))
    elif force:
        injection.say(f"{losses}\n{_explain_recovery(injection.targets)}")
    else:
        injection.say(f"{losses} This requires --force.")


def _confirm(injection: WipeInjection, *, force: bool) -> None:
    """Tell the user what the wipe will delete, and ask for confirmation."""
    risks = _find_last_copies(injection, dry_run=True).risks

    # If the guard is going to refuse the wipe, let it raise now, before the user has to answer.
    with guarding(injection.hosts, force=force, warn=lambda _: None, dry_run=True) as guard:
        guard.check(risks, NOTHING_WIPED)

    host_names = format_list(target.host.name for target in injection.targets)
    lines = [
        f"This deletes all Redis data and saved results on {host_names}, in memory and on disk.",
        *(risk.cause for risk in risks),
        _explain_recovery(injection.targets),
        f"Wipe Redis on {host_names}?",
    ]
    injection.listener.confirm("wipe-redis", "\n".join(lines))


def _wipe(injection: WipeInjection, removal: Removal, target: Target) -> int:
    """Delete a server's data, and return the ID of the process that was killed."""
    if error := removal.unreachable.get(target.host.name):
        raise error  # the host may be back, but its results have not been checked

    # The wipe is a timed fault only so that its timer can take over if it is interrupted.
    plan = FaultPlan(WIPED, WipeRedis(user=target.inventory.redis_user))
    request = injection.build_request(target, plan, WIPE_SECONDS)
    pid, _start_time = injection.hosts.call(target.host, request)
    injection.hosts.call(target.host, EndFaults(ids=[request.id]))
    return int(pid)


def _report_restarts(injection: WipeInjection, killed_pids: dict[Target, int]) -> None:
    """Wait for the wiped servers to restart, and say how they will recover their data."""
    restarted_targets = injection.for_each(partial(_await_restart, injection), killed_pids)
    for target in restarted_targets:
        pid = killed_pids[target]
        injection.answer["wiped"].append(target.hit(pid))
        injection.say(f"{target.label}: process {pid} killed, all data deleted, restarted")

    if restarted_targets:
        injection.say(_explain_recovery(injection.targets))


def _await_restart(injection: WipeInjection, target: Target) -> None:
    """Wait for a wiped Redis to respond, and reload its functions.

    In `wait` and `raft` mode, an empty server depends on the surviving servers, which may be down.
    A failure then only causes a message. In all other cases, it raises an error.
    """
    if longest_stall(injection.hosts, target.host):
        injection.say(f"{target.label}: may not respond until its disk is no longer stalled")
        return

    mode = target.inventory.redis.replication
    has_survivors = bool(_surviving_servers(injection.targets))
    depends_on_others = has_survivors and mode in ("wait", "raft")

    admin = f"{target.folder}/env/bin/python -I -m {server_commands.admin(target.inventory)}"
    command = f"{admin} load --config {target.folder}/etc/wc.json --wait {READY_SECONDS}"
    connector = injection.hosts.connector(target.host)
    result = connector.run(command, timeout=READY_TIMEOUT_SECONDS, check=not depends_on_others)
    if result.exit_code != 0:
        injection.say(f"{target.label}: waiting for the other servers")


def _explain_recovery(targets: list[Target]) -> str:
    """Return a message that explains how the wiped servers will recover their data."""
    inventory = targets[0].inventory
    wiped_hosts = hosts_of(targets)
    survivors = [host.name for host in _surviving_servers(targets)]

    if survivors and server_commands.is_raft(inventory):
        if len(survivors) < len(wiped_hosts):
            return "Raft has lost its majority. Run `fab provision` to restore the saved results."
        return "The node will rejoin the Raft cluster and copy the data from the other nodes."

    if survivors and inventory.redis.replication == "wait":
        return f"The data will be restored from the primary ({format_list(survivors, 'or')})."

    other_replicas = [host.name for host in inventory.replicas if host not in wiped_hosts]
    wipes_only_replicas = all(host in inventory.replicas for host in wiped_hosts)
    if other_replicas and wipes_only_replicas:
        return (
            f"The data will be restored from {format_list(other_replicas)}.\n"
            "Any splits that have no other copy will be recounted.\n"
            "If a job uses manual repair, run `fab read-repair` to restore its counts."
        )

    return (
        "No other replica has a copy, so everything will be recounted, provided that the input"
        " files have not changed."
    )
