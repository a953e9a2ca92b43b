"""Import the jobs in a state file. Their counts are merged by wc/crdt/state_merge.py."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.counts.tally import tally_of
from wc.crdt import state_file
from wc.crdt.state_file import StateError
from wc.crdt.state_merge import StateMerge
from wc.jobs import repair_logs
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.protocol.replies import ImportedSplits, ImportReply


def merge_file(replicas: ReplicaSet, targets: Sequence[str], path: Path, job: str) -> ImportReply:
    """Merge one job from a state file into the target replicas, or all jobs if ``job`` is empty.

    Raises StateError if a target is unknown or the file cannot be merged, and Unavailable if a
    replica fails. If the file is corrupt, nothing is merged.
    """
    unknown = [name for name in targets if name not in replicas.by_name]
    if unknown:
        allowed = ", ".join(sorted(replicas.by_name))
        raise StateError(f"Unknown target replica {unknown[0]!r}. Choose from {allowed}.")
    merges = {name: _Merge(replicas, replicas.by_name[name]) for name in targets}
    seen: list[str] = []
    for record in read_jobs(path):
        if isinstance(record, state_file.JobRecord):
            seen.append(record.job)
        if job in ("", record.job):
            for merge in merges.values():
                merge.take(record)
    if not seen:
        raise StateError("The state file contains no jobs.")
    if job and job not in seen:
        raise StateError(f"The state file has no job named {job!r}. It contains {', '.join(seen)}.")
    copied = {target: merge.copied for target, merge in merges.items()}
    for name in seen:
        received = {target: by_job[name] for target, by_job in copied.items()}
        repair_logs.note_copied(replicas.jobs / name, "import", received)
    return {
        "jobs": [name for name in seen if job in ("", name)],
        "targets": {name: merge.report() for name, merge in merges.items()},
    }


def restore(replicas: ReplicaSet, path: Path) -> int:
    """Merge a saved result into this host's replica, and return how many splits it gained.

    The job may have been counted by hosts that no longer have a replica. This raises the same
    errors as ``merge_file``.
    """
    merge = _Merge(replicas, replicas.all[0], is_import=False)
    for record in read_jobs(path):
        merge.take(record)
    return merge.copied.total()


def read_jobs(path: Path) -> Iterator[state_file.Record]:
    """Read a state file, and also validate its job specifications and manifests."""
    origins: dict[str, tuple[str, ...]] = {}  # by job

    def check(table: str, row: state_file.Row) -> None:
        job = row[0]
        if table == "jobs":
            try:
                spec = JobSpec.from_json(row[1])
            except SpecError as error:
                raise StateError(f"Cannot read job {job} from the state file: {error}") from None
            if spec.name != job:
                raise ValueError(f"The specification belongs to another job, {spec.name}.")
            origins[job] = spec.origins
        elif job not in origins or (table != "extras" and row[1] not in origins[job]):
            raise ValueError("The row refers to an unknown job or host.")
        elif table == "manifests":
            try:
                manifest_file.unpack(row[2])
            except ManifestError as error:
                raise ValueError(error) from None

    return state_file.read(path, check)


class _Merge:
    """The state of a merge into one replica."""

    def __init__(self, replicas: ReplicaSet, target: Replica, *, is_import: bool = True) -> None:
        self._is_import = is_import
        self._replicas = replicas
        self._target = target
        self._merges: dict[str, StateMerge] = {}  # by job

    @property
    def copied(self) -> Counter[str]:
        """The number of dots that the replica has gained, by job."""
        return Counter({job: merge.copied for job, merge in self._merges.items()})

    def take(self, record: state_file.Record) -> None:
        match record:
            case state_file.JobRecord(spec=spec):
                self._job(JobSpec.from_json(spec))
            case state_file.ManifestCopy(job, origin, packed):
                revision = manifest_file.unpack(packed).revision
                self._target.job(job).keep_manifest(origin, revision, packed)
            case state_file.Extra():
                self._extra(record)
            case _:
                self._merges[record.job].take(record)

    def report(self) -> ImportedSplits:
        left = sum(merge.left() for merge in self._merges.values())
        digests = {job: self._digest(job) for job in self._merges}
        return {"copied": self.copied.total(), "left": left, "digests": digests}

    def _job(self, spec: JobSpec) -> None:
        # A different job with the same name would have different counts for the same dots.
        registered = self._target.registry.jobs()
        if any(other.name == spec.name and other != spec for other in registered):
            raise StateError(
                f"Cannot merge job {spec.name} because replica {self._target.name} already has a "
                "different job with the same name."
            )
        if spec.name in self._target.registry.deleted():
            raise StateError(
                f"Cannot merge job {spec.name} because it was deleted from this cluster with "
                "`fab delete-job`."
            )
        foreign = set(spec.origins) - self._replicas.by_name.keys()
        if foreign and self._is_import:
            raise StateError(
                f"Cannot merge job {spec.name} because it contains splits from outside this "
                f"cluster ({', '.join(sorted(foreign))}). "
                f"Known replicas: {', '.join(sorted(self._replicas.by_name))}."
            )
        self._target.registry.register([spec])
        counter = self._replicas.counter(spec.name)
        self._merges[spec.name] = StateMerge(counter, self._target.name, spec.origins)

    def _extra(self, record: state_file.Extra) -> None:
        store = self._target.job(record.job)
        if record.name == "windows":
            for number, window in json.loads(record.value).items():
                store.keep_window(int(number), json.dumps(window))
        elif record.name == "notes" and (notes := json.loads(record.value)):
            store.keep_notes(notes)
        elif record.name == "totals":  # the job has no counts per split, so these are the result
            store.publish(self._target.name, tally_of(record.value), self._digest(record.job))

    def _digest(self, job: str) -> str:
        return self._target.job(job).status(self._merges[job].origins).digest
