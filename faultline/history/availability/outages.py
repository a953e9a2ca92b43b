"""Find the gaps between a client's successes, and the outages in which it kept trying in vain."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise

from faultline.history.availability.periods import Period
from faultline.history.circumstances import host_of
from faultline.history.operation import OK, Operation, by_begin, by_end
from faultline.history.spans import Span, everything_but, intersection, overlapping


@dataclass(frozen=True, eq=False)
class Outage:
    """More than ``within`` seconds in which a client kept trying, and nothing succeeded.

    ``attempts`` are the operations that were running during the outage, in order of their start.
    """

    client: Client
    began: float
    ended: float
    attempts: Sequence[Operation]

    @property
    def host(self) -> str:
        return self.client.host

    @property
    def span(self) -> Span:
        return Span(self.began, self.ended)

    @property
    def witness(self) -> list[Operation]:
        """The operation before the outage, its first attempt, and its last two attempts."""
        before = self.client.ended_in(Span(-math.inf, self.began))[-1:]
        return [*before, self.attempts[0], *self.attempts[1:][-2:]]


@dataclass(frozen=True, eq=False)
class Client:
    """One client's operations, including those of its threads, in order of completion.

    - ``stalls``: the time that does not count, such as when the client may have been paused.
    - ``within``: the limit on outages, in seconds.
    - ``kind``: set if ``operations`` only has the client's operations of this kind.
    """

    name: str
    operations: Sequence[Operation]
    stalls: Sequence[Span]
    within: float
    kind: str | None = None

    @property
    def host(self) -> str:
        return host_of(self.name)

    @property
    def longest_rest(self) -> float:
        """A client that has no operation running for longer than this has stopped trying."""
        return self.within / 2

    @cached_property
    def successes(self) -> list[Operation]:
        return [operation for operation in self.operations if operation.result == OK]

    @cached_property
    def long_gaps(self) -> list[Span]:
        """The gaps that exceed the limit, including the endless ones before and after the run."""
        times = [-math.inf, *map(by_end, self.successes), math.inf]
        return [
            Span(began, ended) for began, ended in pairwise(times) if ended - began > self.within
        ]

    @cached_property
    def _operations_by_start(self) -> list[Operation]:
        return sorted(self.operations, key=by_begin)

    def restricted_to(self, operations: Sequence[Operation], kind: str | None = None) -> Client:
        """Return this client as if it had performed only some of its operations."""
        return replace(self, operations=sorted(operations, key=by_end), kind=kind)

    def ended_in(self, span: Span) -> Sequence[Operation]:
        """Return the operations that ended after the span's start, up to and including its end."""
        first = bisect_right(self.operations, span.began, key=by_end)
        after_last = bisect_right(self.operations, span.ended, key=by_end)
        return self.operations[first:after_last]

    def next_success(self, moment: float) -> float:
        """Return when the client next succeeded after a moment, or infinity if it never did."""
        index = bisect_right(self.successes, moment, key=by_end)
        return self.successes[index].ended if index < len(self.successes) else math.inf

    def long_gaps_in(self, period: Period) -> Iterator[Span]:
        """Yield the long gaps that count against a period.

        A gap counts against every period in which it exceeds the limit. A gap across the start of a
        fault also counts against the period that contains its middle.
        """
        for gap in overlapping(self.long_gaps, period.span):
            inside_period = gap.clipped_to(period.span)
            whole_gap = gap.clipped_to(period.limited)
            period_has_middle = period.began <= whole_gap.middle < period.ended
            if inside_period.seconds > self.within:
                yield inside_period
            elif whole_gap.seconds > self.within and period_has_middle:
                yield whole_gap

    def outages_in(self, spans: Sequence[Span]) -> Iterator[Outage]:
        """Yield the client's outages. Only the time within a single span counts towards each."""
        awake = intersection(spans, everything_but(self.stalls))
        gaps = [gap for gap in intersection(self.long_gaps, awake) if gap.seconds > self.within]
        for gap, running in zip(gaps, self._running_in_each(gaps), strict=True):
            for attempts in self._split_at_long_rests(running):
                trying = Span(attempts[0].began, max(map(by_end, attempts))).clipped_to(gap)
                if trying.seconds - _rest_before_success(attempts) > self.within:
                    yield Outage(self, trying.began, trying.ended, attempts)

    def _running_in_each(self, spans: Sequence[Span]) -> Iterator[list[Operation]]:
        """Yield the operations that were running during each span, in order of their start."""
        running: list[Operation] = []
        seen_count = 0
        for span in spans:
            # Add the operations that have started since the last span, and drop the finished ones.
            started_count = bisect_left(self._operations_by_start, span.ended, key=by_begin)
            candidates = running + self._operations_by_start[seen_count:started_count]
            running = [operation for operation in candidates if operation.ended > span.began]
            seen_count = started_count
            yield running

    def _split_at_long_rests(self, operations: Sequence[Operation]) -> list[list[Operation]]:
        """Divide operations into streaks, in each of which the client kept trying."""
        streaks: list[list[Operation]] = []
        busy_until = -math.inf
        for operation in operations:
            if operation.began - busy_until > self.longest_rest:
                streaks.append([])
            streaks[-1].append(operation)
            busy_until = max(busy_until, operation.ended)
        return streaks


def _rest_before_success(attempts: Sequence[Operation]) -> float:
    """Return how long the client rested before the attempt that succeeded, if there was one.

    This does not count towards an outage, because the system may already have recovered.
    """
    success = next((attempt for attempt in attempts if attempt.result == OK), None)
    if success is None:
        return 0.0
    earlier_ends = (attempt.ended for attempt in attempts if attempt.began < success.began)
    busy_until = max(earlier_ends, default=success.began)
    return max(0.0, success.began - busy_until)
