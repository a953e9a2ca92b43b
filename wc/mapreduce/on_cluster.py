"""Reconstruct a map-reduce job from the specification and manifests stored on the replicas."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from wc.backends.replica_set import ReplicaSet
from wc.errors import WordCountError
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.splits import Split
from wc.jobs.shipment import Shipment
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.mapreduce.job import MapReduceJob


class JobNotFound(WordCountError, LookupError):
    """No reachable replica has a job, or one of its manifests."""


def job_of(tasks: Tasks, splits: Mapping[str, Split]) -> MapReduceJob:
    """Return the job that ``tasks`` describes, as this host must run it."""
    workspace = tasks.workspace
    if tasks.shipped:
        workspace = Shipment(tasks.uploads).locate(workspace)

    return MapReduceJob(
        app_path=tasks.app,
        source=tasks.source,
        arguments=tasks.arguments,
        reader=tasks.reader,
        splits=splits,
        reduces=tasks.reduces,
        folder=Path(tasks.folder),
        most_bad=tasks.most_bad,
        workspace=workspace,
        lenient=tasks.lenient,
        encoding=tasks.encoding,
        errors=tasks.errors,
        options=tasks.options,
    )


def map_task(origin: str, seq: int) -> str:
    """Return the name of the map task for this split."""
    return f"{origin}.{seq}"


def find_spec(name: str, replicas: ReplicaSet) -> tuple[str, JobSpec]:
    """Look up a job on the replicas and return (replica name, job specification).

    Raises JobNotFound if no reachable replica has the job.
    """
    specs_by_replica = replicas.ask_all(lambda replica: replica.registry.jobs())
    for replica, specs in specs_by_replica.items():
        for spec in specs:
            if spec.name == name:
                return replica, spec
    raise JobNotFound(f"Job {name} was not found on any reachable replica.")


def splits_of(job: str, replicas: ReplicaSet) -> dict[str, Split]:
    """Return a finished job's splits, keyed by map task name.

    Raises JobNotFound if no reachable replica has them.
    """
    _, spec = find_spec(job, replicas)
    splits = {}
    for origin in spec.origins:
        manifest = _latest_manifest(job, origin, replicas)
        for seq, split in manifest.splits(1, manifest.total):
            splits[map_task(origin, seq)] = split
    return splits


def _latest_manifest(job: str, origin: str, replicas: ReplicaSet) -> Manifest:
    """Return the newest copy of a host's manifest. Raises JobNotFound if no replica has one."""
    answers = replicas.ask_all(lambda replica: replica.job(job).manifest_copy(origin))
    copies = [copy for copy in answers.values() if copy]
    if not copies:
        raise JobNotFound(f"No reachable replica has {origin}'s manifest for job {job}.")

    newest = max(copies)
    return manifest_file.unpack(newest.packed)
