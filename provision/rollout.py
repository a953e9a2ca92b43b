"""Decide in which order to update the hosts, and wait for each one's programs to start.

Restarting all Redis servers at once would interrupt every job, and would spread a bad change to
every copy of the data. If the cluster has jobs, its hosts are therefore updated one at a time, like
Ansible's `serial`. Hosts that are down go first, together, because they have nothing to interrupt
and the others may need them. In a new cluster, that is every host.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from faultline_common.reporting.formats import format_list, format_not_ready
from provision import redis_queries
from provision.agent.programs.ready import AwaitReady, NotReady
from provision.agent.programs.supervisord import short_name
from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts, split_results
from provision.host import layout
from provision.host.facts import Facts
from provision.host.plan import Plan
from provision.host.progress_deadline import ProgressDeadline
from provision.host.supervision import REDIS, STOPPED, WORKERS, supervisorctl
from provision.inventory.schema import Host
from provision.step_reporter import Reporter

#: How long each request waits for the programs to start, in seconds.
ROUND_SECONDS = 2.0


def batches(plan: Plan, *, has_jobs: bool, changes_links: bool) -> list[list[Host]]:
    """Divide the plan's hosts into batches, which are updated one after another.

    The first batch has the hosts that need no rolling restart, and can be empty. `changes_links`
    means that updated hosts cannot connect to the others.
    """
    inventory, facts, size = plan.inventory, plan.facts, plan.options.serial
    hosts = [host for host in inventory.hosts if host.name in facts]
    running = [host for host in hosts if _is_running(facts[host.name])]
    if not (running and (size or has_jobs)):
        return [hosts]
    restarts, failed = split_results(plan.cluster.each(plan.rehearse, running))
    if not size and not any(REDIS in names for names in restarts.values()):
        return [hosts]
    # If the dry run fails, so will the real one, and the rollout stops at that host.
    later = [host for host in running if host.name in failed or restarts[host.name]]
    if inventory.cluster.counting and inventory.redis.replication in ("wait", "raft"):
        if changes_links or not (primary := _primary(plan.cluster, running)):
            return [hosts]  # no host could catch up before the others have been updated
        later.sort(key=lambda host: host.name == primary)  # so that there is only one failover
    size = size or 1
    first = [host for host in hosts if host not in later]
    return [first, *(later[start : start + size] for start in range(0, len(later), size))]


def _is_running(facts: Facts) -> bool:
    """Return False if a host's supervisord is down, or if it has a Redis that is down."""
    return facts.programs is not None and facts.programs.get(REDIS) not in (*STOPPED, "BACKOFF")


def _primary(cluster: Hosts, hosts: Sequence[Host]) -> str:
    """Return the host in the inventory that has the primary or leader, or "" if there is none."""
    with suppress(ConnectorError, ValueError):  # damaged code may not reply at all
        name = redis_queries.primary(cluster, hosts)
        return name if name in (host.name for host in cluster.inventory.hosts) else ""
    return ""


def retire(cluster: Hosts, orphans: Sequence[Host], reporter: Reporter, *, check: bool) -> None:
    """Stop Sentinel and Redis on hosts that have left a `wait` cluster. Their data is kept.

    Otherwise, one of them could be elected primary, and no other host would know about it.
    """

    def stop(host: Host) -> bool:
        connector, control = cluster.connector(host), supervisorctl(cluster.inventory.folder(host))
        run = partial(connector.run, check=False, outside=connector.lacks_network)
        states = run(f"{control} status sentinel {REDIS}").stdout
        if (is_running := "RUNNING" in states and "no such process" not in states) and not check:
            run(f"{control} stop sentinel {REDIS}")
        return is_running

    for name, was_running in cluster.each(stop, orphans).items():
        if was_running is True:
            verb = "Would stop" if check else "Stopped"
            reporter.note(f"{verb} Redis and Sentinel on {name}, which has left the cluster.")


def must_stop(remaining: Sequence[Sequence[Host]], reporter: Reporter) -> bool:
    """Return True if a host has failed, and explain that the `remaining` batches are skipped."""
    if failed := [name for name, counts in reporter.counts.items() if counts.failed]:
        names = [host.name for batch in remaining for host in batch]
        reporter.note(
            f"Stopped before updating {format_list(names)}, because {format_list(failed)} failed."
            " Fix the problem and run `fab provision` again, or continue with"
            f" `fab provision --limit {','.join(names)}`."
        )
    return bool(failed)


def await_workers(plan: Plan, hosts: Sequence[Host]) -> None:
    """Wait until the word count's programs are ready on the hosts that have changed."""
    if not plan.inventory.cluster.counting:
        return
    changed = [host for host in hosts if plan.reporter.counts[host.name].changed]
    plan.reporter.successes(plan.cluster.each(partial(_await_host, plan), changed))


def _await_host(plan: Plan, host: Host) -> None:
    """Wait for the word count's programs on one host, for as long as they are making progress.

    A program that is the target of a fault may never become ready, so it only gets a note.
    """
    reporter = plan.reporter
    checks = _word_count_checks(plan, host)
    faults = plan.facts[host.name].faults
    faulty = {fault["target"] for fault in faults if not fault["keeps_down"]}
    started = time.monotonic()
    deadline = ProgressDeadline(plan.inventory.cluster.ready_seconds, started)

    reporter.event(host.name, "begin", "starting the workers")
    while True:
        not_ready = plan.cluster.call(host, AwaitReady(checks=checks, seconds=ROUND_SECONDS))
        awaited = {name: why for name, why in not_ready.items() if short_name(name) not in faulty}
        if not awaited:
            break
        now = time.monotonic()
        deadline.observe(awaited, now)
        if deadline.has_expired(now):
            raise _timeout(not_ready, now - started, is_stalled=deadline.is_stalled(now))
        checks = {name: checks[name] for name in not_ready}
        reporter.waiting(host.name, f"starting {', '.join(map(short_name, checks))}")

    if not_ready:
        reasons = _format_reasons(not_ready)
        reporter.note(f"Faults on {host.name} keep programs from being ready ({reasons}).")


def _word_count_checks(plan: Plan, host: Host) -> dict[str, str]:
    """Return the readiness checks for faultline's own programs, in `AwaitReady` format."""
    user_programs = [program.name for program in plan.inventory.programs_of(host)]
    names = layout.program_names(plan.inventory, host)
    checks = {name: "" for name in names if name not in user_programs}

    started_workers = [name for name in checks if name.startswith(f"{WORKERS}:")]
    if WORKERS not in plan.restarted[host.name]:
        existing = plan.facts[host.name].programs or {}
        started_workers = [name for name in started_workers if name not in existing]
    return checks | dict.fromkeys(started_workers, "worker")


def _timeout(
    not_ready: Mapping[str, NotReady], seconds: float, *, is_stalled: bool
) -> ConnectorError:
    state = "are making no progress" if is_stalled else "are still busy"
    return ConnectorError(
        f"Some programs are not ready after {seconds:.0f} s, and {state}"
        f" ({_format_reasons(not_ready)}). Run `fab logs` to see why, or increase ready_seconds"
        " under [cluster]."
    )


def _format_reasons(not_ready: Mapping[str, NotReady]) -> str:
    return "; ".join(
        f"{short_name(name)}: {format_not_ready(why['reason'])}" for name, why in not_ready.items()
    )
