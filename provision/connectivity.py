"""Test that every host can connect to the Redis and Sentinel ports, at the end of provisioning.

A failed connection does not prove that a firewall is in the way. The server may be down, a fault
may be active, or the host may be slow. We therefore inspect the hosts, try again with a long
timeout, and inspect them once more. A link counts as blocked only if nothing else explains the
failure. The probes only open TCP connections, so they also work with TLS.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple, TypeVar

from faultline_common.waiting import attempts
from provision.agent.inspection import FindOverloadedPorts, Inspect, Inspection
from provision.agent.probe import Probe, describe
from provision.connect.agent import AgentError
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host
from provision.step_reporter import Reporter

T = TypeVar("T")

#: The timeouts for the first and second attempts. The second is long enough for four SYN packets.
QUICK_SECONDS, PATIENT_SECONDS = 1.0, 8.0
#: How long to wait for a server that was just started to open its port.
START_SECONDS, POLL_SECONDS = 20.0, 0.2


class Link(NamedTuple):
    source: Host
    target: Host
    port: int

    @property
    def address(self) -> str:
        return f"{self.target.address}:{self.port}"


def check_ports(
    cluster: Hosts, reached: Collection[str], reporter: Reporter, *, dry_run: bool
) -> None:
    """Test the links to and from the reporter's hosts, and report blocked links as failures.

    `reached` names the hosts that have responded. If no host has failed, a note explains why any
    links could not be tested.
    """
    tallies, inventory = reporter.counts, cluster.inventory
    survey = _Survey(cluster, tallies.keys() - reached)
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
        text, earlier = _message(errors), tallies[name].error
        reporter.fail(name, text)
        # This comes first because it may explain an earlier error, such as a replica's timeout.
        tallies[name].error = f"{text}\n{earlier}".strip()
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


class _Survey:
    """Probes links, and collects the reasons why some of them could not be tested."""

    def __init__(self, cluster: Hosts, unavailable: Iterable[str]) -> None:
        self.cluster, redis = cluster, cluster.inventory.redis
        self.servers = {redis.port: "redis"}
        if redis.replication == "wait":
            self.servers[redis.sentinel_port] = "sentinel"
        self.absent = dict.fromkeys(unavailable, "unavailable")
        self.untested: set[tuple[str, str]] = set()  # (host, reason)

    def blocked(self, links: list[Link], starting: Collection[str]) -> dict[Link, str]:
        """Return the errno name for each blocked link. Wait for servers on the `starting` hosts."""
        errors = self._probe(links, QUICK_SECONDS)
        for _ in attempts(START_SECONDS, POLL_SECONDS):
            before = self._inspect(errors)
            links = self._without_faults(errors, before)
            if all(_listeners(link, before) for link in links if link.target.name in starting):
                break
        errors = self._probe(links, PATIENT_SECONDS)
        silent = {link.target for link, error in errors.items() if error == "ETIMEDOUT"}
        overloaded = self._ask(lambda host: self.cluster.call(host, FindOverloadedPorts()), silent)
        after, blocked = self._inspect(errors), {}
        for link in self._without_faults(errors, after):
            # A REJECT rule looks like a closed port, unless the same process listened throughout.
            listened = _listeners(link, before) & _listeners(link, after)
            if link.port in overloaded.get(link.target.name, ()):
                self.untested.add((link.target.name, f"port {link.port} is overloaded"))
            elif listened or errors[link] not in ("ECONNREFUSED", "ECONNRESET"):
                blocked[link] = errors[link]
            else:
                self.untested.add((link.target.name, f"not listening on port {link.port}"))
        return blocked

    def _probe(self, links: list[Link], seconds: float) -> dict[Link, str]:
        """Return the errno name for each link that fails to connect."""

        def probe(host: Host) -> dict[str, str]:
            targets = [link.address for link in links if link.source == host]
            user = self.cluster.inventory.worker_user
            return self.cluster.call(host, Probe(targets=targets, seconds=seconds, user=user))

        rows = self._ask(probe, {link.source for link in self._present(links)})
        errors = {link: rows[link.source.name][link.address] for link in self._present(links)}
        return {link: error for link, error in errors.items() if error}

    def _inspect(self, links: Iterable[Link]) -> dict[str, Inspection]:
        def inspect(host: Host) -> Inspection:
            request = Inspect(checks={}, address=host.address, ports=list(self.servers))
            return self.cluster.call(host, request)

        return self._ask(inspect, {host for link in self._present(links) for host in link[:2]})

    def _ask(self, work: Callable[[Host], T], hosts: set[Host]) -> dict[str, T]:
        answers, errors = split_results(self.cluster.each(work, hosts))
        for name, error in errors.items():
            is_new = isinstance(error, AgentError) and error.cause == "not_provisioned"
            is_new |= self.cluster.connector(self.cluster.inventory.host(name)).lacks_network
            self.absent[name] = "not provisioned" if is_new else "unavailable"
        return answers

    def _present(self, links: Iterable[Link]) -> Iterator[Link]:
        """Yield the links whose hosts both respond to the controller."""
        for link in links:
            if names := self.absent.keys() & {link.source.name, link.target.name}:
                self.untested |= {(name, self.absent[name]) for name in names}
            else:
                yield link

    def _without_faults(self, links: Iterable[Link], states: dict[str, Inspection]) -> list[Link]:
        """Return the links whose failure cannot be explained by an active fault."""
        remaining = []
        for link in self._present(links):
            server = (link.target, self.servers[link.port])
            if reasons := {
                (host.name, f"active {fault['fault']} fault")
                for host in (link.source, link.target)
                for fault in states[host.name]["faults"]
                if fault["fault"] == "partition" or (host, fault["target"]) == server
            }:
                self.untested |= reasons
            else:
                remaining.append(link)
        return remaining


def _listeners(link: Link, states: dict[str, Inspection]) -> set[str]:
    rows = states[link.target.name]["listeners"]
    return {process for port, _, process, _ in rows if port == link.port}
