"""Tell the client of a follower, which may be turned away for good, from that of a broken replica.

Both keep failing while another client is served. The difference is in their past: a leader and a
follower are never served side by side, whereas equal replicas are. So a client only has to recover
if it used to be served alongside a client that is still being served. That can be seen anywhere in
a history, so it does not take a quiet period before the first fault.

A follower's client may have a lucky success, and a change of leader lets one client succeed right
after the other. Two clients are therefore *peers* only if they both succeeded in several rounds,
without many failures in between.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from heapq import merge
from itertools import takewhile
from operator import attrgetter

from faultline.history.circumstances import Circumstances, host_of
from faultline.history.failure_rate import FOLLOWER_SHARE, FailureRate, ends_in_refusals
from faultline.history.operation import Operation, by_begin, grouped
from provision.agent.history import intended_end
from provision.agent.traits import Trait

#: A client is being served if it has this many more successes than luck would explain.
BEYOND_LUCK = 3
#: How many lucky successes each failure explains.
LUCK = 1 - FOLLOWER_SHARE


class Roles:
    """What some comparable operations, such as all writes, show about their clients' servers."""

    def __init__(self, operations: Sequence[Operation], circumstances: Circumstances) -> None:
        self._circumstances = circumstances
        self._by_client = grouped(sorted(operations, key=by_begin), circumstances.client_of)

        start = min(map(by_begin, operations))
        faults = [fault for fault in circumstances.faults if intended_end(fault) >= start]
        self._fault_starts = [fault["began"] for fault in faults]

    def explain(self, failures: Sequence[Operation], *, needs_working_leader: bool = True) -> bool:
        """Return True if some failures, in order of their start, may all be due to followers.

        Another client must have been served in the meantime. If ``needs_working_leader`` is set,
        that must have been more than luck.
        """
        was_served = _had_more_than_luck if needs_working_leader else _had_a_success
        for client, streak in grouped(failures, self._circumstances.client_of).items():
            if not ends_in_refusals(streak) and not self._followers_cause_errors():
                return False
            possible_leaders = [
                name
                for name, attempts in self._by_client.items()
                if host_of(name) != host_of(client) and was_served(_during(streak, attempts))
            ]
            if not possible_leaders:
                return False
            if any(self._are_peers(client, name, streak[0].began) for name in possible_leaders):
                return False
        return True

    def _followers_cause_errors(self) -> bool:
        """Return True if a client got errors, rather than refusals, until it was first served."""
        for attempts in self._by_client.values():
            failures = list(takewhile(lambda attempt: not attempt.was_served, attempts))
            if failures and not ends_in_refusals(failures):
                return True
        return False

    def _are_peers(self, client: str, other: str, failing_since: float) -> bool:
        # The quiet start of a history is enough to show this, however short it was.
        quiet_until = min(self._fault_starts, default=failing_since)
        if all(self._was_mostly_served(name, quiet_until) for name in (client, other)):
            return True

        rounds = 0.0
        served_in_round: set[str] = set()
        has_failed = False
        for attempt in merge(self._by_client[client], self._by_client[other], key=by_begin):
            if not attempt.was_served:
                has_failed = True
                rounds = max(0.0, rounds - LUCK)
            elif not (has_failed and self._may_have_two_leaders(attempt.began)):
                served_in_round.add(self._circumstances.client_of(attempt))

            if len(served_in_round) == 2:
                served_in_round.clear()
                rounds += 1
                if rounds >= BEYOND_LUCK:
                    return True
        return False

    def _was_mostly_served(self, client: str, until: float) -> bool:
        attempts = self._by_client[client]
        served = [attempt.was_served for attempt in attempts if attempt.ended < until]
        return sum(served) > len(served) / 2

    def _may_have_two_leaders(self, moment: float) -> bool:
        """Return True during a network fault, which can hide a new leader from the old one."""
        return any(
            Trait.CUTS_OFF in fault["traits"] and fault["began"] <= moment < intended_end(fault)
            for fault in self._circumstances.faults
        )


def _during(streak: Sequence[Operation], attempts: Sequence[Operation]) -> Sequence[Operation]:
    """Return the attempts that started during a streak, or else the last one before it."""
    first = bisect_left(attempts, streak[0].began, key=by_begin)
    after_last = bisect_right(attempts, streak[-1].ended, key=by_begin)
    return attempts[first:after_last] or attempts[:first][-1:]


def _had_a_success(attempts: Sequence[Operation]) -> bool:
    return any(attempt.was_served for attempt in attempts)


def _had_more_than_luck(attempts: Sequence[Operation]) -> bool:
    successes = sum(attempt.was_served for attempt in attempts)
    failures = len(attempts) - successes
    if successes - LUCK * failures >= BEYOND_LUCK:
        return True
    return successes > 0 and FailureRate.of(attempts, attrgetter("was_served")).share < 0.5
