"""`fab provision`: set up the hosts and start their programs.

It creates any network namespaces, gathers facts from every host, chooses the shared secrets and
applies each host's plan in a separate thread. The hosts are updated in batches (updates/), and
receive any results that they lack (stored_results/). An interrupted run can safely be repeated,
and skips the steps that already completed.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import chain

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_migrations import FORMAT
from provision.agent.programs.isolation import WARNING
from provision.clusters import ownership
from provision.clusters.exclusive import cluster_lock, exclusive_hosts
from provision.connect import data_link, placement, rosters
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connect.rosters import Roster
from provision.host import namespaces, operations, steps
from provision.host.facts import Facts, gather_with_shell, machine_facts, product
from provision.host.installation import disk_image, raft_files
from provision.host.installation.preconditions import check_placement, install_packages
from provision.host.operations import NoOp
from provision.host.plan import Options, Plan, Stage, in_any_state
from provision.host.probes import server_commands
from provision.host.programs import isolation_prefix, runtimes, shared_ports
from provision.host.roles.user_programs_role import UserSoftware
from provision.host.secrets import host_tls
from provision.host.secrets.secret_files import Identity, Key, Survey, choose_passwords
from provision.host.site import Site
from provision.inventory.inventory_file import reject_shell_syntax
from provision.inventory.schema import DURABILITY, Host, Inventory, RedisSettings
from provision.software import bytecode
from provision.step_reporter import Recap, Reporter
from provision.stored_results.distribution import Results
from provision.stored_results.guard import Guard, guarding
from provision.updates import mode_change, rollout
from provision.updates.connectivity import check_ports
from wc.requests.replica_requests import ListResults

SOFTWARE = Stage(install_packages, step=steps.SYSTEM_PACKAGES)


@dataclass(frozen=True)
class _Secrets:
    """The password of each Redis user, and the TLS keys and certificates of each host."""

    passwords: Mapping[str, Key] = field(default_factory=dict)
    identities: Mapping[Host, Identity] = field(default_factory=dict)


def run(
    inventory: Inventory, hosts: list[Host], options: Options, listener: Listener
) -> Result[Recap]:
    """Provision `hosts`, show the progress and return the recap."""
    if not options.check:
        bytecode.compile_checkout()

    names = [host.name for host in hosts]
    lists_every_change = options.verbose or options.check or options.diff
    with Reporter(names, listener.out, is_brief=not lists_every_change) as reporter:
        provision(inventory, hosts, options, reporter)
    recap = reporter.recap()

    is_provisioned = not recap.failed and not options.check
    is_interactive = listener.is_person and reporter.console.is_terminal
    if is_provisioned and is_interactive:
        listener.say(_next_step(inventory))
    return recap


def _next_step(inventory: Inventory) -> str:
    if inventory.has_word_count:
        return "Next, run `fab start-job` to start counting words."
    return "Next, run `fab status` to see your programs."


def provision(
    inventory: Inventory, hosts: list[Host], options: Options, reporter: Reporter
) -> None:
    """Provision `hosts`. If a host fails, the error is reported and the other hosts continue.

    Raises a CommandError, such as ProvisionError, if provisioning cannot proceed at all.
    """
    _require_usable_settings(inventory)
    software = UserSoftware(inventory, hosts, force=options.force)

    with (
        cluster_lock(inventory.cluster.name),
        in_any_state(inventory) as cluster,
        exclusive_hosts(cluster, hosts),
    ):
        existing_rosters = cluster.read_rosters(hosts)
        if not options.take_over:
            ownership.require_ours(inventory, existing_rosters)
        _require_free_addresses(inventory, hosts, existing_rosters)
        _note_surprising_settings(inventory, reporter)

        plan = Plan(cluster, options, reporter)
        plan.rolling_programs = software.rolling_programs
        _create_local_hosts(plan, hosts)

        plan.facts = reporter.successes(cluster.each(partial(_first_facts, plan), hosts))
        _require_known_formats(plan)
        if plan.facts:
            _update_hosts(plan, hosts, software)

        if not options.check:
            _reject_shared_servers(plan, hosts)
            if not inventory.cluster.is_copy:  # the original has the same warnings
                _note_missing_isolation(plan, hosts)
                _note_unexpected_runtimes(plan)
        elif any(facts.needs_migration for facts in plan.facts.values()):
            return  # such a host cannot test its links
        check_ports(cluster, plan.facts, reporter, dry_run=options.check)


def _require_usable_settings(inventory: Inventory) -> None:
    """Reject the settings that only matter to provisioning, and so pass when they are loaded."""
    reject_shell_syntax(inventory)
    if inventory.cluster.disk and (reason := disk_image.refusal(inventory)):
        raise ProvisionError(reason)
    if reason := server_commands.copy_problem(inventory):
        raise ProvisionError(reason)


def _require_free_addresses(
    inventory: Inventory, hosts: list[Host], existing_rosters: Mapping[str, Roster]
) -> None:
    """Raise ProvisionError if one of `hosts` wants an address that another host still uses."""
    selected_names = {host.name for host in hosts}
    claimants = {host.address: host.name for host in hosts}

    for name, roster in existing_rosters.items():
        if name in selected_names:  # this run replaces the host's old address
            continue

        address = next((host.address for host in roster.members if host.name == name), "")
        if address in claimants:
            raise ProvisionError(
                f"{claimants[address]} cannot have the address {address}, because {name} still"
                f" uses it. {_how_to_free_address(inventory, name)}"
            )


def _how_to_free_address(inventory: Inventory, name: str) -> str:
    if any(host.name == name for host in inventory.hosts):
        return "Run `fab provision` without --limit."
    return (
        f"Remove {name} first with `fab destroy --orphans`, or choose another address. A"
        " host cannot be renamed, because its directory and its jobs refer to it by name."
    )


def _note_surprising_settings(inventory: Inventory, reporter: Reporter) -> None:
    notes = [placement.note(inventory), placement.data_note(inventory), *unused_settings(inventory)]
    for note in notes:
        if note:
            reporter.note(note)


def unused_settings(inventory: Inventory) -> Iterator[str]:
    """Yield a warning for each setting that promises durability which Redis will not provide."""
    redis = inventory.redis
    if redis.aof_fsync != "everysec" and redis.durability != "aof":
        yield _has_no_effect("aof_fsync", redis, needed_durability="aof")
    if redis.checkpoint_seconds != "auto" and redis.durability != "checkpoint":
        yield _has_no_effect("checkpoint_seconds", redis, needed_durability="checkpoint")


def _has_no_effect(key: str, redis: RedisSettings, needed_durability: str) -> str:
    if redis.replication in DURABILITY:  # the mode dictates the durability
        return f'[redis] {key} has no effect with replication = "{redis.replication}". Remove it.'
    return (
        f'[redis] {key} has no effect with durability = "{redis.durability}". Remove it or set'
        f' durability = "{needed_durability}".'
    )


def _create_local_hosts(plan: Plan, hosts: list[Host]) -> None:
    """Prepare this machine and create the hosts' networks on it. SSH hosts need none of this."""
    inventory = plan.inventory
    if not plan.options.check:
        data_link.create(inventory)
    if capabilities(inventory).is_local:
        _prepare_machine(plan, hosts)
    if capabilities(inventory).has_namespace:
        _create_namespaces(plan, hosts)


