"""Test that every host can connect to the Redis and Sentinel ports, at the end of provisioning.

A failed connection does not prove that a firewall is in the way. The server may be down, a fault
may be active, or the host may be slow. We therefore inspect the hosts, try again with a long
timeout, and inspect them once more. A link counts as blocked only if nothing else explains the
failure. The probes only open TCP connections, so they also work with TLS.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import product
from typing import NamedTuple, TypeVar

from faultline_common.waiting import attempts
from provision.agent.inspection import FindOverloadedPorts, Inspect, Inspection
from provision.agent.probe import Probe, describe
from provision.agent.protocol import Request
from provision.agent.traits import Trait
from provision.connect.agent import AgentError
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory
from provision.step_reporter import Reporter

T = TypeVar("T")

#: The timeout of the first attempt to connect.
QUICK_SECONDS = 1.0
#: The timeout of the second attempt, which is long enough for four SYN packets.
PATIENT_SECONDS = 8.0
#: How long to wait for a server that was just started to open its port.
START_SECONDS = 20.0
POLL_SECONDS = 0.2
#: The errors that a closed port causes. A firewall's REJECT rule can cause them too.
REFUSALS = ("ECONNREFUSED", "ECONNRESET")


class Link(NamedTuple):
    """A connection that must be possible, from one host to a server on another or on itself."""

    source: Host
    target: Host
    port: int

    @property
    def address(self) -> str:
        return f"{self.target.address}:{self.port}"

    @property
    def hosts(self) -> tuple[Host, Host]:
        return (self.source, self.target)


class _Obstacle(NamedTuple):
    """A reason why the links of a host could not be tested."""

    host: str
    reason: str


def check_ports(
    cluster: Hosts, reached: Collection[str], reporter: Reporter, *, dry_run: bool
) -> None:
    """Test the links to and from the hosts being provisioned. Report blocked links as failures.

    `reached` names the hosts that have responded. Links that could not be tested are listed in a
    note, unless a host has failed.
    """
    starting = [] if dry_run else _starting_hosts(reporter)
    unavailable = [name for name in reporter.counts if name not in reached]
    survey = _Survey(cluster, unavailable, provisioned=() if dry_run else reached)
    blocked = survey.blocked(_links_of(cluster.inventory, reached), starting)
    _report_blocked(blocked, reporter)

    has_failures = any(counts.failed for counts in reporter.counts.values())
    if survey.obstacles and not has_failures:
        reporter.note(_describe_obstacles(survey.obstacles))


def _starting_hosts(reporter: Reporter) -> list[str]:
    """Return the hosts that were just updated, whose servers may not have opened their ports."""
    return [
        name for name, counts in reporter.counts.items() if counts.changed and not counts.failed
    ]


def _programs_by_port(inventory: Inventory) -> dict[int, str]:
    programs = {inventory.redis.port: "redis"}
    if inventory.redis.replication == "wait":
        programs[inventory.redis.sentinel_port] = "sentinel"
    return programs


def _links_of(inventory: Inventory, names: Collection[str]) -> list[Link]:
    """Return the links that start or end at one of the named hosts."""
    ports = _programs_by_port(inventory)
    links = []
    for target, port, source in product(inventory.redis_hosts, ports, inventory.hosts):
        if source.name in names or target.name in names:
            links.append(Link(source, target, port))
    return links


def _report_blocked(blocked: Mapping[Link, str], reporter: Reporter) -> None:
    """Report each blocked link as a failure of one of its hosts, preferably the target."""
    errors_by_host: dict[str, dict[Link, str]] = defaultdict(dict)
    for link, error in blocked.items():
        is_target_selected = link.target.name in reporter.counts  # --limit may leave it out
        host = link.target if is_target_selected else link.source
        errors_by_host[host.name][link] = error

    for name, errors in errors_by_host.items():
        _fail_with_cause(name, _describe_blocked(errors), reporter)


def _fail_with_cause(name: str, cause: str, reporter: Reporter) -> None:
    """Report a failure, and list it in the recap ahead of the host's earlier error, if any.

    A blocked link may well explain that error, such as a replica's timeout.
    """
    counts = reporter.counts[name]
    earlier_error = counts.error
    reporter.fail(name, cause)
    counts.error = f"{cause}\n{earlier_error}".strip()


def _describe_blocked(errors: Mapping[Link, str]) -> str:
    """Say which hosts cannot connect to which, given each blocked link's errno name."""
    sources_by_target = defaultdict(list)
    for link, error in errors.items():
        reason = describe(error).lower()
        target = f"{link.target.name} at {link.address} ({reason})"
        sources_by_target[target].append(link.source.name)

    sentences = []
    for target, sources in sources_by_target.items():
        sentences.append(f"{', '.join(sources)} cannot connect to {target}.")

    port_numbers = sorted({link.port for link in errors})
    ports = " and ".join(f"port {number}" for number in port_numbers)
    sentences.append(
        f"Allow TCP {ports} in every firewall between these hosts, check their addresses"
        " in the inventory, and run `fab provision` again."
    )
    return " ".join(sentences)


