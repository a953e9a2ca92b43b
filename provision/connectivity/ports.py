"""Test that every host can connect to the cluster's Redis and Sentinel ports."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection

from provision.agent.probe import describe
from provision.connect.hosts import Hosts
from provision.connectivity.survey import Link, Survey
from provision.report import Reporter, StepCounts


def check_ports(
    cluster: Hosts,
    tallies: dict[str, StepCounts],
    reached: Collection[str],
    reporter: Reporter,
    *,
    dry_run: bool,
) -> None:
    """Test the links to and from the hosts in `tallies`, and count blocked links as failures.

    `reached` names the hosts in `tallies` that have responded. If no host has failed, a note
    explains why any links could not be tested.
    """
    survey, inventory = Survey(cluster, tallies.keys() - reached), cluster.inventory
    links = [
        Link(source, target, port)
        for target in inventory.redis_hosts
        for port in survey.servers
        for source in inventory.hosts
        if source.name in reached or target.name in reached
    ]
    changed = [name for name, tally in tallies.items() if tally.changed and not tally.failed]
    blocked = survey.blocked(links, starting=[] if dry_run else changed)
    failures: dict[str, dict[Link, str]] = defaultdict(dict)
    for link, error in blocked.items():
        failures[(link.target if link.target.name in tallies else link.source).name][link] = error
    for name, errors in failures.items():
        text, tally = _message(errors), tallies[name]
        reporter.step(name, "firewall")
        reporter.event(name, "failed", text)
        reporter.step(name, "")
        # This comes first because it may explain an earlier error, such as a replica's timeout.
        tally.error = f"{text}\n{tally.error}".strip()
        tally.failed += 1
    if survey.untested and not any(tally.failed for tally in tallies.values()):
        reporter.note(_note(survey.untested))


def _note(untested: set[tuple[str, str]]) -> str:
    hosts = defaultdict(list)
    for name, reason in sorted(untested):
        hosts[reason].append(name)
    named = " or ".join(f"{', '.join(names)} ({reason})" for reason, names in hosts.items())
    return f"Could not test whether a firewall blocks {named}."


def _message(errors: dict[Link, str]) -> str:
    sources = defaultdict(list)
    for link, error in errors.items():
        where = f"{link.target.name} at {link.address} ({describe(error).lower()})"
        sources[where].append(link.source.name)
    found = " ".join(f"{', '.join(names)} cannot connect to {to}." for to, names in sources.items())
    ports = " and ".join(f"port {port}" for port in sorted({link.port for link in errors}))
    return (
        f"{found} Allow TCP {ports} in every firewall between these hosts, check their addresses"
        " in the inventory, and run `fab provision` again."
    )
