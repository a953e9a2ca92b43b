"""`fab provision`: set up all hosts in parallel and start their programs.

It creates any network namespaces, gathers facts from every host, chooses the shared secrets and
applies each host's plan in a separate thread. An interrupted run can safely be repeated, and skips
the steps that already completed.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TypeVar

from provision import rosters
from provision.agent.inspection import Inspect
from provision.connect import placement
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connectivity.ports import check_ports
from provision.exclusive import ProvisionError, cluster_lock, exclusive_hosts
from provision.host import disk, namespaces
from provision.host.actions import PreconditionError
from provision.host.gathering.fact_commands import host_facts, machine_facts
from provision.host.gathering.facts import Facts, gather
from provision.host.layout import managed_paths
from provision.host.plan import Options, Plan, Stage
from provision.host.programs import readiness
from provision.host.programs.startup import await_programs, note_missing_isolation
from provision.host.secrets import passwords, tls
from provision.host.secrets.files import Identity
from provision.host.secrets.survey import Survey
from provision.host.site import Site, software
from provision.inventory.model import DURABILITY, Host, Inventory, InventoryError
from provision.inventory.programs import shell_problems
from provision.report import Reporter, StepCounts
from provision.reporting.formats import format_list

T = TypeVar("T")


def provision(
    inventory: Inventory, hosts: list[Host], options: Options, reporter: Reporter
) -> dict[str, StepCounts]:
    """Provision `hosts` and return a StepCounts object for each host.

    If a host fails, the error is recorded in its StepCounts and the other hosts continue. Raises
    ProvisionError, ConnectionFailed or InventoryError if provisioning cannot proceed at all.
    """
    if problems := [f"{inventory.path}: {one}" for one in shell_problems(inventory.programs)]:
        raise InventoryError(problems)
    if inventory.cluster.disk and (reason := disk.refusal(inventory)):
        raise ProvisionError(reason)
    tallies = {host.name: StepCounts() for host in hosts}
    with cluster_lock(inventory.cluster.name), Hosts(inventory) as cluster:
        run = _Provisioning(cluster, options, reporter)
        if note := placement.note(inventory):
            reporter.note(note)
        for note in unused_settings(inventory):
            reporter.note(note)
        if capabilities(inventory).is_local:
            run.prepare_machine(hosts[0], tallies[hosts[0].name])
        if capabilities(inventory).has_namespace:
            _namespaces(inventory, hosts, options, reporter, tallies)
        with exclusive_hosts(cluster, hosts):
            facts = run.on_each(run.facts, hosts, tallies)
            if facts and inventory.cluster.counting:
                others = [host for host in inventory.hosts if host not in hosts]
                excluded = split_results(cluster.each(run.facts, others))[0]
                run.choose_secrets(facts, excluded)
                if inventory.redis.replication == "wait":
                    run.require_one_release(facts, excluded, tallies)
            run.note_orphans(facts)
            run.note_missing_systemd(facts)
            run.on_each(
                lambda host: run.apply(host, facts[host.name], tallies[host.name]),
                [host for host in hosts if host.name in facts],
                tallies,
            )
            await_programs(cluster, facts, tallies, reporter, dry_run=options.check)
            if not options.check:
                note_missing_isolation(cluster, tallies, reporter)
            check_ports(cluster, tallies, facts, reporter, dry_run=options.check)
    return tallies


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


class _Provisioning:
    """The state and phases of a single provisioning run."""

    def __init__(self, cluster: Hosts, options: Options, reporter: Reporter) -> None:
        self.cluster, self.inventory = cluster, cluster.inventory
        self.options, self.reporter = options, reporter
        self.orphans: list[Host] = []
        self.secrets = passwords.Secrets({}, lambda *_: b"")
        self.identities: dict[Host, Identity] = {}

    def on_each(
        self, work: Callable[[Host], T], hosts: list[Host], tallies: dict[str, StepCounts]
    ) -> dict[str, T]:
        """Run `work` on each host and return the successful results.

        Failures are reported and counted in `tallies`.
        """
        results: dict[str, T] = {}
        for name, result in self.cluster.each(work, hosts).items():
            if isinstance(result, Exception):
                tallies[name].fail(result)
                self.reporter.event(name, "failed", str(result).removeprefix(f"{name}: "))
            else:
                results[name] = result
        return results

    def prepare_machine(self, host: Host, tally: StepCounts) -> None:
        """Install missing programs, such as `ip`, on this machine before creating local hosts.

        The progress report lists these changes under `host`.

        Raises ProvisionError if this machine does not meet the requirements, or ConnectorError if a
        command fails.
        """
        connector = self.cluster.connector(host)
        makes_namespaces = connector.has_namespace and not self.options.check
        if makes_namespaces and (missing := placement.missing_capabilities()):
            flags = " ".join(f"--cap-add {name}" for name in missing)
            raise ProvisionError(
                f"This container is not allowed to create namespaces. Start it with {flags}, or"
                ' set connection = "auto" to run the hosts as plain processes.'
            )
        facts = gather(connector, machine_facts(self.inventory), outside=True)
        plan = Plan(connector, lambda: facts, "", self.options, self.reporter)
        try:
            plan.apply([Stage(software, step="system packages")], facts, tally)
        except PreconditionError as error:
            raise ProvisionError(str(error)) from None

    def facts(self, host: Host) -> Facts:
        # A host can have files and processes even if its namespace is missing (--check, --limit).
        connector = self.cluster.connector(host)
        commands = host_facts(self.inventory, host, managed_paths(self.inventory, host))
        facts = gather(connector, commands, outside=(outside := connector.lacks_network))
        if not facts.python:  # facts are gathered again once Python is installed
            return facts
        checks, redis = readiness.readiness_checks(self.inventory, host), self.inventory.redis
        ports = [redis.port, redis.sentinel_port] if redis.replication == "wait" else [redis.port]
        request = Inspect(checks=checks, address=host.address, ports=ports)
        python = shlex.quote(facts.python_path)
        return replace(facts, **self.cluster.call(host, request, python=python, outside=outside))

    def choose_secrets(self, facts: dict[str, Facts], excluded: dict[str, Facts]) -> None:
        """Choose the passwords and certificates. `excluded` covers the hosts outside `--limit`."""
        known = self._in_order(facts | excluded)
        survey = Survey(
            self.inventory, known, lambda host, path: self.cluster.connector(host).get(path)
        )
        hosts = [self.inventory.host(name) for name in facts]
        try:
            self.secrets = passwords.choose(survey)
            self.identities = tls.plan(survey, hosts, self.reporter.note)
        except PreconditionError as error:
            raise ProvisionError(str(error)) from None

    def require_one_release(
        self, facts: dict[str, Facts], excluded: dict[str, Facts], tallies: dict[str, StepCounts]
    ) -> None:
        """Raise ProvisionError unless all hosts run the same Redis release.

        The releases must match because a replica cannot load a snapshot from a newer primary, and
        would retry forever. If a host does not have Redis yet, it is installed first and `facts` is
        updated in place.
        """

        def install(host: Host) -> Facts:
            known = facts[host.name]
            plan = Plan(
                self.cluster.connector(host), lambda: known, "", self.options, self.reporter
            )
            plan.apply([Stage(software, step="system packages")], known, tallies[host.name])
            return self.facts(host)

        if not self.options.check:
            bare = [self.inventory.host(name) for name in facts if not facts[name].server]
            installed = self.on_each(install, bare, tallies)
            for host in bare:
                del facts[host.name]
            facts |= installed
        answers = self._in_order(facts | excluded)
        releases = {host.name: one.server_version for host, one in answers.items() if one.server}
        if len(set(releases.values())) > 1:
            named = ", ".join(f"{name} has {release}" for name, release in releases.items())
            raise ProvisionError(
                f'replication = "wait" requires the same Redis release on all hosts ({named}).'
                " Install the same release everywhere, and set [redis] server to its path."
            )

    def note_orphans(self, facts: dict[str, Facts]) -> None:
        """Warn about hosts that were removed from the inventory but may still be running."""
        roster = {name: entry for fact in facts.values() for name, entry in fact.roster.items()}
        self.orphans = rosters.orphans(self.inventory, roster)
        for host in self.orphans:
            self.reporter.note(
                f"{host.name} ({host.ssh_address}) belongs to this cluster but is no longer in the"
                " inventory. Run `fab destroy --orphans` to remove it."
            )

    def note_missing_systemd(self, facts: dict[str, Facts]) -> None:
        names = [name for name in facts if not facts[name].systemd]
        if names and not capabilities(self.inventory).is_local:
            self.reporter.note(
                f"systemd is not running on {format_list(names)}, so programs will not restart"
                " after a reboot until you run `fab provision`."
            )

    def apply(self, host: Host, facts: Facts, tally: StepCounts) -> None:
        site = Site(self.inventory, host, self.secrets, self.orphans, self.identities.get(host))
        plan = Plan(
            self.cluster.connector(host),
            lambda: self.facts(host),
            f"{site.folder}/run/pending",
            self.options,
            self.reporter,
        )
        plan.apply(site.stages, facts, tally)
        self.reporter.step(host.name, "")

    def _in_order(self, facts: dict[str, Facts]) -> dict[Host, Facts]:
        return {host: facts[host.name] for host in self.inventory.hosts if host.name in facts}


def _namespaces(
    inventory: Inventory,
    hosts: list[Host],
    options: Options,
    reporter: Reporter,
    tallies: dict[str, StepCounts],
) -> None:
    changed = namespaces.create(inventory, hosts, check=options.check)
    for name, tally in tallies.items():
        reporter.step(name, "network namespace")
        if name in changed:
            tally.changed += 1
            reporter.event(name, "would" if options.check else "changed", "create the namespace")
        else:
            tally.ok += 1
        reporter.step(name, "")
