"""List the jobs on one host, for `fab jobs`."""

from __future__ import annotations

from typing import Any

from wc.backends.redis.job_registry import BATCH_JOBS, batches
from wc.backends.redis.replica import Replica
from wc.cli.host_status import job_facts
from wc.core.config import Config
from wc.core.records import ListedJob
from wc.jobs import host_jobs
from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import ManifestError


def job_list(config: Config, replica: Replica) -> dict[str, Any]:
    """Return this host's name and its jobs, oldest first."""
    jobs: list[ListedJob] = []
    for specs in batches(host_jobs.current(config.jobs, replica.registry.jobs()), BATCH_JOBS):
        statuses, sizes = replica.statuses(specs), replica.registry.memory(specs)
        for spec, memory in zip(specs, sizes, strict=True):
            facts = job_facts(replica.job(spec.name), spec, config, statuses[spec.name])
            files, size = _input(JobFolder(config.jobs / spec.name), facts.get("outcome"))
            jobs.append({**facts, "memory": memory, "files": files, "bytes": size})
    return {"host": config.host, "jobs": jobs}


def _input(folder: JobFolder, outcome: dict[str, Any] | None) -> tuple[int, int]:
    """Return the number and total size of this host's input files.

    Both values are 0 if the job has no input file list on this host.
    """
    if outcome and "files" in outcome:  # a manifest of a million files takes seconds to read
        return outcome["files"], outcome["bytes"]
    try:
        manifest = folder.manifest()
    except (FileNotFoundError, ManifestError):
        return 0, 0
    return manifest.files, manifest.total_bytes
