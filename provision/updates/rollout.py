"""Update the hosts in batches, and wait for their programs to start.

Restarting all Redis servers at once would interrupt every job, and would spread a bad change to
every copy of the data. If the cluster has jobs, its hosts are therefore updated one at a time, like
Ansible's `serial`. The same goes for a user's program that has templates or steps. Hosts that are
down go first, together, because they have nothing to interrupt and the others may need them. In a
new cluster, that is every host.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched, chain

from faultline_common.reporting.formats import format_list, format_not_ready
from provision.agent.programs.ready import AwaitReady, NotReady
from provision.agent.programs.supervisord import short_name
from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts, split_results
from provision.host import layout
from provision.host.facts import Facts
from provision.host.plan import Plan
from provision.host.programs import readiness, start_order
from provision.host.supervisord.progress_deadline import ProgressDeadline
from provision.host.supervisord.supervision import REDIS, STOPPED, WORKERS, supervisorctl
from provision.inventory.schema import Host, Inventory
from provision.step_reporter import Reporter
from provision.stored_results.distribution import Results
from provision.updates import redis_queries
from wc.requests.replica_requests import ListResults

#: How long each request waits for the programs to start, in seconds.
ROUND_SECONDS = 2.0


def batches(plan: Plan, *, has_jobs: bool, changes_links: bool) -> list[list[Host]]:
    """Divide the plan's hosts into batches, which are updated one after another.

    The first batch has the hosts that need no rolling restart. It can be empty.

    `changes_links` means that ports, passwords or certificates change. An updated host then cannot
    connect to a host that has not been updated yet.
    """
    hosts = [host for host in plan.inventory.hosts if host.name in plan.facts]
    single_batch = [hosts]

    running = [host for host in hosts if _is_running(plan.facts[host.name])]
    rolling = _hosts_for_rolling_restart(plan, running, has_jobs=has_jobs)
    if not rolling:
        return single_batch

    if _has_primary(plan.inventory):
        # A rolling restart only works if each restarted server can catch up from the primary.
        if changes_links:
            return single_batch
        primary = _find_primary(plan.cluster, running)
        if not primary:
            return single_batch
        # The primary goes last, so that there is only one failover.
        rolling = sorted(rolling, key=lambda host: host.name == primary)

    first_batch = [host for host in hosts if host not in rolling]
    later_batches = batched(rolling, plan.options.serial or 1, strict=False)
    return [first_batch, *map(list, later_batches)]


def _is_running(facts: Facts) -> bool:
    """Return False if a host's supervisord is down, or if it has a Redis that is down."""
    return facts.programs is not None and facts.programs.get(REDIS) not in (*STOPPED, "BACKOFF")


def _hosts_for_rolling_restart(plan: Plan, running: list[Host], *, has_jobs: bool) -> list[Host]:
    """Return the hosts that must be restarted in turn rather than all at once.

    A rolling restart is needed if the user passed --serial, if one of the plan's rolling programs
    must restart where it is working, or if Redis must restart while the cluster has jobs.
    """
    if not (plan.options.serial or plan.rolling_programs or has_jobs):
        return []

    # A host whose dry run fails is included. Its update will fail too, and stop the rollout there.
    restarts, errors = split_results(plan.cluster.each(plan.rehearse, running))
    restarting = [host for host in running if host.name in errors or restarts[host.name]]
    restarts_redis = any(REDIS in programs for programs in restarts.values())
    if plan.options.serial or (has_jobs and restarts_redis):
        return restarting

    def interrupts_program(host: Host) -> bool:
        facts = plan.facts[host.name]
        working = set(facts.programs or ()).intersection(plan.rolling_programs) - set(
            facts.not_ready
        )
        return host.name in errors or bool(working & restarts[host.name])

    return [host for host in restarting if interrupts_program(host)]


def _has_primary(inventory: Inventory) -> bool:
    return inventory.cluster.counting and inventory.redis.replication in ("wait", "raft")


def _find_primary(cluster: Hosts, hosts: Sequence[Host]) -> str:
    """Return the host in the inventory that has the primary or leader, or "" if there is none."""
    try:
        primary = redis_queries.primary(cluster, hosts)
    except ConnectorError, ValueError:  # a host with damaged code may not reply with JSON
        return ""

    is_in_inventory = any(host.name == primary for host in cluster.inventory.hosts)
    return primary if is_in_inventory else ""


def retire(cluster: Hosts, orphans: Sequence[Host], reporter: Reporter, *, check: bool) -> None:
    """Stop Sentinel and Redis on hosts that have left a `wait` cluster. Their data is kept.

    Otherwise, one of them could be elected primary, and no other host would know about it.
    """
    outcomes = cluster.each(lambda host: _stop_servers(cluster, host, dry_run=check), orphans)
    running_by_host, _errors = split_results(outcomes)

    verb = "Would stop" if check else "Stopped"
    for name, was_running in running_by_host.items():
        if was_running:
            reporter.note(f"{verb} Redis and Sentinel on {name}, which has left the cluster.")


