"""`fab provision`: set up the hosts and start their programs.

It creates any network namespaces, gathers facts from every host, chooses the shared secrets and
applies each host's plan in a separate thread. The hosts are updated in batches (rollout.py), and
receive any results that they lack (stored_results/). An interrupted run can safely be repeated,
and skips the steps that already completed.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from contextlib import nullcontext

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list, format_not_ready
from faultline_common.reporting.result import Listener, Result, reasons
from provision import mode_change, ownership, rollout
from provision.agent.programs.isolation import WARNING
from provision.connect import data_link, placement, rosters
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connect.rosters import Roster
from provision.connectivity import check_ports
from provision.exclusive import cluster_lock, exclusive_hosts
from provision.host import (
    disk_image,
    isolation_prefix,
    namespaces,
    raft_files,
    readiness,
    server_commands,
    start_order,
    steps,
)
from provision.host.facts import Facts, gather, machine_facts
from provision.host.operations import NoOp
from provision.host.plan import Options, Plan, Stage
from provision.host.preconditions import install_packages
from provision.host.secrets import host_tls
from provision.host.secrets.secret_files import Survey, choose_passwords
from provision.host.site import Site
from provision.inventory.inventory_file import InventoryError
from provision.inventory.programs import shell_problems
from provision.inventory.schema import DURABILITY, Host, Inventory
from provision.software import bytecode
from provision.step_reporter import Recap, Reporter
from provision.stored_results.distribution import Results
from provision.stored_results.guard import guarding
from wc.requests.replica_requests import ListResults

SOFTWARE = Stage(install_packages, step=steps.SYSTEM_PACKAGES)


def run(
    inventory: Inventory, hosts: list[Host], options: Options, listener: Listener
) -> Result[Recap]:
    """Provision `hosts`, show the progress and return the recap."""
    if not options.check:
        bytecode.compile_checkout()
    names = [host.name for host in hosts]
    is_brief = not (options.verbose or options.check or options.diff)
    with Reporter(names, listener.out, is_brief=is_brief) as reporter:
        provision(inventory, hosts, options, reporter)
    result = reporter.recap()
    if not (result.failed or options.check) and listener.is_person and reporter.console.is_terminal:
        if inventory.has_word_count:
            listener.say("Next, run `fab start-job` to start counting words.")
        else:
            listener.say("Next, run `fab status` to see your programs.")
    return result


def provision(
    inventory: Inventory, hosts: list[Host], options: Options, reporter: Reporter
) -> None:
    """Provision `hosts`. If a host fails, the error is reported and the other hosts continue.

    Raises a CommandError, such as ProvisionError, if provisioning cannot proceed at all.
    """
    if problems := [f"{inventory.path}: {one}" for one in shell_problems(inventory.programs)]:
        raise InventoryError("\n".join(problems))
    if inventory.cluster.disk and (reason := disk_image.refusal(inventory)):
        raise ProvisionError(reason)
    if reason := server_commands.copy_problem(inventory):
        raise ProvisionError(reason)
    with (
        cluster_lock(inventory.cluster.name),
        Hosts(inventory, may_differ=True) as cluster,
        exclusive_hosts(cluster, hosts),
    ):
        existing = cluster.read_rosters(hosts)
        if not options.take_over:
            ownership.require_ours(inventory, existing)
        _require_free_addresses(inventory, hosts, existing)
        plan = Plan(cluster, options, reporter)
        notes = placement.note(inventory), placement.data_note(inventory)
        for note in filter(None, (*notes, *unused_settings(inventory))):
            reporter.note(note)
        if not options.check:
            data_link.create(inventory)
        if capabilities(inventory).is_local:
            _prepare_machine(plan, hosts[0])
        if capabilities(inventory).has_namespace:
            _create_namespaces(plan, hosts)
        plan.facts = reporter.successes(cluster.each(plan.gather, hosts))
        if plan.facts:
            _update_hosts(plan, hosts)
        if not options.check:
            _note_missing_isolation(plan, hosts)
        check_ports(cluster, plan.facts, reporter, dry_run=options.check)


def _require_free_addresses(
    inventory: Inventory, hosts: list[Host], existing: Mapping[str, Roster]
) -> None:
    """Raise ProvisionError if one of `hosts` would share its address with a host that stays."""
    wanted = {host.address: host.name for host in hosts}
    for name, roster in existing.items():
        address = next((host.address for host in roster.members if host.name == name), "")
        if name in wanted.values() or address not in wanted:
            continue
        remedy = "Run `fab provision` without --limit."
        if name not in (host.name for host in inventory.hosts):
            remedy = (
                f"Remove {name} first with `fab destroy --orphans`, or choose another address. A"
                " host cannot be renamed, because its directory and its jobs refer to it by name."
            )
        raise ProvisionError(
            f"{wanted[address]} cannot have the address {address}, because {name} still uses it."
            f" {remedy}"
        )


def unused_settings(inventory: Inventory) -> Iterator[str]:
    """Yield a warning for each setting that promises durability which Redis will not provide."""
    redis = inventory.redis
    for key, is_set, needed in (
        ("aof_fsync", redis.aof_fsync != "everysec", "aof"),
        ("checkpoint_seconds", redis.checkpoint_seconds != "auto", "checkpoint"),
    ):
        if is_set and redis.durability != needed:
            cause, fix = f'durability = "{redis.durability}"', f' or set durability = "{needed}"'
            if redis.replication in DURABILITY:
                cause, fix = f'replication = "{redis.replication}"', ""
            yield f"[redis] {key} has no effect with {cause}. Remove it{fix}."


def _prepare_machine(plan: Plan, host: Host) -> None:
    """Install missing programs, such as `ip`, on this machine before creating local hosts.

    The progress report lists these changes under `host`.

    Raises ProvisionError if this machine does not meet the requirements, or ConnectorError if a
    command fails.
    """
    connector = plan.cluster.connector(host)
    makes_namespaces = connector.has_namespace and not plan.options.check
    if makes_namespaces and (missing := placement.missing_capabilities()):
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise ProvisionError(
            f"This container is not allowed to create namespaces. Start it with {flags}, or"
            ' set connection = "auto" to run the hosts as plain processes.'
        )
    facts = gather(connector, machine_facts(plan.inventory), outside=True)
    plan.apply(host, [SOFTWARE], facts)


def _create_namespaces(plan: Plan, hosts: list[Host]) -> None:
    changed = namespaces.create(plan.inventory, hosts, check=plan.options.check)
    for host in hosts:
        plan.reporter.step(host.name, "network namespace")
        if host.name in changed:
            plan.report_change(host, "create the namespace")
        else:
            plan.reporter.counts[host.name].ok += 1


def _update_hosts(plan: Plan, selected: list[Host]) -> None:
    """Choose the secrets and the stages of every host that has responded, and roll them out."""
    cluster, inventory, reporter = plan.cluster, plan.inventory, plan.reporter
    others = [h for h in inventory.hosts if inventory.cluster.counting and h not in selected]
    excluded = split_results(cluster.each(plan.gather, others))[0]
    passwords, identities = {}, {}
    if inventory.cluster.counting:
        known = _known_facts(plan, excluded)
        survey = Survey(inventory, known, lambda host, path: cluster.connector(host).get(path))
        passwords = choose_passwords(survey)
        identities = host_tls.plan(survey, [*map(inventory.host, plan.facts)], reporter.note)
        if inventory.redis.replication == "wait":
            _require_one_release(plan, excluded)
        if server_commands.copied_raft_files(inventory) and not plan.options.check:
            _install_raft(plan)
    if not plan.facts:  # installing Redis failed on every host
        return
    orphans = _find_orphans(plan)
    _note_missing_systemd(plan)

    known = _known_facts(plan, excluded)
    provisioned = [host for host in known if known[host].is_provisioned]
    is_new = not provisioned and len(known) == len(inventory.hosts)
    roster = Roster(
        members=inventory.hosts,
        orphans=tuple(orphans),
        settings=rosters.shared_settings(inventory),
        project=ownership.project_of(inventory),
    )
    sites = {}
    for host in known:
        old_roster = cluster.rosters.get(host.name)
        identity = identities.get(host)
        sites[host] = Site(inventory, host, passwords, roster, old_roster, identity, is_new)
    plan.stages = {host.name: site.stages for host, site in sites.items()}
    changes_links = any(sites[host].changes_links(known[host]) for host in provisioned)
    _roll_out(plan, known, orphans, changes_links)


def _roll_out(
    plan: Plan, known: dict[Host, Facts], orphans: list[Host], changes_links: bool
) -> None:
    """Update the hosts. Raises ProvisionError, before changing any, if results could be lost."""
    cluster, inventory, reporter = plan.cluster, plan.inventory, plan.reporter
    options = plan.options
    provisioned = [host for host in known if known[host].is_provisioned]
    sources = [*provisioned, *orphans] if inventory.cluster.counting else []
    extended = inventory.with_hosts(orphans)
    with Hosts(extended, may_differ=True) if orphans else nullcontext(cluster) as everyone:
        if change := mode_change.reason(inventory, known):
            with guarding(
                cluster, force=options.force, warn=reporter.note, dry_run=options.check
            ) as guard:
                results = _find_results(everyone, sources, orphans, reporter)
                mode_change.prepare(plan, change, results, guard)
                _update_batches(plan, [list(inventory.hosts)], results)
            return

        results = _find_results(everyone, sources, orphans, reporter)
        if orphans and inventory.redis.replication == "wait":
            if not options.check:
                results.survey(ListResults(save=True))
            rollout.retire(everyone, orphans, reporter, check=options.check)
        batches = rollout.batches(plan, has_jobs=results.has_jobs, changes_links=changes_links)
        _update_batches(plan, batches, results)


def _find_results(
    cluster: Hosts, sources: list[Host], orphans: list[Host], reporter: Reporter
) -> Results:
    results = Results(cluster, sources, reporter)
    for host in orphans:
        if host.name in results.reports.errors:
            reporter.note(f"Cannot check whether {host.name} has results that the others lack.")
    return results


def _require_one_release(plan: Plan, excluded: dict[str, Facts]) -> None:
    """Raise ProvisionError unless all hosts run the same Redis release.

    The releases must match because a replica cannot load a snapshot from a newer primary, and
    would retry forever. If a host does not have Redis yet, it is installed first.
    """

    def install(host: Host) -> Facts:
        plan.apply(host, [SOFTWARE], plan.facts.pop(host.name))  # a host that fails stays out
        return plan.gather(host)

    if not plan.options.check:
        bare = [plan.inventory.host(name) for name, one in plan.facts.items() if not one.server]
        plan.facts |= plan.reporter.successes(plan.cluster.each(install, bare))
    answers = _known_facts(plan, excluded)
    releases = {host.name: one.server_version for host, one in answers.items() if one.server}
    if len(set(releases.values())) > 1:
        named = ", ".join(f"{name} has {release}" for name, release in releases.items())
        raise ProvisionError(
            f'replication = "wait" requires the same Redis release on all hosts ({named}).'
            " Install the same release everywhere, and set [redis] server to its path."
        )


def _install_raft(plan: Plan) -> None:
    """Install the Raft files on the existing hosts, before any of their servers is stopped.

    Raises ProvisionError if that fails on any host.
    """

    def install(host: Host) -> Facts:
        stage, facts = raft_files.stage(plan.inventory, host), plan.facts[host.name]
        if all(isinstance(action, NoOp) for action in stage.actions(facts)):
            return facts
        plan.apply(host, [stage], facts)
        return plan.gather(host)

    existing = [plan.inventory.host(name) for name, one in plan.facts.items() if one.is_provisioned]
    facts, errors = split_results(plan.cluster.each(install, existing))
    if errors:
        raise ProvisionError(f"{reasons(errors)} No server was stopped.")
    plan.facts |= facts


def _find_orphans(plan: Plan) -> list[Host]:
    """Return the hosts that have left the inventory but may still be running, with a warning."""
    orphans = rosters.orphans(plan.inventory, plan.cluster.rosters)
    for host in orphans:
        plan.reporter.note(
            f"{host.name} ({host.ssh_address}) belongs to this cluster but is no longer in the"
            " inventory. Run `fab destroy --orphans` to remove it."
        )
    return orphans


def _note_missing_systemd(plan: Plan) -> None:
    names = [name for name, facts in plan.facts.items() if not facts.systemd]
    if names and not capabilities(plan.inventory).is_local:
        plan.reporter.note(
            f"systemd is not running on {format_list(names)}, so programs will not restart"
            " after a reboot until you run `fab provision`."
        )


def _update_batches(plan: Plan, batches: list[list[Host]], results: Results) -> None:
    """Update one batch of hosts after another. The first batch has nothing to interrupt."""
    reporter, done = plan.reporter, []
    for number, batch in enumerate(batches):
        if number and not plan.options.check and rollout.must_stop(batches[number:], reporter):
            break
        reporter.successes(plan.cluster.each(plan.update, batch))
        done += batch
        working = [host for host in batch if not reporter.counts[host.name].failed]
        if plan.options.check:
            results.note_lacking(working)
            continue
        rollout.await_workers(plan, working)
        working = [host for host in batch if not reporter.counts[host.name].failed]
        results.catch_up(working, plan.restarted, must_succeed=len(batches) > 1)
        if number and plan.options.serial:
            _await_programs(plan, batch)
            del done[-len(batch) :]
    if not plan.options.check:
        results.await_publication()
    _await_programs(plan, done)


def _await_programs(plan: Plan, updated: list[Host]) -> None:
    """Let the user programs start in order, and wait for them to become ready.

    This runs after all hosts are provisioned, because the programs may depend on each other.
    """
    inventory, reporter, texts = plan.inventory, plan.reporter, {}
    for host in updated:
        tally, programs = reporter.counts[host.name], inventory.programs_of(host)
        if tally.failed:
            continue
        if programs and (tally.changed or plan.facts[host.name].not_ready):
            texts[host] = f"bring up {', '.join(program.name for program in programs)}"
            reporter.step(host.name, "your programs")
            reporter.event(host.name, "begin", texts[host])
        else:
            tally.ok += 1
    hosts = [] if plan.options.check else texts
    starting = {host: [one.name for one in inventory.programs_of(host)] for host in hosts}
    errors = start_order.release(plan.cluster, starting, reporter.note)
    reached = (host for host in hosts if host.name not in errors)
    may_daemonize = not all(program.of_solution for program in inventory.programs)
    reasons, silent, advice = readiness.wait(plan.cluster, reached, steady=may_daemonize)
    errors |= silent
    for host, text in texts.items():
        several = len(inventory.programs_of(host)) > 1
        found = {name: format_not_ready(why) for name, why in reasons.get(host.name, {}).items()}
        failures = [f"{name}: {why}" if several else why for name, why in found.items()]
        if failures and advice:
            failures.insert(0, advice)
        if failure := errors.get(host.name) or "\n  ".join(failures):
            reporter.fail(host.name, f"Could not {text}: {failure}")
        else:
            plan.report_change(host, text)


def _note_missing_isolation(plan: Plan, hosts: list[Host]) -> None:
    """Warn about each namespace that the kernel denies to the user's programs."""

    def warnings(host: Host) -> list[str]:
        command = shlex.join([*isolation_prefix.for_programs(plan.inventory, host), "true"])
        return plan.cluster.connector(host).run(command).stderr.splitlines()

    working = [host for host in hosts if not plan.reporter.counts[host.name].failed]
    results = plan.cluster.each(warnings, filter(plan.inventory.programs_of, working))
    affected: dict[str, list[str]] = {}
    for name, lines in split_results(results)[0].items():
        for line in lines:
            if consequence := line.partition(WARNING)[2]:
                affected.setdefault(consequence, []).append(name)
    for consequence, names in affected.items():
        plan.reporter.note(
            f"Your programs on {format_list(names)} {consequence}. In a container, use the"
            " flags listed in docs/how-to/hosts.md."
        )


def _known_facts(plan: Plan, excluded: dict[str, Facts]) -> dict[Host, Facts]:
    """Return the facts of the plan's hosts and of the hosts outside `--limit`, in order."""
    facts = plan.facts | excluded
    return {host: facts[host.name] for host in plan.inventory.hosts if host.name in facts}
