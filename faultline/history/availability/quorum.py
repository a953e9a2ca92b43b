"""Decide whether too many hosts were down. A host is down if any of its selected clients is."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from faultline.history.availability.outages import Outage
from faultline.history.operation import by_begin


@dataclass(frozen=True)
class Quorum:
    """The hosts that must stay available.

    - ``hosts``: the hosts of the selected clients.
    - ``servers``: the hosts that run the user's programs, if they are known.
    - ``is_majority``: True if more than half of ``hosts`` are enough, rather than all of them.
    """

    hosts: frozenset[str]
    servers: frozenset[str]
    is_majority: bool

    @property
    def spare(self) -> int:
        """How many hosts may be down."""
        if not self.is_majority or not self.hosts:
            return 0
        return (len(self.hosts) - 1) // 2

    def is_lost_without(self, hosts: Iterable[str]) -> bool:
        return len(set(hosts)) > self.spare

    def is_lost_by(self, outages: Sequence[Outage]) -> bool:
        return self.is_lost_without(outage.host for outage in outages)

    def is_surely_lost_by(self, outages: Sequence[Outage]) -> bool:
        """Return True if too many hosts were down, whatever the servers without clients did."""
        return self.is_lost_by(outages) and not self._may_have_survived(outages)

    def _may_have_survived(self, outages: Sequence[Outage]) -> bool:
        """Return True if the available hosts and the servers without clients form a majority."""
        has_servers_without_clients = self.hosts < self.servers
        if not (self.is_majority and has_servers_without_clients):
            return False
        down = {outage.host for outage in outages}
        return down != self.hosts and 2 * len(down) < len(self.servers)

    def deciding_outage(self, outages: Sequence[Outage]) -> Outage:
        """Return the outage whose end restored the quorum, which must have been lost by them."""
        last_by_host: dict[str, Outage] = {}
        for outage in sorted(outages, key=lambda outage: -outage.ended):
            last_by_host.setdefault(outage.host, outage)
        # The quorum can do without the hosts that waited longest.
        return list(last_by_host.values())[self.spare]


def simultaneous(outages: Iterable[Outage], within: float) -> Iterator[list[Outage]]:
    """Yield each largest group of outages that have more than ``within`` seconds in common."""
    group: list[Outage] = []
    for outage in sorted(outages, key=by_begin):
        lasting = [earlier for earlier in group if earlier.ended - outage.began > within]
        if len(lasting) < len(group):  # the group is about to lose a member, so it is complete
            yield group
        group = [*lasting, outage]
    if group:
        yield group