def _describe_obstacles(obstacles: Iterable[_Obstacle]) -> str:
    hosts_by_reason = defaultdict(list)
    for obstacle in sorted(obstacles):
        hosts_by_reason[obstacle.reason].append(obstacle.host)

    groups = [f"{', '.join(hosts)} ({reason})" for reason, hosts in hosts_by_reason.items()]
    return f"Could not test whether a firewall blocks {' or '.join(groups)}."


class _Survey:
    """Probes links, and collects the reasons why some of them could not be tested."""

    def __init__(
        self, cluster: Hosts, unavailable: Iterable[str], provisioned: Collection[str]
    ) -> None:
        self.obstacles: set[_Obstacle] = set()
        self._cluster = cluster
        self._provisioned = provisioned
        self._programs = _programs_by_port(cluster.inventory)
        #: Why each host that does not respond to the controller is absent, by name.
        self._absent = dict.fromkeys(unavailable, "unavailable")

    def blocked(self, links: list[Link], starting: Collection[str]) -> dict[Link, str]:
        """Return the errno name for each link that a firewall appears to block.

        `starting` names the hosts whose servers may need more time to open their ports.
        """
        failed_links = self._probe(links, QUICK_SECONDS)
        inspections = self._await_servers(failed_links, starting)

        links_to_retry = self._rule_out_faults(failed_links, inspections)
        errors = self._probe(links_to_retry, PATIENT_SECONDS)
        return self._rule_out_server_problems(errors, inspections)

    def _rule_out_server_problems(
        self, errors: Mapping[Link, str], earlier_inspections: Mapping[str, Inspection]
    ) -> dict[Link, str]:
        """Return the errors that are not due to a fault, an overloaded port or a closed port.

        The causes of the other errors are added to `obstacles`.
        """
        overloaded_ports = self._find_overloaded_ports(errors)
        inspections = self._inspect(errors)

        unexplained = {}
        for link in self._rule_out_faults(errors, inspections):
            target = link.target.name
            is_refused = errors[link] in REFUSALS
            if link.port in overloaded_ports.get(target, ()):
                self.obstacles.add(_Obstacle(target, f"port {link.port} is overloaded"))
            elif is_refused and not _kept_listening(link, earlier_inspections, inspections):
                self.obstacles.add(_Obstacle(target, f"not listening on port {link.port}"))
            else:
                unexplained[link] = errors[link]
        return unexplained

    def _await_servers(
        self, links: Collection[Link], starting: Collection[str]
    ) -> dict[str, Inspection]:
        """Wait until the servers on the `starting` hosts listen. Return the last inspections.

        Links with an active fault are not waited for.
        """
        for _ in attempts(START_SECONDS, POLL_SECONDS):
            inspections = self._inspect(links)
            fault_free_links = self._rule_out_faults(links, inspections)
            awaited_links = [link for link in fault_free_links if link.target.name in starting]
            if all(_listeners(link, inspections) for link in awaited_links):
                break
        return inspections

    def _probe(self, links: list[Link], seconds: float) -> dict[Link, str]:
        """Return the errno name for each link that fails to connect."""

        def probe(host: Host) -> dict[str, str]:
            targets = [link.address for link in links if link.source == host]
            user = self._cluster.inventory.worker_user
            return self._call(host, Probe(targets=targets, seconds=seconds, user=user))

        sources = {link.source for link in self._testable(links)}
        replies = self._ask(probe, sources)
        probed_links = self._testable(links)  # now without the sources that failed to reply

        errors = {}
        for link in probed_links:
            errors_by_address = replies[link.source.name]
            if error := errors_by_address[link.address]:
                errors[link] = error
        return errors

    def _find_overloaded_ports(self, errors: Mapping[Link, str]) -> Mapping[str, Collection[int]]:
        """Ask each target that timed out which of its ports have too many waiting connections."""
        targets = {link.target for link, error in errors.items() if error == "ETIMEDOUT"}
        return self._ask(lambda host: self._call(host, FindOverloadedPorts()), targets)

    def _inspect(self, links: Iterable[Link]) -> dict[str, Inspection]:
        """Return the listening servers and the active faults of the hosts at both ends."""

        def inspect(host: Host) -> Inspection:
            request = Inspect(checks={}, address=host.address, ports=list(self._programs))
            return self._call(host, request)

        hosts: set[Host] = set()
        for link in self._testable(links):
            hosts.update(link.hosts)
        return self._ask(inspect, hosts)

    def _call(self, host: Host, request: Request[T]) -> T:
        if host.name in self._provisioned:
            return self._cluster.call(host, request)
        # Only the installed agent can show that a host is not provisioned.
        return self._cluster.call(host, request, python="")

    def _ask(self, work: Callable[[Host], T], hosts: set[Host]) -> dict[str, T]:
        """Return the reply of each host, and count those that fail as absent from now on."""
        replies, errors = split_results(self._cluster.each(work, hosts))
        for name, error in errors.items():
            self._absent[name] = self._explain_absence(name, error)
        return replies

    def _explain_absence(self, name: str, error: Exception) -> str:
        lacks_agent = isinstance(error, AgentError) and error.cause == "not_provisioned"
        connector = self._cluster.connector(self._cluster.inventory.host(name))
        return "not provisioned" if lacks_agent or connector.lacks_network else "unavailable"

    def _testable(self, links: Iterable[Link]) -> list[Link]:
        """Return the links whose hosts both respond. Add any absent hosts to `obstacles`."""
        testable = []
        for link in links:
            absent = [host.name for host in link.hosts if host.name in self._absent]
            if absent:
                self.obstacles.update(_Obstacle(name, self._absent[name]) for name in absent)
            else:
                testable.append(link)
        return testable

    def _rule_out_faults(
        self, links: Iterable[Link], inspections: Mapping[str, Inspection]
    ) -> list[Link]:
        """Return the links that no active fault affects. Add any such faults to `obstacles`."""
        unexplained = []
        for link in self._testable(links):
            if faults := self._faults_affecting(link, inspections):
                self.obstacles.update(faults)
            else:
                unexplained.append(link)
        return unexplained

    def _faults_affecting(
        self, link: Link, inspections: Mapping[str, Inspection]
    ) -> list[_Obstacle]:
        """Return the faults that could break a link: partitions, and faults of its server."""
        server_program = self._programs[link.port]
        obstacles = []
        for host in link.hosts:
            is_server_host = host == link.target
            for fault in inspections[host.name].faults:
                affects_server = is_server_host and fault.target == server_program
                if Trait.CUTS_OFF in fault.traits or affects_server:
                    obstacles.append(_Obstacle(host.name, f"active {fault.fault} fault"))
        return obstacles


def _kept_listening(
    link: Link, before: Mapping[str, Inspection], after: Mapping[str, Inspection]
) -> bool:
    """Return True if the same process was listening on a link's port at both inspections.

    Only then can we blame a refused connection on a REJECT rule, which looks like a closed port.
    """
    return bool(_listeners(link, before) & _listeners(link, after))


def _listeners(link: Link, inspections: Mapping[str, Inspection]) -> set[str]:
    """Return the processes that listen on a link's port."""
    listeners = inspections[link.target.name].listeners
    return {listener.process for listener in listeners if listener.port == link.port}
