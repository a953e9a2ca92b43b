"""Restores a host's job folders from the replicas, after the host lost its disk or was replaced.

Every replica has each job's specification, and the manifests of all origins. If the driver's host
is an origin of a job and has no folder for it, the driver makes the folder from these. It then runs
the job like any other: it brings its replica up to date and publishes the counts. If the
folder is prepared, the job's start was interrupted after another origin's activation: the driver
activates it.

A host that joined the cluster after a job's start is no origin of it, so no job loop runs for it
there. Repair gives its replica all dots, and the driver publishes their sum.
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
    """Make the missing job folders, and return the jobs' names. Never raises for a lost replica."""
    restored = []
    deleted = tombstones.read(config.jobs)
    jobs = known_jobs(replicas)
    for spec in {spec.name: spec for specs in jobs.values() for spec in specs}.values():
        folder = JobFolder(config.jobs / spec.name)
        # An inactive folder may exist: one that was left incomplete, or one of the same job that a
        # command is preparing here.
        missing = config.host in spec.origins and not folder.is_active()
        if missing and spec.name not in deleted and _make(replicas, folder, spec, config.host):
            restored.append(spec.name)
    return restored


def _make(replicas: ReplicaSet, folder: JobFolder, spec: JobSpec, host: str) -> bool:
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
    """Publish each settled job of which the replica's host is no origin. Raises Unavailable."""
    for spec in own.registry.jobs():
        if own.name in spec.origins or not spec.has_deltas:
            continue
        store = own.job(spec.name)
        status = store.status(spec.origins)
        if not status.settled or status.published == status.digest:
            continue
        view = View(spec.origins)
        view.refresh(store)
        if store.status(spec.origins).digest == status.digest:  # else a later call publishes it
            words = len(view.tally)
            store.publish(own.name, view.tally, status.digest, spec.publish, words)
            log.info("%s: published the counts (this host joined after the job started)", spec.name)