def _stop_servers(cluster: Hosts, host: Host, *, dry_run: bool) -> bool:
    """Stop a host's Sentinel and Redis, and return True if they were running.

    With `dry_run`, nothing is stopped.
    """
    connector = cluster.connector(host)
    control = supervisorctl(cluster.inventory.folder(host))
    run = partial(connector.run, check=False, outside=connector.lacks_network)

    states = run(f"{control} status sentinel {REDIS}").stdout
    if "no such process" in states:  # only hosts in `wait` mode have a Sentinel
        return False

    are_running = "RUNNING" in states
    if are_running and not dry_run:
        run(f"{control} stop sentinel {REDIS}")
    return are_running


def update(plan: Plan, batches: list[list[Host]], results: Results) -> None:
    """Update one batch of hosts after another, and wait until their programs are ready.

    If a host fails, the later batches are skipped.
    """
    if plan.options.check:
        _show_updates(plan, batches, results)
        return

    reporter = plan.reporter
    is_rolling = len(batches) > 1
    waiting_hosts = []  # the user's programs normally start together, after the last batch
    for index, batch in enumerate(batches):
        if index > 0 and _must_stop(batches[index:], reporter):
            break

        reporter.successes(plan.cluster.each(plan.update, batch))
        await_workers(plan, working_hosts(batch, reporter))
        if any(plan.facts[host.name].needs_migration for host in batch if host.name in plan.facts):
            results.survey(ListResults())  # these hosts could not be asked before
        # In a rolling restart, a host must copy the results it lacks before the next one goes down.
        results.catch_up(working_hosts(batch, reporter), plan.restarted, must_succeed=is_rolling)
        waiting_hosts += _finish_batch(plan, batch, index) if is_rolling else batch

    results.await_publication()
    results.await_archives(working_hosts(list(chain(*batches)), reporter))
    if plan.options.awaits_programs:
        _bring_up_programs(plan, waiting_hosts)


def _finish_batch(plan: Plan, batch: list[Host], index: int) -> list[Host]:
    """Bring up the programs that the next batch must wait for, and return the other hosts."""
    is_serial = plan.options.serial > 0
    if index > 0 and (is_serial or plan.rolling_programs):
        # A change that makes programs exit soon after they are ready shows on the first host.
        _bring_up_programs(plan, batch, steady=is_serial or index == 1)
        return []
    if is_serial or not plan.rolling_programs:
        return batch

    # Broken hosts must recover before a working one is touched. New ones may need it first.
    new_hosts = [host for host in batch if host.name in plan.reporter.new_hosts]
    _bring_up_programs(plan, [host for host in batch if host not in new_hosts])
    return new_hosts


def _show_updates(plan: Plan, batches: list[list[Host]], results: Results) -> None:
    """Report what `update` would do."""
    hosts = []
    for batch in batches:
        plan.reporter.successes(plan.cluster.each(plan.update, batch))
        results.note_lacking(working_hosts(batch, plan.reporter))
        hosts += batch

    for host, programs in _announce_programs(plan, hosts).items():
        plan.report_change(host, _action_text(programs))


def working_hosts(hosts: Sequence[Host], reporter: Reporter) -> list[Host]:
    """Return the hosts on which nothing has failed so far."""
    return [host for host in hosts if not reporter.counts[host.name].failed]


def _must_stop(remaining: Sequence[Sequence[Host]], reporter: Reporter) -> bool:
    """Return True if a host has failed, and explain that the `remaining` batches are skipped."""
    failed = [name for name, counts in reporter.counts.items() if counts.failed]
    if not failed:
        return False

    skipped = [host.name for host in chain.from_iterable(remaining)]
    reporter.note(
        f"Stopped before updating {format_list(skipped)}, because {format_list(failed)} failed."
        " Fix the problem and run `fab provision` again. If it cannot affect the other hosts,"
        f" you can continue with `fab provision --limit {','.join(skipped)}`."
    )
    return True


def _bring_up_programs(plan: Plan, hosts: list[Host], *, steady: bool = True) -> None:
    """Let the user's programs on `hosts` start in order, and wait for them to become ready.

    The hosts are handled together, because their programs may depend on each other.
    """
    starting = _announce_programs(plan, hosts)
    errors = start_order.release(plan.cluster, starting, plan.reporter.note)

    released = [host for host in starting if host.name not in errors]
    # `steady` detects programs that daemonize. The programs that run a lab solution never do.
    may_daemonize = any(not program.of_solution for program in plan.inventory.programs)
    steady = steady and may_daemonize
    not_ready, unreachable, advice = readiness.wait(plan.cluster, released, steady=steady)
    errors |= unreachable

    for host, programs in starting.items():
        if host.name in errors:
            plan.reporter.fail(
                host.name, f"Could not {_action_text(programs)}: {errors[host.name]}"
            )
        elif reasons := not_ready.get(host.name):
            plan.reporter.fail(host.name, _failure_text(reasons, advice))
        else:
            plan.report_change(host, _action_text(programs))


