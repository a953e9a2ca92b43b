"""The input of the availability rules: a run with its periods, clients and outages."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from faultline.history.availability.outages import Client, Outage
from faultline.history.availability.periods import Period, periods_from_heals, periods_from_starts
from faultline.history.availability.quorum import Quorum, simultaneous
from faultline.history.availability.requirement import HEAL, MAJORITY, Requirement, host_of
from faultline.history.availability.spans import Span, intersection
from faultline.history.circumstances import is_on_client
from faultline.history.operation import by_begin, by_end, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import Recovery


@dataclass(frozen=True)
class MeasuredRun:
    """A recorded run, measured against a requirement. It decides nothing about the verdict."""

    recorded: RecordedRun
    requirement: Requirement

    @cached_property
    def end(self) -> float:
        """When the last operation ended."""
        return max(map(by_end, self.recorded.operations), default=-math.inf)

    @cached_property
    def last_request(self) -> float:
        """When the last operation started."""
        return max(map(by_begin, self.recorded.operations), default=-math.inf)

    @cached_property
    def recovery(self) -> Recovery:
        return Recovery(self.recorded.without_setup)

    @cached_property
    def fault_periods(self) -> list[Period]:
        """A period from the start of each fault that was active while the clients ran."""
        faults = [fault for fault in self.recorded.evidence.faults if fault.began <= self.end]
        return periods_from_starts(faults, self.recorded.start)

    @cached_property
    def calm_periods(self) -> list[Period]:
        """The periods after a fault in which no fault was active."""
        return periods_from_heals(self.fault_periods, self.end)

    @property
    def periods(self) -> list[Period]:
        """The periods in which the limit applies."""
        return self.calm_periods if self.requirement.after == HEAL else self.fault_periods

    @property
    def limited_time(self) -> list[Span]:
        """The time in which the limit applies. Only after a heal does a new fault interrupt it."""
        return sorted({period.limited for period in self.periods})

    @cached_property
    def clients(self) -> list[Client]:
        """The selected clients, including any that recorded no operations."""
        circumstances = self.recorded.circumstances
        in_order = sorted(self.recorded.without_setup.operations, key=by_end)
        operations = grouped(in_order, circumstances.client_of)
        names = self.requirement.select(operations.keys() | circumstances.clients)
        within = self.requirement.within
        return [
            Client(name, operations.get(name, ()), self._stalls(name), within) for name in names
        ]

    @cached_property
    def quorum(self) -> Quorum:
        return Quorum(
            hosts=frozenset(client.host for client in self.clients),
            servers=frozenset(self.recorded.circumstances.hosts),
            is_majority=self.requirement.clients == MAJORITY,
        )

    @cached_property
    def outages(self) -> list[Outage]:
        """Every outage of a selected client, including those of a single kind of operation."""
        return self._outages_in(self.limited_time) + self._outages_of_one_kind

    @cached_property
    def simultaneous_outages(self) -> list[list[Outage]]:
        """The groups of outages that overlap for longer than the limit. A group can have one."""
        return list(simultaneous(self.outages, self.requirement.within))

    @cached_property
    def outages_by_period(self) -> list[list[Outage]]:
        """For each of the `periods`, the outages that exceed the limit within that period alone."""
        spans = [period.span for period in self.periods]
        by_period: list[list[Outage]] = [[] for _ in spans]
        for outage in self._outages_in(spans) + self._outages_of_one_kind:
            index = bisect_right(spans, outage.began, key=by_begin) - 1
            by_period[index].append(outage)
        return by_period

    def _outages_in(self, spans: Sequence[Span]) -> list[Outage]:
        return [outage for client in self.clients for outage in client.outages_in(spans)]

    @cached_property
    def _outages_of_one_kind(self) -> list[Outage]:
        """While no fault is active, each kind that has worked for a client must keep working."""
        calm = [period.span for period in self.calm_periods]
        outages: list[Outage] = []
        for client in self._clients_by_kind():
            if client.successes:
                since_it_worked = Span(client.successes[0].ended, math.inf)
                outages += client.outages_in(intersection(calm, [since_it_worked]))
        return outages

    def _clients_by_kind(self) -> Iterator[Client]:
        """Yield each client once for each kind of operation, with only those operations.

        Swaps are left out, because a failed swap may only have lost a race. So is any kind that
        some client may be refused for good, as writes to a follower are.
        """
        for kind in sorted(self.recorded.by_kind.keys() - {"swap"}):
            if self.recovery.possible_followers(kind):
                continue
            operations = self.recovery.operations_by_client(kind)
            for client in self.clients:
                yield client.restricted_to(operations.get(client.name, ()), kind)

    def _stalls(self, client: str) -> list[Span]:
        """Return when any client on the same host was paused or killed.

        A fault names a process, such as client-2, and the history does not say which client it was.
        """
        return [
            Span(fault["began"], math.inf if fault["ended"] is None else fault["ended"])
            for fault in self.recorded.circumstances.faults
            if is_on_client(fault) and fault["host"] == host_of(client)
        ]
