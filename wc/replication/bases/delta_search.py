"""Search for deltas in the host's archive and on the replicas."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.replication.bases.delta_archive import Archive


def search_deltas(
    replicas: Iterable[Replica], job: str, origin: str, seqs: list[int], archive: Archive | None
) -> dict[int, bytes]:
    """Look up deltas in the archive, falling back to the reachable replicas.

    Returns the deltas that were found, keyed by sequence number.
    """
    deltas = archive.get(origin, seqs) if archive is not None and seqs else {}
    for replica in replicas:
        if missing := [seq for seq in seqs if seq not in deltas]:
            with suppress(Unavailable):
                answers = replica.job(job).contents(origin, missing)
                deltas |= {s: d for s, d in zip(missing, answers, strict=True) if d is not None}
    return deltas


def unretractable_splits(
    replicas: ReplicaSet, job: str, origin: str, seqs: list[int], archive: Archive
) -> list[int]:
    """Return the splits that this host cannot retract because their counts are unavailable.

    This happens when a split has been compacted and its original counts are neither on a replica
    nor in this host's archive.
    """
    answers = replicas.ask_all(lambda replica: replica.job(job).dot_sets(origin))
    through = max((dots.through for dots in answers.values()), default=0)
    inside = [seq for seq in seqs if seq <= through]
    deltas = search_deltas(replicas.available(), job, origin, inside, archive)
    return [seq for seq in inside if seq not in deltas]
