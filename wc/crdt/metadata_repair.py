"""Repair the metadata that shows whether a counter is complete.

P and N say which splits have been counted, but not which ones should be. Replicas therefore also
store the following for each origin. None of it affects the counts, and the newest version wins.

- The *manifest* lists the origin's splits. This package only sees its revision number and bytes.
- The *seal* gives the final number of splits in a revision, and how many of them are retracted.
- *Dead* splits could not be counted. Retrying them starts a new *attempt*, which clears them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress

from wc.crdt.replicated_counter import AnyCounter
from wc.crdt.status import ReplicaJobStatus
from wc.crdt.store import CounterStore
from wc.errors import Unavailable
from wc.protocol.host_state import OriginFacts
from wc.protocol.job_progress import SplitError

#: One origin's status on each reachable replica, by replica name.
Statuses = dict[str, OriginFacts]


def copy_metadata(
    counter: AnyCounter, origins: Sequence[str], replicas: set[str], targets: set[str]
) -> None:
    """Copy the newest metadata on any of the named ``replicas`` to the ``targets`` among them."""
    statuses = counter.read_all(lambda source: source.status(origins), replicas)
    if not statuses:
        return

    for origin in origins:
        by_replica = {name: status.origins[origin] for name, status in statuses.items()}
        _copy_seal(counter, origin, by_replica, targets)
        _copy_manifest(counter, origin, by_replica, targets)
        _copy_attempt(counter, origin, statuses.values(), targets)

    for origin, errors in _dead_splits(counter, replicas).items():
        if origin in origins:
            _mark_dead(counter, origin, errors, targets)


def _copy_seal(counter: AnyCounter, origin: str, statuses: Statuses, targets: set[str]) -> None:
    revisions = {replica: status.sealed_revision for replica, status in statuses.items()}
    source, stale = _newest_and_stale(revisions)
    newest = statuses[source]

    def seal(store: CounterStore) -> None:
        store.seal(origin, newest.revision, newest.total or 0, newest.retracted_total)

    counter.ask_all(seal, stale & targets)


def _copy_manifest(counter: AnyCounter, origin: str, statuses: Statuses, targets: set[str]) -> None:
    revisions = {replica: status.copied_revision for replica, status in statuses.items()}
    source, stale = _newest_and_stale(revisions)
    stale_targets = stale & targets
    if not stale_targets:
        return

    with suppress(Unavailable):
        if manifest := counter.source(source).manifest_copy(origin):
            counter.ask_all(
                lambda store: store.keep_manifest(origin, manifest.revision, manifest.packed),
                stale_targets,
            )


def _newest_and_stale(revisions: dict[str, int]) -> tuple[str, set[str]]:
    """Return a replica that has the newest revision, and the replicas that have an older one."""
    newest = max(revisions, key=lambda name: revisions[name])
    return newest, {name for name in revisions if revisions[name] < revisions[newest]}


def _copy_attempt(
    counter: AnyCounter, origin: str, statuses: Iterable[ReplicaJobStatus], targets: set[str]
) -> None:
    """Tell the targets about the latest retry, so that they clear the failures from before it."""
    latest_attempt = max(status.attempts.get(origin, 0) for status in statuses)
    if latest_attempt:
        # Update every target, because a failure does not always name its attempt.
        counter.ask_all(lambda store: store.retry_dead(origin, latest_attempt), targets)


def _mark_dead(
    counter: AnyCounter, origin: str, errors: dict[int, SplitError], targets: set[str]
) -> None:
    counter.ask_all(lambda store: store.mark_dead(origin, errors), targets)


def _dead_splits(counter: AnyCounter, replicas: set[str]) -> dict[str, dict[int, SplitError]]:
    """Return each dead split's latest error, by origin and sequence number."""
    dead: dict[str, dict[int, SplitError]] = defaultdict(dict)
    for errors in counter.read_all(lambda source: source.dead(), replicas).values():
        for dot, error in errors.items():
            origin, _, seq = dot.rpartition("/")
            previous = dead[origin].get(int(seq))
            if previous is None or error.get("attempt", 0) >= previous.get("attempt", 0):
                dead[origin][int(seq)] = error
    return dead
