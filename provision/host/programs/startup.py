"""Wait for the user programs at the end of provisioning, and report the ones that fail."""

from __future__ import annotations

import shlex
import time

from provision.agent.programs.isolation import WARNING
from provision.connect.hosts import Hosts, split_results
from provision.host.gathering.facts import Facts
from provision.host.programs import isolation, readiness
from provision.inventory.model import Host
from provision.report import Reporter, StepCounts
from provision.reporting.formats import format_list, format_not_ready


def note_missing_isolation(
    cluster: Hosts, tallies: dict[str, StepCounts], reporter: Reporter
) -> None:
    """Warn about each namespace that the kernel denies to the user's programs."""
    inventory = cluster.inventory

    def warnings(host: Host) -> list[str]:
        command = shlex.join([*isolation.for_programs(inventory, host), "true"])
        return cluster.connector(host).run(command).stderr.splitlines()

    hosts = [inventory.host(name) for name, tally in tallies.items() if not tally.failed]
    results = cluster.each(warnings, filter(inventory.programs_of, hosts))
    affected: dict[str, list[str]] = {}
    for name, lines in split_results(results)[0].items():
        for line in lines:
            if consequence := line.partition(WARNING)[2]:
                affected.setdefault(consequence, []).append(name)
    for consequence, names in affected.items():
        reporter.note(
            f"Your programs on {format_list(names)} {consequence}. In a container, use the flags"
            " listed in docs/hosts.md."
        )


def await_programs(
    cluster: Hosts,
    facts: dict[str, Facts],
    tallies: dict[str, StepCounts],
    reporter: Reporter,
    *,
    dry_run: bool,
) -> None:
    """Wait for the user programs to become ready.

    This runs after all hosts are provisioned, because the programs may depend on each other.
    """
    inventory, texts = cluster.inventory, {}
    for host in map(inventory.host, facts):
        tally, programs = tallies[host.name], inventory.programs_of(host)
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
    hosts = [] if dry_run else texts
    began, seconds = time.monotonic(), inventory.cluster.ready_seconds
    reasons, errors = readiness.wait(cluster, hosts, seconds, steady=True)
    advice = readiness.timeout_advice(inventory, began)
    for host, text in texts.items():
        several = len(inventory.programs_of(host)) > 1
        found = {name: format_not_ready(why) for name, why in reasons.get(host.name, {}).items()}
        failures = [f"{name}: {why}" if several else why for name, why in found.items()]
        if failures and advice:
            failures.insert(0, advice)
        if failure := errors.get(host.name) or "\n  ".join(failures):
            tallies[host.name].fail(f"Could not {text}: {failure}")
            reporter.event(host.name, "failed", f"Could not {text}: {failure}")
        else:
            tallies[host.name].changed += 1
            reporter.event(host.name, "would" if dry_run else "changed", text)
        reporter.step(host.name, "")
