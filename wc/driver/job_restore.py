"""Restore job directories from the replicas after a host is wiped or replaced.

Every replica stores each job's specification and all of its manifests. If this host takes part in a
job but has no directory for it, the driver recreates the directory from those copies and runs the
job as usual.

A job may also be prepared on this host but not yet active. This means that the controller was
interrupted after activating the job on another host, so the driver activates it here too.

A host that joined the cluster after a job started has no splits in that job and does not run the
job loop. Its replica receives the counts through repair, and its driver publishes the totals.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core.config import Config
from wc.jobs import tombstones
from wc.jobs.folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.replication.job_deletion import known_jobs
from wc.replication.merged_view import View

log = logging.getLogger(__name__)


def restore(replicas: ReplicaSet, config: Config) -> list[str]:
    """Recreate missing job directories from the reachable replicas, and return the job names."""
    restored = []
    deleted = tombstones.read(config.jobs)
    jobs = known_jobs(replicas)
    for spec in {spec.name: spec for specs in jobs.values() for spec in specs}.values():
        folder = JobFolder(config.jobs / spec.name)
        # The directory may exist but be inactive, either because it was left incomplete or because
        # a command is still preparing the job.
        missing = config.host in spec.origins and not folder.is_active()
        if (
            missing
            and spec.name not in deleted
            and _restore_job(replicas, folder, spec, config.host)
        ):
            restored.append(spec.name)
    return restored


def _restore_job(replicas: ReplicaSet, folder: JobFolder, spec: JobSpec, host: str) -> bool:
    with suppress(OSError, SpecError):  # this job is not prepared here
        folder.activate(spec.created)
        return True
    answers = replicas.ask_all(lambda replica: replica.job(spec.name).manifest_copy(host))
    copies = [copy for copy in answers.values() if copy is not None]
    if not copies:
        return False
    _, packed = max(copies)
    try:
        manifest = manifest_file.unpack(packed)
    except ManifestError as error:
        log.error("%s: cannot restore the job: %s", spec.name, error)
        return False
    try:
        folder.prepare(spec, manifest, activate=True)
        folder.write_restored(manifest.revision)
    except (OSError, SpecError) as error:
        log.error("%s: cannot restore the job: %s", spec.name, error)
        return False
    log.warning("%s: restored the missing job directory from a replica", spec.name)
    return True


def publish_earlier_jobs(own: Replica) -> None:
    """Publish the totals of completed jobs that started before this host joined the cluster.

    Raises Unavailable if the local replica does not respond.
    """
    for spec in own.registry.jobs():
        if own.name in spec.origins or not spec.has_deltas:
            continue
        store = own.job(spec.name)
        status = store.status(spec.origins)
        if not status.settled or status.published == status.digest:
            continue
        view = View(spec.origins)
        view.refresh(store)
        if store.status(spec.origins).digest == status.digest:  # otherwise, try again later
            words = len(view.tally)
            store.publish(own.name, view.tally, status.digest, spec.publish, words)
            log.info("%s: published the counts (this host joined after the job started)", spec.name)
