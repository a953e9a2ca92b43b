"""`fab provision`: set up the hosts and start their programs.

It creates any network namespaces, gathers facts from every host, chooses the shared secrets and
applies each host's plan in a separate thread. The hosts are updated in batches (rollout.py), and
receive any results that they lack (stored_results.py). An interrupted run can safely be repeated,
and skips the steps that already completed.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list, format_not_ready
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural
from provision import mode_change, rollout, rosters
from provision.agent.inspection import Inspect
from provision.agent.programs.isolation import WARNING
from provision.build import bytecode
from provision.connect import data_link, placement
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connectivity import check_ports
from provision.exclusive import cluster_lock, exclusive_hosts
from provision.host import disk_image, isolation_prefix, namespaces, readiness, start_order
from provision.host.facts import Facts, gather, host_facts, machine_facts
from provision.host.layout import secret_path
from provision.host.plan import Options, Plan, Stage
from provision.host.secrets import host_tls
from provision.host.secrets.secret_files import Identity, Key, Survey, choose_passwords
from provision.host.site import Site, software
from provision.inventory.inventory_file import InventoryError
from provision.inventory.programs import shell_problems
from provision.inventory.schema import DURABILITY, Host, Inventory
from provision.step_reporter import Recap, Reporter
from provision.stored_results import Results


def run(
    inventory: Inventory,
    hosts: Sequence[Host],
    listener: Listener,
    *,
    check: bool,
    diff: bool,
    serial: int = 0,
) -> Result[Recap]:
    """Provision `hosts`, show the progress and return the recap."""
    if not check:
        bytecode.compile_checkout()
    names = [host.name for host in hosts]
    with Reporter(names, listener.out, by_step=not (check or diff)) as reporter:
        provision(inventory, list(hosts), Options(check=check, diff=diff, serial=serial), reporter)
    result = reporter.recap()
    if not (result.failed or check) and listener.is_person and reporter.console.is_terminal:
        if inventory.has_word_count:
            listener.say("Next, run `fab start-job` to start counting words.")
        else:
            listener.say("Next, run `fab status` to see your programs.")
    return result


def provision(
    inventory: Inventory, hosts: list[Host], options: Options, reporter: Reporter
) -> None:
    """Provision `hosts`. If a host fails, the error is reported and the other hosts continue.

    Raises ProvisionError, ConnectionFailed or InventoryError if provisioning cannot proceed at all.
    """
    if problems := [f"{inventory.path}: {one}" for one in shell_problems(inventory.programs)]:
        raise InventoryError("\n".join(problems))
    if inventory.cluster.disk and (reason := disk_image.refusal(inventory)):
        raise ProvisionError(reason)
    with cluster_lock(inventory.cluster.name), Hosts(inventory) as cluster:
        excluded: dict[str, Facts] = {}
        phases = _Provisioning(cluster, options, reporter)
        for note in filter(None, (placement.note(inventory), placement.data_note(inventory))):
            reporter.note(note)
        for note in unused_settings(inventory):
            reporter.note(note)
        if not options.check:
            data_link.create(inventory)
        if capabilities(inventory).is_local:
            phases.prepare_machine(hosts[0])
        if capabilities(inventory).has_namespace:
            phases.create_namespaces(hosts)
        with exclusive_hosts(cluster, hosts):
            facts = reporter.successes(cluster.each(phases.facts, hosts))
            if facts and inventory.cluster.counting:
                others = [host for host in inventory.hosts if host not in hosts]
                excluded = split_results(cluster.each(phases.facts, others))[0]
                phases.choose_secrets(facts, excluded)
                if inventory.redis.replication == "wait":
                    phases.require_one_release(facts, excluded)
            phases.note_orphans(facts)
            phases.note_missing_systemd(facts)
            phases.update_hosts(facts, excluded)
            if not options.check:
                phases.note_missing_isolation(hosts)
            check_ports(cluster, facts, reporter, dry_run=options.check)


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
        self._change = "would" if options.check else "changed"  # the kind of event to report
        self.orphans: list[Host] = []
        self.secrets: dict[str, Key] = {}
        self.identities: dict[Host, Identity] = {}
        self._is_new_cluster = False
        self._restarted: dict[str, set[str]] = {}  # the programs on each host

    def prepare_machine(self, host: Host) -> None:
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
        self._install_software(host, facts)

    def create_namespaces(self, hosts: list[Host]) -> None:
        changed = namespaces.create(self.inventory, hosts, check=self.options.check)
        for host in hosts:
            self.reporter.step(host.name, "network namespace")
            if host.name in changed:
                self.reporter.event(host.name, self._change, "create the namespace")
            else:
                self.reporter.counts[host.name].ok += 1
            self.reporter.step(host.name, "")

    def facts(self, host: Host) -> Facts:
        # A host can have files and processes even if its namespace is missing (--check, --limit).
        connector = self.cluster.connector(host)
        outside = connector.lacks_network
        facts = gather(connector, host_facts(self.inventory, host), outside=outside)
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
        self.secrets = choose_passwords(survey)
        self.identities = host_tls.plan(survey, hosts, self.reporter.note)

    def require_one_release(self, facts: dict[str, Facts], excluded: dict[str, Facts]) -> None:
        """Raise ProvisionError unless all hosts run the same Redis release.

        The releases must match because a replica cannot load a snapshot from a newer primary, and
        would retry forever. If a host does not have Redis yet, it is installed first and `facts` is
        updated in place.
        """

        def install(host: Host) -> Facts:
            self._install_software(host, facts[host.name])
            return self.facts(host)

        if not self.options.check:
            bare = [self.inventory.host(name) for name in facts if not facts[name].server]
            installed = self.reporter.successes(self.cluster.each(install, bare))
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

    def update_hosts(self, facts: dict[str, Facts], excluded: dict[str, Facts]) -> None:
        """Apply the plan of every host in `facts`, and wait until the hosts are ready.

        Raises ProvisionError, before changing any host, if the results could be lost.
        """
        cluster, inventory, reporter = self.cluster, self.inventory, self.reporter
        known = self._in_order(facts | excluded)
        provisioned = [host for host in known if known[host].config]
        self._is_new_cluster = not provisioned and len(known) == len(inventory.hosts)
        sources = [*provisioned, *self.orphans] if inventory.cluster.counting and facts else []
        extended = replace(inventory, hosts=(*inventory.hosts, *self.orphans))
        with Hosts(extended) if self.orphans else nullcontext(cluster) as everyone:
            results = Results(everyone, sources, reporter)
            for name in results.errors.keys() & {host.name for host in self.orphans}:
                reporter.note(f"Cannot check whether {name} has results that the others lack.")
            if facts and (change := mode_change.reason(inventory, known)):
                facts = self._empty_servers(change, facts, results)
                batches = [list(inventory.hosts)]
            else:
                if facts and self.orphans and inventory.redis.replication == "wait":
                    if not self.options.check:
                        results.survey("--save")
                    rollout.retire(everyone, self.orphans, reporter, check=self.options.check)
                batches = rollout.batches(
                    cluster,
                    facts,
                    self._rehearse,
                    self.options.serial,
                    has_jobs=results.has_jobs,
                    changes_links=any(self._changes_links(h, known[h]) for h in provisioned),
                )
            self._update_batches(batches, facts, results)

    def _empty_servers(
        self, change: str, facts: dict[str, Facts], results: Results
    ) -> dict[str, Facts]:
        """Save the results and empty every server for a change of mode. Return the new facts."""
        hosts = [self.inventory.host(name) for name in facts if facts[name].config]
        plans = self.cluster.each(lambda host: self._rehearse(host, facts[host.name]), hosts)
        errors, check = split_results(plans)[1], self.options.check
        mode_change.require_possible(self.inventory, change, facts, errors, results, check=check)
        mode_change.require_no_foreign_keys(self.cluster, change, hosts, self.reporter)
        if results.jobs:
            kept = plural(len(results.jobs), "job")
            self.reporter.note(f"The results of {kept} will be copied to the new Redis servers.")
        return mode_change.empty_servers(self.cluster, facts, self.options, self.reporter)

    def _update_batches(
        self, batches: list[list[Host]], facts: dict[str, Facts], results: Results
    ) -> None:
        """Update one batch of hosts after another. The first batch has nothing to interrupt."""
        reporter, done = self.reporter, []
        for number, batch in enumerate(batches):
            if number and not self.options.check and rollout.must_stop(batches[number:], reporter):
                break
            reporter.successes(self.cluster.each(lambda h: self._apply(h, facts[h.name]), batch))
            done += batch
            working = [host for host in batch if not reporter.counts[host.name].failed]
            if self.options.check:
                results.note_lacking(working)
                continue
            rollout.await_workers(self.cluster, working, facts, self._restarted, reporter)
            working = [host for host in batch if not reporter.counts[host.name].failed]
            results.catch_up(working, self._restarted, must_succeed=len(batches) > 1)
            if number and self.options.serial:
                self.await_programs({host.name: facts[host.name] for host in batch})
                del done[-len(batch) :]
        if not self.options.check:
            results.await_publication()
        self.await_programs({host.name: facts[host.name] for host in done})

    def _changes_links(self, host: Host, facts: Facts) -> bool:
        """Return True if the ports, the passwords or the certificate authority will change."""
        redis, folder = self.inventory.redis, self.inventory.folder(host)
        ports = {"servers": redis.port, "sentinels": redis.sentinel_port}
        passwords = {user: facts.paths.get(secret_path(folder, user)) for user in self.secrets}
        identity = self.identities.get(host)
        return (
            any(one["port"] != ports[key] for key in ports for one in facts.config.get(key, ()))
            or any(not old or old.sha256 != self.secrets[u].sha256 for u, old in passwords.items())
            or ("tls" in facts.config) != redis.tls
            or bool(identity and identity.ca_certificate != facts.ca_certificate)
        )

    def _site(self, host: Host) -> Site:
        identity = self.identities.get(host)
        return Site(
            self.inventory, host, self.secrets, self.orphans, identity, self._is_new_cluster
        )

    def _apply(self, host: Host, facts: Facts) -> None:
        plan = Plan(self.cluster, host, self.options, self.reporter)
        self._restarted[host.name] = plan.restarted
        plan.apply(self._site(host).stages, facts, self.facts)
        self.reporter.step(host.name, "")

    def _rehearse(self, host: Host, facts: Facts) -> Plan:
        """Go through a host's plan without changing or showing anything, and return it."""
        plan = Plan(self.cluster, host, Options(check=True), Reporter([host.name], None))
        plan.apply(self._site(host).stages, facts, self.facts)
        return plan

    def await_programs(self, facts: dict[str, Facts]) -> None:
        """Let the user programs start in order, and wait for them to become ready.

        This runs after all hosts are provisioned, because the programs may depend on each other.
        """
        inventory, reporter, texts = self.inventory, self.reporter, {}
        for host in map(inventory.host, facts):
            tally, programs = reporter.counts[host.name], inventory.programs_of(host)
            if tally.failed:
                continue
            if programs and (tally.changed or facts[host.name].not_ready):
                texts[host] = f"bring up {', '.join(program.name for program in programs)}"
                reporter.step(host.name, "your programs")
                reporter.event(host.name, "begin", texts[host])
            else:
                tally.ok += 1
                reporter.step(host.name, "your programs" if programs else "")
                reporter.step(host.name, "")
        hosts = [] if self.options.check else texts
        starting = {host: [one.name for one in inventory.programs_of(host)] for host in hosts}
        errors = start_order.release(self.cluster, starting, reporter.note)
        reached = (host for host in hosts if host.name not in errors)
        may_daemonize = not all(program.of_solution for program in inventory.programs)
        reasons, silent, advice = readiness.wait(self.cluster, reached, steady=may_daemonize)
        errors |= silent
        for host, text in texts.items():
            several = len(inventory.programs_of(host)) > 1
            found = {
                name: format_not_ready(why) for name, why in reasons.get(host.name, {}).items()
            }
            failures = [f"{name}: {why}" if several else why for name, why in found.items()]
            if failures and advice:
                failures.insert(0, advice)
            if failure := errors.get(host.name) or "\n  ".join(failures):
                reporter.fail(host.name, f"Could not {text}: {failure}")
            else:
                reporter.event(host.name, self._change, text)
            reporter.step(host.name, "")

    def note_missing_isolation(self, hosts: list[Host]) -> None:
        """Warn about each namespace that the kernel denies to the user's programs."""

        def warnings(host: Host) -> list[str]:
            command = shlex.join([*isolation_prefix.for_programs(self.inventory, host), "true"])
            return self.cluster.connector(host).run(command).stderr.splitlines()

        working = [host for host in hosts if not self.reporter.counts[host.name].failed]
        results = self.cluster.each(warnings, filter(self.inventory.programs_of, working))
        affected: dict[str, list[str]] = {}
        for name, lines in split_results(results)[0].items():
            for line in lines:
                if consequence := line.partition(WARNING)[2]:
                    affected.setdefault(consequence, []).append(name)
        for consequence, names in affected.items():
            self.reporter.note(
                f"Your programs on {format_list(names)} {consequence}. In a container, use the"
                " flags listed in docs/how-to/hosts.md."
            )

    def _install_software(self, host: Host, facts: Facts) -> None:
        plan = Plan(self.cluster, host, self.options, self.reporter)
        plan.apply([Stage(software, step="system packages")], facts, self.facts)

    def _in_order(self, facts: dict[str, Facts]) -> dict[Host, Facts]:
        return {host: facts[host.name] for host in self.inventory.hosts if host.name in facts}
