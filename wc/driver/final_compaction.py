"""Compact a job's counts after it has finished and the driver has become idle."""

from __future__ import annotations

import logging

from faultline_common.wording import plural
from wc.backends.replica_set import ReplicaSet
from wc.counts import kernel
from wc.crdt import bitmap
from wc.crdt.compaction import compact
from wc.crdt.shared_compaction import SharedCompaction
from wc.driver.job_context import JobContext
from wc.driver.mid_job_compaction import bases_would_be_larger
from wc.jobs.spec import JobSpec

log = logging.getLogger(__name__)

#: Hosts take turns to compact deltas of at least this many bytes.
TURN_BYTES = 32 << 20
#: The longest time that a host waits for its turn, in seconds.
TURN_SECONDS = 30.0


def compact_finished_job(job: JobContext, digest: str, waited_seconds: float) -> bool:
    """Do this host's share of the compaction. Return True once no host has anything left to do.

    ``digest`` identifies the job's result, and ``waited_seconds`` is how long the compaction has
    been due. Raises the same exceptions as `SharedCompaction`.
    """
    up_to_date = [status for status in job.statuses().values() if status.digest == digest]
    if len(up_to_date) != len(job.replicas.all):
        return False  # compaction needs every replica to be reachable and up to date

    if is_smaller_uncompacted(job.spec, job.replicas):
        log.info("%s: not compacting, because that would not save memory", job.name)
        return True

    goals = {origin: _last_compactable_split(job, origin) for origin in job.origins}
    compacted_splits = _compact(job, waited_seconds)
    if compacted_splits is None:  # this host has to wait
        return False
    if compacted_splits > 0:
        kernel.release_memory()
        log.info("%s: compacted %s", job.name, plural(compacted_splits, "split"))
    return _is_compacted_through(job, goals)


def _last_compactable_split(job: JobContext, origin: str) -> int:
    """Return the last split before the first gap, such as 2 if splits 1, 2 and 4 are applied."""
    return bitmap.prefix(job.store.dot_sets(origin).applied)


def _is_compacted_through(job: JobContext, goals: dict[str, int]) -> bool:
    """Return True if each origin's splits are compacted up to its split number in ``goals``.

    They may not be if a replica has lost some splits, or if another driver is late.
    """
    return all(job.store.dot_sets(origin).through >= goal for origin, goal in goals.items())


def is_smaller_uncompacted(spec: JobSpec, replicas: ReplicaSet) -> bool:
    """Return True if compacting a finished job could increase its memory use.

    Compaction merges the counts of many splits (deltas) into one total (a base). Deltas can be
    compressed, but a base cannot, so the base may be larger.
    """
    if not spec.compressed:
        return False
    store = replicas.all[0].job(spec.name)
    extent = store.extent()
    if extent is None or store.status(spec.origins).has_bases:
        return False

    # Each replica estimates the sizes differently. Ask them all, so that the drivers agree.
    answers = replicas.ask_all(lambda replica: replica.job(spec.name).delta_bytes(spec.origins))
    estimates: list[int] = []
    for bytes_by_origin in answers.values():
        estimates += bytes_by_origin.values()
    if not estimates:
        return False
    return bases_would_be_larger(extent.distinct, delta_bytes=max(estimates))


def _compact(job: JobContext, waited_seconds: float) -> int | None:
    """Return the number of splits that were compacted, or None if this host has to wait."""
    # Streams do not share the work among the hosts, and neither can a job that has lost a host.
    has_lost_hosts = len(job.present) < len(job.origins)
    if job.spec.stream or has_lost_hosts:
        return compact(job.counter, job.host, job.origins, fills_gaps=bool(job.spec.stream))

    shared = SharedCompaction(job.counter, job.host, job.origins)
    # The previous host cannot compact its counts until this host has archived them.
    shared.keep()

    # Wait for our turn, but not forever, because the other host may be unable to compact.
    if waited_seconds <= TURN_SECONDS and _is_another_hosts_turn(job):
        return None
    return shared.fold()


def _is_another_hosts_turn(job: JobContext) -> bool:
    """Return True while a host that comes earlier in the job has a lot left to compact.

    Compaction needs more memory before it frees any, so the hosts take turns.
    """
    earlier_hosts = job.origins[: job.origins.index(job.host)]
    return any(size >= TURN_BYTES for size in job.store.delta_bytes(earlier_hosts).values())