def _prepare_machine(plan: Plan, hosts: list[Host]) -> None:
    """Install missing programs, such as `ip`, on this machine before creating local hosts.

    The progress report lists these changes under the first host.

    Raises ProvisionError if this machine does not meet the requirements, or ConnectorError if a
    command fails.
    """
    connector = plan.cluster.connector(hosts[0])
    makes_namespaces = connector.has_namespace and not plan.options.check
    if makes_namespaces and (missing := placement.missing_capabilities()):
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise ProvisionError(
            f"This container is not allowed to create namespaces. Start it with {flags}, or"
            ' set connection = "auto" to run the hosts as plain processes.'
        )

    facts = gather_with_shell(connector, machine_facts(plan.inventory), outside=True)
    names = plan.inventory.packages_of(hosts)
    check_packages = Stage(partial(operations.debian_packages, names=names, may_install=False))
    plan.apply(hosts[0], [check_packages, SOFTWARE], facts)


def _create_namespaces(plan: Plan, hosts: list[Host]) -> None:
    changed = namespaces.create(plan.inventory, hosts, check=plan.options.check)
    for host in hosts:
        plan.reporter.step(host.name, "network namespace")
        if host.name in changed:
            plan.report_change(host, "create the namespace")
        else:
            plan.reporter.counts[host.name].ok += 1


