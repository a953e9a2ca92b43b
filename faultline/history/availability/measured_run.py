"""The input of the availability rules: a run with its periods, clients and outages."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from faultline.history.availability.outages import Client, Outage
from faultline.history.availability.periods import Period, periods_from_heals, periods_from_starts
from faultline.history.availability.quorum import Quorum, simultaneous
from faultline.history.availability.requirement import HEAL, MAJORITY, Requirement
from faultline.history.circumstances import host_of, is_on_client
from faultline.history.operation import OK, by_begin, by_end, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import Recovery
from faultline.history.skews import reach
from faultline.history.spans import Span, everything_but, intersection
from provision.agent.traits import Trait


@dataclass(frozen=True)
class MeasuredRun:
    """A recorded run, measured against a requirement. It decides nothing about the verdict.

    The time in the ``excused`` spans does not count towards any outage.
    """

    recorded: RecordedRun
    requirement: Requirement
    excused: Sequence[Span] = ()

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

    @cached_property
    def interrupted_outages(self) -> list[Outage]:
        """The outages whose parts between several faults add up to more than the limit.

        A program that is restarted has to begin its recovery again, so such a fault ends the sum.
        """
        if len(self.calm_periods) < 2:
            return []
        calm = [period.span for period in self.calm_periods]
        faults = self.recorded.circumstances.faults
        restarts = [reach(fault) for fault in faults if Trait.RESTARTS in fault["traits"]]
        spans = intersection(everything_but(restarts), [Span(calm[0].began, calm[-1].ended)])

        outages = []
        for outage in self._outages_in(spans) + self._outages_by_kind_in(spans):
            parts = [part.seconds for part in intersection(calm, [outage.span])]
            if len(parts) > 1 and sum(parts) > self.requirement.within:
                outages.append(outage)
        return outages

    def _outages_in(self, spans: Sequence[Span]) -> list[Outage]:
        return [outage for client in self.clients for outage in client.outages_in(spans)]

    @cached_property
    def _outages_of_one_kind(self) -> list[Outage]:
        """While no fault is active, each kind that has worked for a client must keep working."""
        return self._outages_by_kind_in([period.span for period in self.calm_periods])

    def _outages_by_kind_in(self, spans: Sequence[Span]) -> list[Outage]:
        """Return the outages of single kinds, except for those of writes to a follower."""
        outages: list[Outage] = []
        for client in self._clients_by_kind:
            if client.successes:
                since_it_worked = Span(client.successes[0].ended, math.inf)
                outages += client.outages_in(intersection(spans, [since_it_worked]))
        return [outage for outage in outages if not self._may_be_due_to_a_follower(outage)]

    def _may_be_due_to_a_follower(self, outage: Outage) -> bool:
        failures = [attempt for attempt in outage.attempts if attempt.result != OK]
        if not failures:
            return False  # the request was only slow
        roles = self.recovery.roles(failures[0].action)
        return roles.explain(failures, needs_working_leader=False)

    @cached_property
    def _clients_by_kind(self) -> list[Client]:
        """Each client once for each kind of operation, with only those operations.

        Swaps are left out, because a failed swap may only have lost a race.
        """
        clients = []
        for kind in sorted(self.recorded.by_kind.keys() - {"swap"}):
            operations = self.recovery.operations_by_client(kind)
            for client in self.clients:
                clients.append(client.restricted_to(operations.get(client.name, ()), kind))
        return clients

    def _stalls(self, client: str) -> list[Span]:
        """Return the time that does not count towards a client's outages.

        This includes the time in which any client on the same host was paused or killed. A fault
        names a process, such as client-2, and the history does not say which client it was.
        """
        circumstances = self.recorded.circumstances
        stalls = [
            Span(fault["began"], math.inf if fault["ended"] is None else fault["ended"])
            for fault in circumstances.faults
            if is_on_client(fault) and fault["host"] == host_of(client)
        ]
        if circumstances.is_stranded(client):
            stalls.append(Span(circumstances.damaged_since, math.inf))
        return [*stalls, *self.excused]
