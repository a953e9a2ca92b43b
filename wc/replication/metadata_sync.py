"""Synchronize a job's manifests, split totals and failed splits between replicas."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.crdt.status import OriginStatus


def sync_metadata(
    replicas: ReplicaSet,
    job: str,
    origins: Sequence[str],
    sources: list[Replica],
    targets: list[Replica],
) -> None:
    """Copy the newest metadata from the sources to the targets, skipping unreachable replicas."""
    statuses = replicas.ask_all(lambda replica: replica.job(job).status(origins), sources)
    for origin in origins:
        by_source = {name: status.origins[origin] for name, status in statuses.items()}
        _sync_seal(replicas, job, origin, by_source, targets)
        _sync_manifest(replicas, job, origin, by_source, targets)
        attempts = {name: status.attempts.get(origin, 0) for name, status in statuses.items()}
        _sync_attempt(replicas, job, origin, attempts, targets)
    _sync_dead(replicas, job, origins, sources, targets)


def _sync_seal(
    replicas: ReplicaSet,
    job: str,
    origin: str,
    statuses: dict[str, OriginStatus],
    targets: list[Replica],
) -> None:
    """Copy a host's total split count to any replica where it is missing or out of date."""
    sealed = {name: -1 if o.total is None else o.revision for name, o in statuses.items()}
    latest = max(sealed, key=lambda name: sealed[name], default=None)
    if latest is not None and (total := statuses[latest].total) is not None:
        revision, retracted = statuses[latest].revision, statuses[latest].retracted_total
        stale = [r for r in targets if sealed.get(r.name, revision) < revision]
        replicas.ask_all(lambda r: r.job(job).seal(origin, revision, total, retracted), stale)


def _sync_manifest(
    replicas: ReplicaSet,
    job: str,
    origin: str,
    statuses: dict[str, OriginStatus],
    targets: list[Replica],
) -> None:
    """Copy the latest revision of a host's manifest to outdated replicas."""
    copied = {name: o.copied_revision for name, o in statuses.items()}
    latest = max(copied, key=lambda name: copied[name], default=None)
    stale = [r for r in targets if latest and copied.get(r.name, copied[latest]) < copied[latest]]
    if latest and stale:
        with suppress(Unavailable):
            if (copy := replicas.by_name[latest].job(job).manifest_copy(origin)) is not None:
                replicas.ask_all(lambda r: r.job(job).keep_manifest(origin, *copy), stale)


def _sync_attempt(
    replicas: ReplicaSet, job: str, origin: str, attempts: dict[str, int], targets: list[Replica]
) -> None:
    """Tell the target replicas how many times a host's failed splits have been retried.

    This makes them clear the failures from earlier attempts.
    """
    if latest := max(attempts.values(), default=0):
        # Update every target, because older workers do not record which attempt a split failed in.
        replicas.ask_all(lambda replica: replica.job(job).retry_dead(origin, latest), targets)


def _sync_dead(
    replicas: ReplicaSet,
    job: str,
    origins: Sequence[str],
    sources: list[Replica],
    targets: list[Replica],
) -> None:
    dead: dict[str, dict[int, Any]] = {origin: {} for origin in origins}
    for answer in replicas.ask_all(lambda replica: replica.job(job).dead(), sources).values():
        for dot, error in answer.items():
            origin, _, seq = dot.rpartition("/")
            latest = dead.get(origin, {}).get(int(seq), {})
            if origin in dead and error.get("attempt", 0) >= latest.get("attempt", 0):
                dead[origin][int(seq)] = error

    def mark(replica: Replica) -> None:
        for origin, errors in dead.items():
            if errors:
                replica.job(job).mark_dead(origin, errors)

    replicas.ask_all(mark, targets)