def _first_facts(plan: Plan, host: Host) -> Facts:
    """Return a host's facts. If it has no Python, install that first, so that they are complete."""
    facts = plan.gather(host)
    if facts.python or plan.options.check:
        return facts

    check_placement(facts, plan.inventory, host)
    plan.apply(host, [SOFTWARE], facts)
    return plan.gather(host)


def _require_known_formats(plan: Plan) -> None:
    for name, facts in plan.facts.items():
        if facts.format > FORMAT:
            raise rosters.OtherVersion(f"{name} {rosters.NEWER_VERSION} Nothing was changed.")


def _update_hosts(plan: Plan, selected: list[Host], software: UserSoftware) -> None:
    """Work out the desired state of every host that has responded, and roll it out.

    If results could be lost, raise ProvisionError instead of updating the hosts.
    """
    if plan.inventory.cluster.counting:
        facts_outside_limit = _gather_outside_limit(plan, selected)
        secrets = _choose_secrets(plan, facts_outside_limit)
        _install_servers(plan, facts_outside_limit)
    elif plan.inventory.solution.lab:
        facts_outside_limit = _gather_outside_limit(plan, selected)
        secrets = _Secrets(choose_passwords(_survey(plan, facts_outside_limit)))
    else:  # the cluster has no Redis, so the hosts share no passwords or certificates
        facts_outside_limit = {}
        secrets = _Secrets()

    if not plan.facts:  # installing Redis failed on every host
        return

    orphans = _find_orphans(plan)
    _note_missing_systemd(plan)

    facts = _facts_by_host(plan, facts_outside_limit)
    provisioned = _provisioned(facts)
    sites = _desired_states(plan, facts, secrets, orphans, software)
    plan.stages = {host.name: site.stages for host, site in sites.items()}
    _require_possible_migration(plan, facts_outside_limit)

    # New ports, passwords or certificates cut the links between updated hosts and the others.
    changes_links = any(sites[host].changes_links(facts[host]) for host in provisioned)

    with _also_connected_to(orphans, plan.cluster) as all_hosts:
        if change := mode_change.reason(plan.inventory, facts):
            # The servers must be emptied, so all hosts are updated in a single batch.
            with _guarding_results(plan) as guard:
                results = _find_results(plan, all_hosts, provisioned, orphans)
                mode_change.prepare(plan, change, results, guard)
                rollout.update(plan, [list(plan.inventory.hosts)], results)
            return

        results = _find_results(plan, all_hosts, provisioned, orphans)
        if orphans and plan.inventory.redis.replication == "wait":
            _retire_orphans(plan, all_hosts, orphans, results)

        batches = rollout.batches(plan, has_jobs=results.has_jobs, changes_links=changes_links)
        rollout.update(plan, batches, results)


def _require_possible_migration(plan: Plan, facts_outside_limit: dict[str, Facts]) -> None:
    """Raise ProvisionError unless the hosts that a migration stops can be started again."""
    migrating = [host for host in plan.hosts if plan.facts[host.name].needs_migration]
    left_out = [name for name, facts in facts_outside_limit.items() if facts.needs_migration]
    if migrating and left_out:
        raise ProvisionError(
            f"The hosts must be migrated together, but --limit leaves out {format_list(left_out)}."
            " Run `fab provision` without --limit."
        )

    _, errors = split_results(plan.cluster.each(plan.rehearse, migrating))
    if errors:
        raise ProvisionError(f"{reasons(errors)} No host was stopped.")


def _gather_outside_limit(plan: Plan, selected: list[Host]) -> dict[str, Facts]:
    """Return the facts of the reachable hosts that `--limit` leaves out.

    The selected hosts must agree with them on the passwords, certificates and Redis release.
    """
    excluded = [host for host in plan.inventory.hosts if host not in selected]
    facts, _errors = split_results(plan.cluster.each(plan.gather, excluded))
    # A host without Python cannot say what it has, so it counts as unreachable.
    return {name: host_facts for name, host_facts in facts.items() if host_facts.python}


