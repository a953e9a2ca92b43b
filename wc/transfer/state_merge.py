"""Merge a state file (wc/transfer/state_file.py) into replicas.

Records are merged with the same operations that workers and read repair use, so it is safe to merge
a file at any time, more than once, or into a live replica. Merging only adds missing data and never
discards anything.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.counts.tally import new_tally
from wc.crdt import bitmap
from wc.crdt.delta_archive import Archive
from wc.errors import Rejected
from wc.jobs import repair_logs
from wc.jobs.spec import JobSpec
from wc.protocol.replies import ImportedSplits, ImportReply
from wc.transfer import state_file

#: Number of dots to retract in one call.
RETRACT_DOTS = 500


def merge_file(
    replicas: ReplicaSet, targets: Sequence[str], path: Path, job: str, jobs: Path
) -> ImportReply:
    """Merge jobs from a state file into the target replicas.

    ``job`` names the job to merge. If it is empty, all jobs are merged. ``jobs`` is this host's
    jobs directory. The archives there may contain per-split counts that the merge requires.

    Returns {"jobs", "targets": {replica: {"copied", "left", "digests": {job: digest}}}}. "copied"
    is the number of splits added to the replica, and "left" is the number still missing. A split
    and its retraction are counted separately.

    Raises StateError if a target is unknown or the file cannot be merged, Unavailable if a replica
    does not respond, or Rejected if a replica returns an error. If the file is corrupt, nothing is
    merged.
    """
    unknown = [name for name in targets if name not in replicas.by_name]
    if unknown:
        allowed = ", ".join(sorted(replicas.by_name))
        raise state_file.StateError(
            f"Unknown target replica {unknown[0]!r}. Choose from {allowed}."
        )
    merges = {name: _Merge(replicas, replicas.by_name[name], jobs) for name in targets}
    seen: list[str] = []
    for record in state_file.read(path):
        if isinstance(record, state_file.JobRecord):
            seen.append(record.job)
        if job in ("", record.job):
            for merge in merges.values():
                merge.take(record)
    if not seen:
        raise state_file.StateError("The state file contains no jobs.")
    if job and job not in seen:
        raise state_file.StateError(
            f"The state file has no job named {job!r}. It contains {', '.join(seen)}."
        )
    for name in seen:
        received = {target: merge.copied[name] for target, merge in merges.items()}
        repair_logs.note_copied(jobs / name, "import", received)
    return {
        "jobs": [name for name in seen if job in ("", name)],
        "targets": {name: merge.report() for name, merge in merges.items()},
    }


def restore(replicas: ReplicaSet, target: Replica, path: Path, jobs: Path) -> int:
    """Merge a saved result into a replica, and return the number of splits that it gained.

    The job may have been counted by hosts that no longer have a replica. This raises the same
    errors as ``merge_file``.
    """
    merge = _Merge(replicas, target, jobs, is_import=False)
    for record in state_file.read(path):
        merge.take(record)
    return merge.copied.total()


class _Merge:
    """The state of a merge into one replica."""

    def __init__(
        self, replicas: ReplicaSet, target: Replica, jobs: Path, *, is_import: bool = True
    ) -> None:
        self._is_import = is_import
        self._replicas = replicas
        self._target = target
        self._jobs = jobs
        self._origins: dict[str, Sequence[str]] = {}  # by job
        self.copied: Counter[str] = Counter()  # dots, by job
        # The applied (P) and retracted (N) dots in the file, keyed by (job, origin).
        self._positive: dict[tuple[str, str], bytearray] = {}
        self._negative: dict[tuple[str, str], bytes] = {}

    def take(self, record: state_file.Record) -> None:
        match record:
            case state_file.JobRecord(spec=spec):
                self._job(JobSpec.from_json(spec))
            case state_file.Seal(
                job=job, origin=origin, revision=revision, total=total, retracted=retracted
            ):
                self._target.job(job).seal(origin, revision, total, retracted)
            case state_file.ManifestCopy(job=job, origin=origin, packed=packed):
                self._target.job(job).keep_manifest(origin, record.revision, packed)
            case state_file.Dots():
                self._dots(record)
            case state_file.Base():
                self._base(record)
            case state_file.RetractedDots():
                self._retracted_dots(record)
            case state_file.DeadSplit(job=job, origin=origin, seq=seq, error=error):
                self._target.job(job).mark_dead(origin, {seq: json.loads(error)})
            case state_file.Extra():
                self._extra(record)

    def report(self) -> ImportedSplits:
        left = 0
        for (job, origin), positive in self._positive.items():
            held = self._target.job(job).dot_sets(origin)
            left += bitmap.count(bitmap.difference(positive, held.applied))
            negative = self._negative.get((job, origin), b"")
            left += bitmap.count(bitmap.difference(negative, held.retracted))
        digests = {job: self._target.job(job).status(o).digest for job, o in self._origins.items()}
        return {"copied": self.copied.total(), "left": left, "digests": digests}

    def _job(self, spec: JobSpec) -> None:
        # A different job with the same name would have different counts for the same dots.
        registered = self._target.registry.jobs()
        if any(other.name == spec.name and other != spec for other in registered):
            raise state_file.StateError(
                f"Cannot merge job {spec.name} because replica {self._target.name} already has a "
                "different job with the same name."
            )
        if spec.name in self._target.registry.deleted():
            raise state_file.StateError(
                f"Cannot merge job {spec.name} because it was deleted from this cluster with "
                "`fab delete-job`."
            )
        foreign = set(spec.origins) - self._replicas.by_name.keys()
        if foreign and self._is_import:
            raise state_file.StateError(
                f"Cannot merge job {spec.name} because it contains splits from outside this "
                f"cluster ({', '.join(sorted(foreign))}). "
                f"Known replicas: {', '.join(sorted(self._replicas.by_name))}."
            )
        self._target.registry.register([spec])
        store = self._target.job(spec.name)
        for origin, status in store.status(spec.origins).origins.items():
            if status.lost:  # otherwise the lost dots would be skipped as duplicates
                store.recheck(origin)
        self._origins[spec.name] = spec.origins
        self._positive |= {(spec.name, origin): bytearray() for origin in spec.origins}

    def _dots(self, record: state_file.Dots) -> None:
        job, origin, retracted, deltas = record
        self.copied[job] += sum(self._target.job(job).apply(origin, deltas))
        if retracted:
            self.copied[job] += self._target.job(job).retract(origin, deltas).count(1)
        for seq, _ in deltas:
            bitmap.add(self._positive[job, origin], seq)

    def _base(self, record: state_file.Base) -> None:
        """Install the file's compacted counts if they include splits that the replica lacks."""
        job, origin, through, excluded, digest, packed = record
        folded = bitmap.bits_up_to(through)
        self._positive[job, origin] = bytearray(bitmap.union([self._positive[job, origin], folded]))
        store = self._target.job(job)
        held = store.dot_sets(origin)
        lacks = bitmap.count(bitmap.difference(folded, held.applied))
        retracts = bitmap.count(
            bitmap.difference(bitmap.truncated(excluded, through), held.retracted)
        )
        if not lacks:
            return
        # Find the deltas for dots that the base includes but this replica has retracted.
        contained = bitmap.difference(bitmap.truncated(held.retracted, through), excluded)
        deltas = self._contents(job, origin, list(bitmap.members(contained)))
        try:
            done = store.rebase(origin, packed, through, excluded, digest, deltas.items())
        except Rejected as error:
            if "BEHIND" not in str(error):
                raise
            return  # Reported under "left". Another host's archive may have the deltas.
        self.copied[job] += (lacks + retracts) if done else 0

    def _retracted_dots(self, record: state_file.RetractedDots) -> None:
        job, origin, retracted = record
        self._negative[job, origin] = retracted
        held = self._target.job(job).dot_sets(origin)
        lacks = list(bitmap.members(bitmap.difference(retracted, held.retracted)))
        for start in range(0, len(lacks), RETRACT_DOTS):
            seqs = lacks[start : start + RETRACT_DOTS]
            deltas = self._contents(job, origin, [seq for seq in seqs if seq <= held.through])
            pairs = [(seq, deltas.get(seq, b"")) for seq in seqs]
            self.copied[job] += self._target.job(job).retract(origin, pairs).count(1)

    def _extra(self, record: state_file.Extra) -> None:
        store = self._target.job(record.job)
        if record.name == "windows":
            for number, window in json.loads(record.value).items():
                store.keep_window(int(number), json.dumps(window))
        elif record.name == "notes" and (notes := json.loads(record.value)):
            store.keep_notes(notes)
        elif record.name == "totals":  # the job has no counts per split, so these are the result
            tally = new_tally()
            tally.add(record.value)
            store.publish(self._target.name, tally, store.status(self._origins[record.job]).digest)

    def _contents(self, job: str, origin: str, seqs: list[int]) -> dict[int, bytes]:
        archive = Archive(self._jobs / job)
        return self._replicas.counter(job, archive).find_deltas(origin, seqs)
