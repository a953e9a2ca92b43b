"""Restore job directories from the replicas after a host is wiped or replaced.

Every replica stores each job's specification and all of its manifests. If this host takes part in a
job but has no directory for it, the driver recreates the directory from those copies and runs the
job as usual.

A job may also be prepared on this host but not yet active. This means that the controller was
interrupted after activating the job on another host, so the driver activates it here too.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from wc.backends.replica_set import ReplicaSet
from wc.core.config import Config
from wc.jobs import tombstones
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.replication.job_deletion import distinct_jobs, known_jobs

log = logging.getLogger(__name__)


def restore(replicas: ReplicaSet, config: Config) -> None:
    """Recreate missing job directories from the reachable replicas."""
    deleted = tombstones.read(config.jobs)
    for spec in distinct_jobs(known_jobs(replicas)):
        folder = JobFolder(config.jobs / spec.name)
        # The directory may exist but be inactive, either because it was left incomplete or because
        # a command is still preparing the job.
        if config.host in spec.origins and not folder.is_active() and spec.name not in deleted:
            _restore_job(replicas, folder, spec, config.host)


def _restore_job(replicas: ReplicaSet, folder: JobFolder, spec: JobSpec, host: str) -> None:
    with suppress(OSError, SpecError):  # this job is not prepared here
        folder.activate(spec.created)
        return
    answers = replicas.ask_all(lambda replica: replica.job(spec.name).manifest_copy(host))
    copies = [copy for copy in answers.values() if copy is not None]
    if not copies:
        return
    _, packed = max(copies)
    try:
        manifest = manifest_file.unpack(packed)
        folder.prepare(spec, manifest, activate=True)
        folder.write_restored(manifest.revision)
    except (ManifestError, OSError, SpecError) as error:
        log.error("%s: cannot restore the job: %s", spec.name, error)
        return
    log.warning("%s: restored the missing job directory from a replica", spec.name)
