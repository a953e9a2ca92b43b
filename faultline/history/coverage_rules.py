"""Rules about how well a history tested its keys.

A single key is enough to show a violation, but it is not fair to expect evidence from every key. If
the clients use hundreds of keys, some will be used only during an outage, or never be read after an
update. Such keys get a note, as long as the other keys show that the system works.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from operator import attrgetter

from faultline.history import messages
from faultline.history.circumstances import NO_RECOVERY
from faultline.history.convergence import convergence_messages
from faultline.history.convergence.counters import CounterKey
from faultline.history.findings import Finding
from faultline.history.key_history import Key
from faultline.history.operation import OK, Operation, by_begin, by_end, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import LAST_TRIES
from faultline.history.register_rules import RegisterKey
from provision.agent.history import intended_end

#: A key with at most this many updates or attempts may lack evidence by chance.
RARE_USES = 10
#: If no more keys than this worked, they must outnumber the keys that did not.
FEW_KEYS = 10
#: A client may happen to fail this many times on keys that it never gets to try again.
CHANCE_FAILURES = 5
#: A counter with at least this share of all increments must have a narrow range of totals.
MAJOR_SHARE = 0.1


@dataclass(frozen=True)
class Coverage:
    """All the keys of one type: registers, sets, counters or instances of a model.

    ``passed`` has those that served some request, and against which their own rules found nothing.
    """

    run: RecordedRun
    keys: Sequence[Key]
    passed: Sequence[Key]

    @cached_property
    def unserved(self) -> list[Key]:
        """The keys that never worked, unless only the clients of a refusing program used them."""
        is_stranded = self.run.circumstances.is_stranded
        keys = [key for key in self.keys if not key.was_served]
        return [key for key in keys if not all(is_stranded(use.process) for use in key.operations)]

    def failures_followed_by_success(self, key: Key) -> list[Operation]:
        """Return the failures on a key after which the client's very next operation succeeded.

        A total outage causes only one such failure for each client, however long it lasts.
        """
        return self._failures_followed_by_success.get(key.name, [])

    @cached_property
    def _failures_followed_by_success(self) -> dict[str, list[Operation]]:
        operations = sorted(self.run.operations, key=by_begin) if self.run.unsuccessful else []
        failures = []
        for client_operations in grouped(operations, attrgetter("process")).values():
            for operation, following in pairwise(client_operations):
                if not operation.was_served and following.result == OK:
                    failures.append(operation)
        return grouped(failures, attrgetter("of"))


def key_never_worked(coverage: Coverage) -> Iterator[Finding]:
    """Report the keys on which nothing succeeded. If an outage explains that, it is only a note."""
    unserved = coverage.unserved
    if not unserved:
        return
    reason = messages.key_never_worked(unserved, len(coverage.keys))
    served_count = len(coverage.keys) - len(unserved)
    too_few_worked = served_count <= FEW_KEYS and served_count <= len(unserved)
    if too_few_worked or _a_key_kept_failing(coverage) or _keys_failed_after_all_outages(coverage):
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)
    else:
        yield Finding.note(reason)


def no_update_was_observed(coverage: Coverage) -> Iterator[Finding]:
    """Report each key whose updates no read saw.

    If updates were seen on another key, then keys that were rarely updated outside an outage only
    get a note.
    """
    unobserved = [key for key in coverage.passed if not key.has_observed_update()]
    others_were_observed = len(unobserved) < len(coverage.passed)
    rare_keys = []
    for key in filter(_needs_an_observed_update, unobserved):
        uses = len(key.acknowledged) + len(coverage.failures_followed_by_success(key))
        if others_were_observed and uses <= RARE_USES:
            rare_keys.append(key)
        else:
            yield Finding.unknown(messages.no_update_was_observed(key))
    if rare_keys:
        yield Finding.note(messages.rare_keys_were_not_observed(rare_keys, len(coverage.keys)))


def swap_fails_although_value_matches(coverage: Coverage) -> Iterator[Finding]:
    """Report swaps that failed although they expected the right value, if none succeeded later.

    This is not a violation, because a client also records a refused request as a failed swap. A few
    such failures are put down to chance, unless no swap ever succeeded.
    """
    registers = [key for key in coverage.passed if isinstance(key, RegisterKey)]
    successes = [swap for swap in coverage.run.by_kind.get("swap", ()) if swap.result == OK]
    last_success = max(map(by_end, successes), default=-math.inf)

    # Frequent failures are reported for each register. Rare ones are added up over all registers.
    rare_failures = []
    for register in registers:
        failures = register.unexplained_swap_failures()
        if len(failures) > RARE_USES:
            reason = messages.swap_fails_although_value_matches(failures)
            yield Finding.unknown(reason, waived_by=NO_RECOVERY)
        else:
            rare_failures += failures

    last_failures = [swap for swap in rare_failures if swap.began > last_success]
    tolerated_failures = LAST_TRIES if successes else 0
    if len(last_failures) > tolerated_failures:
        reason = messages.swap_fails_although_value_matches(last_failures)
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)


def pass_could_hide_doubling(coverage: Coverage) -> Iterator[Finding]:
    """Report each counter that might also have passed had it counted twice or half as much.

    A counter with a small share of the increments only gets a note, if most counters are precise.
    """
    counters = [key for key in coverage.passed if isinstance(key, CounterKey)]
    imprecise = [counter for counter in counters if counter.could_hide_doubling()]
    most_are_precise = len(imprecise) < len(counters) / 2
    total_updates = sum(len(counter.updates) for counter in counters)
    largest_minor_size = max(RARE_USES, MAJOR_SHARE * total_updates)

    for counter in imprecise:
        reason = convergence_messages.pass_could_hide_doubling(counter.name, counter.totals)
        if most_are_precise and len(counter.updates) <= largest_minor_size:
            yield Finding.note(reason, subject="doubling", size=len(counter.updates))
        else:
            yield Finding.unknown(reason)


COVERAGE_RULES = (
    key_never_worked,
    no_update_was_observed,
    swap_fails_although_value_matches,
    pass_could_hide_doubling,
)


def _a_key_kept_failing(coverage: Coverage) -> bool:
    """Return True if one key failed again and again while its clients succeeded on other keys."""
    return any(
        len(coverage.failures_followed_by_success(key)) > RARE_USES for key in coverage.unserved
    )


def _keys_failed_after_all_outages(coverage: Coverage) -> bool:
    """Return True if the unserved keys went on failing long after all the others had stopped.

    This is what a shard that is down looks like if each of its keys is used only a few times.
    """
    run = coverage.run
    unserved_names = {key.name for key in coverage.unserved}
    other_failures = [
        operation
        for operation in run.unsuccessful
        if operation.of not in unserved_names and not operation.was_served
    ]
    last_other_failure = max(map(by_end, other_failures), default=run.start)
    last_heal = max(map(intended_end, run.circumstances.faults), default=-math.inf)
    calm_since = max(last_other_failure, last_heal)
    run_end = max(map(by_end, run.operations))

    # Only count the second half of the calm period, so that the system has had time to recover.
    halfway = (calm_since + run_end) / 2
    failures = [
        failure
        for key in coverage.unserved
        for failure in coverage.failures_followed_by_success(key)
    ]
    return sum(failure.began > halfway for failure in failures) > CHANCE_FAILURES


def _needs_an_observed_update(key: Key) -> bool:
    return isinstance(key, CounterKey) or key.needs_an_observed_update