def _announce_programs(plan: Plan, hosts: list[Host]) -> dict[Host, list[str]]:
    """Report that the user's programs are starting, and return their names by host.

    A host that has not changed and whose programs were ready is left out, and counts as ok.
    """
    reporter = plan.reporter
    starting = {}
    for host in working_hosts(hosts, reporter):
        counts = reporter.counts[host.name]
        programs = [program.name for program in plan.inventory.programs_of(host)]
        needs_waiting = counts.changed or plan.facts[host.name].not_ready
        if programs and needs_waiting:
            starting[host] = programs
            reporter.step(host.name, "your programs")
            reporter.event(host.name, "begin", _action_text(programs))
        else:
            counts.ok += 1
    return starting


def _action_text(programs: list[str]) -> str:
    return f"bring up {', '.join(programs)}"


def _failure_text(reasons: Mapping[str, str], advice: str) -> str:
    """Explain why some of a host's programs are not ready, with one line for each."""
    lines = [advice] if advice else []
    for program, reason in reasons.items():
        label = f"{program}: " if len(reasons) > 1 else ""
        lines.append(label + format_not_ready(reason))

    explanation = "\n  ".join(lines)
    return f"Could not {_action_text(list(reasons))}: {explanation}"


def await_workers(plan: Plan, hosts: Sequence[Host]) -> None:
    """Wait until the word count's programs are ready on the hosts that have changed."""
    if not plan.inventory.cluster.counting:
        return
    changed = [host for host in hosts if plan.reporter.counts[host.name].changed]
    plan.reporter.successes(plan.cluster.each(partial(_await_host, plan), changed))


def _await_host(plan: Plan, host: Host) -> None:
    """Wait for the word count's programs on one host, for as long as they are making progress.

    A program with an active fault may never become ready. Such a program is not waited for, and is
    only mentioned in a note.
    """
    reporter = plan.reporter
    checks = _word_count_checks(plan, host)
    faulty = _faulty_programs(plan.facts[host.name])
    started = time.monotonic()
    deadline = ProgressDeadline(plan.inventory.cluster.ready_seconds, started)

    reporter.event(host.name, "begin", "starting the workers")
    while True:
        not_ready = plan.cluster.call(host, AwaitReady(checks=checks, seconds=ROUND_SECONDS))
        awaited = _without_programs(not_ready, faulty)
        if not awaited:
            break

        now = time.monotonic()
        deadline.observe(awaited, now)
        if deadline.has_expired(now):
            raise _timeout(not_ready, now - started, is_stalled=deadline.is_stalled(now))

        checks = {name: checks[name] for name in not_ready}  # stop checking the ready programs
        names = ", ".join(short_name(name) for name in not_ready)
        reporter.waiting(host.name, f"starting {names}")

    if not_ready:  # only faulty programs are left
        reasons = _format_reasons(not_ready)
        reporter.note(f"Faults on {host.name} keep programs from being ready ({reasons}).")


def _without_programs(states: Mapping[str, NotReady], short_names: set[str]) -> dict[str, NotReady]:
    return {name: state for name, state in states.items() if short_name(name) not in short_names}


def _faulty_programs(facts: Facts) -> set[str]:
    """Return the programs that an active fault affects without keeping them stopped."""
    return {fault.target for fault in facts.faults if not fault.keeps_down}


def _word_count_checks(plan: Plan, host: Host) -> dict[str, str]:
    """Return the readiness check of each of faultline's own programs, for `AwaitReady`.

    A worker that has just started must pass the "worker" check. The other programs only have to be
    running, so their check is empty.
    """
    user_programs = [program.name for program in plan.inventory.programs_of(host)]
    checks = {}
    for name in layout.program_names(plan.inventory, host):
        if name not in user_programs:
            checks[name] = "worker" if _is_started_worker(plan, host, name) else ""
    return checks


def _is_started_worker(plan: Plan, host: Host, program: str) -> bool:
    """Return True if `program` is a worker that this run has added or restarted."""
    if not program.startswith(f"{WORKERS}:"):
        return False
    if WORKERS in plan.restarted[host.name]:
        return True

    existing_programs = plan.facts[host.name].programs or {}
    return program not in existing_programs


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
        f"{short_name(name)}: {format_not_ready(state.reason)}" for name, state in not_ready.items()
    )