def _facts_by_host(plan: Plan, facts_outside_limit: dict[str, Facts]) -> dict[Host, Facts]:
    """Return the facts of the plan's hosts and of the hosts outside `--limit`, in order."""
    facts = plan.facts | facts_outside_limit
    return {host: facts[host.name] for host in plan.inventory.hosts if host.name in facts}


def _provisioned(facts: Mapping[Host, Facts]) -> list[Host]:
    """Return the hosts that have been provisioned before."""
    return [host for host, host_facts in facts.items() if host_facts.is_provisioned]


def _survey(plan: Plan, facts_outside_limit: dict[str, Facts]) -> Survey:
    def read_file(host: Host, path: str) -> bytes:
        return plan.cluster.connector(host).get(path)

    return Survey(plan.inventory, _facts_by_host(plan, facts_outside_limit), read_file)


def _choose_secrets(plan: Plan, facts_outside_limit: dict[str, Facts]) -> _Secrets:
    """Reuse the passwords and certificates that the hosts have, and create any that are missing."""
    survey = _survey(plan, facts_outside_limit)
    passwords = choose_passwords(survey)
    identities = host_tls.plan(survey, plan.hosts, plan.reporter.note)
    return _Secrets(passwords, identities)


def _install_servers(plan: Plan, facts_outside_limit: dict[str, Facts]) -> None:
    """Make sure that the replication mode has suitable servers, before any server is stopped."""
    is_dry_run = plan.options.check
    if plan.inventory.redis.replication == "wait":
        if not is_dry_run:
            _install_redis(plan)
        _require_one_release(_facts_by_host(plan, facts_outside_limit))

    if server_commands.copied_raft_files(plan.inventory) and not is_dry_run:
        _install_raft(plan)


def _install_redis(plan: Plan) -> None:
    """Install Redis on the hosts that lack it. A host where that fails drops out of the plan."""

    def install(host: Host) -> Facts:
        plan.apply(host, [SOFTWARE], plan.facts[host.name])
        return plan.gather(host)

    hosts = [plan.inventory.host(name) for name, facts in plan.facts.items() if not facts.server]
    new_facts = plan.reporter.successes(plan.cluster.each(install, hosts))

    # Only the hosts where the installation succeeded have new facts, and return to the plan.
    for host in hosts:
        del plan.facts[host.name]
    plan.facts |= new_facts


def _require_one_release(facts: Mapping[Host, Facts]) -> None:
    """Raise ProvisionError unless all hosts that have Redis run the same release.

    The releases must match because a replica cannot load a snapshot from a newer primary, and
    would retry forever.
    """
    with_redis = [host for host in facts if facts[host].server]
    releases = {host.name: product(facts[host].server_banner) for host in with_redis}
    if len(set(releases.values())) > 1:
        listing = ", ".join(f"{name} has {release}" for name, release in releases.items())
        raise ProvisionError(
            f'replication = "wait" requires the same Redis release on all hosts ({listing}).'
            " Install the same release everywhere, and set [redis] server to its path."
        )


def _install_raft(plan: Plan) -> None:
    """Install the Raft files on the existing hosts, before any of their servers is stopped.

    Raises ProvisionError if that fails on any host.
    """

    def install(host: Host) -> Facts:
        stage = raft_files.stage(plan.inventory, host)
        facts = plan.facts[host.name]
        is_installed = all(isinstance(action, NoOp) for action in stage.actions(facts))
        if is_installed:
            return facts

        plan.apply(host, [stage], facts)
        return plan.gather(host)

    facts_by_host = {plan.inventory.host(name): facts for name, facts in plan.facts.items()}
    existing = _provisioned(facts_by_host)
    new_facts, errors = split_results(plan.cluster.each(install, existing))
    if errors:
        raise ProvisionError(f"{reasons(errors)} No server was stopped.")
    plan.facts |= new_facts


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


