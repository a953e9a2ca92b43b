"""Deletes jobs: on this host at once, and on a host that was away as soon as it is back.

A deleted job leaves a tombstone on each host's disk and on each replica. Each host's driver looks
for tombstones that its host lacks, and deletes their jobs like the command. So a host that was away
does not bring the job back, and neither does a Redis that returned to an earlier checkpoint.
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core.files import atomic_file
from wc.jobs import tombstones as on_disk
from wc.jobs.spec import JobSpec
from wc.jobs.tombstones import Tombstones

log = logging.getLogger(__name__)

#: Seconds between two purges of deleted jobs' keys. A worker that was stopped or cut off may commit
#: long after the deletion.
PURGE_SECONDS = 10.0


def delete(own: Replica, jobs: Path, tombstones: Tombstones) -> None:
    """Delete these jobs on this host. The call may be repeated.

    Raises Unavailable if the host's replica does not answer: the driver deletes them there later.
    """
    try:
        on_disk.add(jobs, tombstones)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        for name in tombstones:  # that makes room; without a tombstone the driver restores them
            _remove(jobs, name)
        on_disk.add(jobs, tombstones)
    for name in tombstones:
        _remove(jobs, name)  # before the replica has the tombstone: the driver looks for that
    own.registry.delete(tombstones)


def known_jobs(replicas: ReplicaSet) -> dict[str, list[JobSpec]]:
    """Return each reachable replica's jobs, without those that any of them has deleted."""
    answers = replicas.ask_all(lambda r: (r.registry.jobs(), r.registry.deleted()))
    deleted = {name for _, tombstones in answers.values() for name in tombstones}
    return {
        replica: [spec for spec in specs if spec.name not in deleted]
        for replica, (specs, _) in answers.items()
    }


class JobDeletion:
    """The driver's part: deletes jobs on its host that were deleted on other hosts."""

    def __init__(self, replicas: ReplicaSet, own: Replica, jobs: Path) -> None:
        self._replicas = replicas
        self._own = own
        self._jobs = jobs
        self._purge_at = 0.0

    def run(self) -> list[str]:
        """Delete the jobs of new tombstones, and return their names. Never raises for a lost
        replica."""
        answers = self._replicas.ask_all(lambda replica: replica.registry.deleted())
        disk = on_disk.read(self._jobs)
        tombstones = _union([disk, *answers.values()])
        own = answers.get(self._own.name)
        new = {
            n: o
            for n, o in tombstones.items()
            if n not in disk or (own is not None and n not in own)
        }
        with suppress(Unavailable):
            if new:
                log.info("deleted: %s", ", ".join(sorted(new)))
                delete(self._own, self._jobs, new)
            if own is not None and time.monotonic() >= self._purge_at:
                self._own.registry.purge(tombstones)
                self._purge_at = time.monotonic() + PURGE_SECONDS
        return sorted(new)


def _union(tombstones: Iterable[Tombstones]) -> Tombstones:
    return {name: origins for part in tombstones for name, origins in part.items()}


def _remove(jobs: Path, name: str) -> None:
    """Remove a job's folder. It is renamed first, so that it disappears at once. Raises OSError."""
    gone = jobs / f".deleted-{name}"
    if gone.exists():  # a removal was cut short
        shutil.rmtree(gone)
    with suppress(FileNotFoundError):
        os.rename(jobs / name, gone)
        atomic_file.sync_folder(jobs)
        shutil.rmtree(gone)
