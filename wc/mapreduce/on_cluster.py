"""Reconstruct a map-reduce job from the specification and manifests stored on the replicas."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from wc.backends.replica_set import ReplicaSet
from wc.errors import WordCountError
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.splits import Split
from wc.jobs.shipment import Shipment
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.mapreduce.job import MapReduceJob


class JobNotFound(WordCountError, LookupError):
    """No reachable replica has a job, or one of its manifests."""


def job_of(tasks: Tasks, splits: Mapping[str, Split]) -> MapReduceJob:
    workspace = tasks.workspace
    if tasks.shipped:
        workspace = Shipment(tasks.uploads).locate(workspace)
    return MapReduceJob(
        tasks.app, tasks.source, tasks.arguments, tasks.reader, splits, tasks.reduces,
        Path(tasks.folder), tasks.most_bad, workspace=workspace, version=tasks.version,
        encoding=tasks.encoding, errors=tasks.errors, options=tasks.options,
    )  # fmt: skip


def map_task(origin: str, seq: int) -> str:
    """Return the name of the map task for this split."""
    return f"{origin}.{seq}"


def find_spec(name: str, replicas: ReplicaSet) -> tuple[str, JobSpec]:
    """Look up a job on the replicas and return (replica name, job specification).

    Raises JobNotFound if no reachable replica has the job.
    """
    for replica, specs in replicas.ask_all(lambda replica: replica.registry.jobs()).items():
        for spec in specs:
            if spec.name == name:
                return replica, spec
    raise JobNotFound(f"Job {name} was not found on any reachable replica.")


def splits_of(job: str, replicas: ReplicaSet) -> dict[str, Split]:
    """Return a finished job's splits, keyed by map task name.

    Raises JobNotFound if no reachable replica has them.
    """
    return {
        map_task(origin, seq): split
        for origin in find_spec(job, replicas)[1].origins
        for seq, split in _splits(job, origin, replicas)
    }


def _splits(job: str, origin: str, replicas: ReplicaSet) -> list[tuple[int, Split]]:
    copies = replicas.ask_all(lambda replica: replica.job(job).manifest_copy(origin)).values()
    if not (manifests := [copy for copy in copies if copy]):
        raise JobNotFound(f"No reachable replica has {origin}'s manifest for job {job}.")
    manifest = manifest_file.unpack(max(manifests)[1])
    return list(manifest.splits(1, manifest.total))