def _desired_states(
    plan: Plan,
    facts: Mapping[Host, Facts],
    secrets: _Secrets,
    orphans: list[Host],
    software: UserSoftware,
) -> dict[Host, Site]:
    """Describe how each host in `facts` should be set up."""
    inventory = plan.inventory
    roster = Roster(
        members=inventory.hosts,
        orphans=tuple(orphans),
        settings=rosters.shared_settings(inventory),
        project=ownership.project_of(software.project),
    )
    have_all_responded = len(facts) == len(inventory.hosts)
    is_new_cluster = have_all_responded and not _provisioned(facts)

    sites = {}
    for host in facts:
        sites[host] = Site(
            inventory,
            host,
            secrets.passwords,
            roster,
            old_roster=plan.cluster.rosters.get(host.name),
            identity=secrets.identities.get(host),
            is_new_cluster=is_new_cluster,
            software=software,
            ask=partial(plan.ask, host),
        )
    return sites


def _retire_orphans(plan: Plan, all_hosts: Hosts, orphans: list[Host], results: Results) -> None:
    """Have the hosts save their results while the orphans' Redis still runs, and then stop it."""
    if not plan.options.check:
        results.survey(ListResults(save=True))
    rollout.retire(all_hosts, orphans, plan.reporter, check=plan.options.check)


def _also_connected_to(orphans: list[Host], cluster: Hosts) -> AbstractContextManager[Hosts]:
    """Return connections to the cluster's hosts and to its orphans, which may have results."""
    if not orphans:
        return nullcontext(cluster)
    return in_any_state(cluster.inventory.with_hosts(orphans))


def _guarding_results(plan: Plan) -> AbstractContextManager[Guard]:
    options = plan.options
    return guarding(
        plan.cluster, force=options.force, warn=plan.reporter.note, dry_run=options.check
    )


def _find_results(
    plan: Plan, all_hosts: Hosts, provisioned: list[Host], orphans: list[Host]
) -> Results:
    """Ask the provisioned hosts and the orphans which results they have."""
    sources = [*provisioned, *orphans] if plan.inventory.cluster.counting else []
    results = Results(all_hosts, sources, plan.reporter)

    for host in orphans:
        if host.name in results.reports.errors:
            plan.reporter.note(
                f"Cannot check whether {host.name} has results that the others lack."
            )
    return results


def _reject_shared_servers(plan: Plan, hosts: list[Host]) -> None:
    for host in rollout.working_hosts(hosts, plan.reporter):
        if problem := shared_ports.problem(plan.inventory, host):
            plan.reporter.fail(host.name, problem)


def _note_missing_isolation(plan: Plan, hosts: list[Host]) -> None:
    """Warn about each namespace that the kernel denies to the programs that this run has added."""
    with_new_programs = []
    for host in rollout.working_hosts(hosts, plan.reporter):
        names = [program.name for program in plan.inventory.programs_of(host)]
        if not all(map(plan.facts[host.name].has_program, names)):
            with_new_programs.append(host)
    replies = plan.cluster.each(partial(_isolation_warnings, plan), with_new_programs)
    warnings_by_host, _errors = split_results(replies)

    hosts_by_warning = defaultdict(list)
    for name, warnings in warnings_by_host.items():
        for warning in warnings:
            hosts_by_warning[warning].append(name)

    for warning, names in hosts_by_warning.items():
        plan.reporter.note(
            f"Your programs on {format_list(names)} {warning}. In a container, use the"
            " flags listed in docs/how-to/hosts.md."
        )


def _isolation_warnings(plan: Plan, host: Host) -> list[str]:
    """Run `true` as if it were one of the user's programs, and return the resulting warnings."""
    first_program, *_ = plan.inventory.programs_of(host)
    prefix = isolation_prefix.for_program(plan.inventory, host, first_program.name)
    trial = plan.cluster.connector(host).run(shlex.join([*prefix, "true"]))

    # A warning is a line such as "faultline: this program CONSEQUENCE". Keep only the consequence.
    warnings = []
    for line in trial.stderr.splitlines():
        _, _, consequence = line.partition(WARNING)
        if consequence:
            warnings.append(consequence)
    return warnings


def _note_unexpected_runtimes(plan: Plan) -> None:
    """Warn if the user's shell would run a different executable than a program does."""
    if not capabilities(plan.inventory).is_local:  # the shell knows nothing about remote hosts
        return

    def notes_about(host: Host) -> list[str]:
        return list(runtimes.notes(plan.inventory, plan.cluster.connector(host)))

    notes_by_host, _errors = split_results(plan.cluster.each(notes_about, plan.hosts))
    for note in dict.fromkeys(chain.from_iterable(notes_by_host.values())):
        plan.reporter.note(note)
