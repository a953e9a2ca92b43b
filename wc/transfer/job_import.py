"""Merge the jobs in a state file into replicas, whether it is an export or a saved result.

The whole file is checked first. Read repair then copies from it, as it would from a server.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.counts.tally import tally_of
from wc.crdt import bitmap, state_file
from wc.crdt.file_replica import FileReplica
from wc.crdt.read_repair import Repairer
from wc.crdt.state_file import Location, Record, StateError
from wc.errors import Rejected
from wc.jobs import repair_logs
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.protocol.host_state import OriginFacts
from wc.protocol.replies import ImportedSplits, ImportReply

#: The file's name among the replicas. The space keeps it apart from the names of hosts.
FILE = "state file"
#: The maximum number of refused jobs to explain in an error.
SHOWN = 10


@dataclass(frozen=True)
class StoredJob:
    """A job in an open state file. Only a saved result has ``extras``."""

    spec: JobSpec
    replica: FileReplica
    extras: dict[str, bytes] = field(default_factory=dict)


def merge_file(
    replicas: ReplicaSet, targets: Sequence[str], path: Path, job: str, process: str = "import"
) -> ImportReply:
    """Merge one job from a state file into the target replicas, or all jobs if ``job`` is empty.

    ``process`` says who copied the splits, for the jobs' repair logs.

    Raises Unavailable if a replica fails, and StateError if the file or one of its jobs is refused.
    Nothing is stored for a refused job, and the other jobs are still merged.
    """
    if unknown := [name for name in targets if name not in replicas.by_name]:
        allowed = ", ".join(sorted(replicas.by_name))
        raise StateError(f"Unknown target replica {unknown[0]!r}. Choose from {allowed}.")

    reply: ImportReply = {
        "jobs": [],
        "targets": {target: {"copied": 0, "left": 0, "digests": {}} for target in targets},
    }
    refusals = []
    with open_jobs(path) as jobs:
        for name in _select(list(jobs), job):
            merges = [_Merge(replicas, replicas.by_name[target], jobs[name]) for target in targets]
            if reason := _first_refusal(merges):
                refusals.append(f"Cannot merge job {name} because {reason}")
                continue

            for target, merge in zip(targets, merges, strict=True):
                copied = merge.run()
                repair_logs.note_copied(replicas.jobs / name, process, {target: copied})
                merge.add_to(reply["targets"][target], copied)
            reply["jobs"].append(name)

    if refusals:
        raise StateError(_describe_refusals(refusals, merged=len(reply["jobs"])))
    return reply


def _first_refusal(merges: list[_Merge]) -> str:
    """Check a job against every target, and return the first reason not to merge it, if any."""
    reasons = [merge.refusal() for merge in merges]
    return next((reason for reason in reasons if reason), "")


def _select(names: list[str], job: str) -> list[str]:
    if not names:
        raise StateError("The state file contains no jobs.")
    if job and job not in names:
        raise StateError(
            f"The state file has no job named {job!r}. It contains {', '.join(names)}."
        )
    return [job] if job else names


def _describe_refusals(refusals: list[str], merged: int) -> str:
    sentences = refusals[:SHOWN]
    if len(refusals) > SHOWN:
        sentences.append(f"In all, {len(refusals):,} jobs were refused.")
    if merged:
        sentences.append(f"Merged {plural(merged, 'other job')} from the file.")
    return " ".join(sentences)


@contextmanager
def open_jobs(path: Path) -> Iterator[dict[str, StoredJob]]:
    """Check every record in a state file, and yield its jobs by name.

    Raises StateError if the file is corrupt or unsupported, and OSError if it cannot be read.
    """
    jobs: dict[str, StoredJob] = {}
    with closing(state_file.Reader(path)) as reader:
        for location, record in reader.records():
            try:
                _add_record(jobs, reader, location, record)
            except SpecError as error:
                message = f"Cannot read job {record.job} from the state file: {error}"
                raise StateError(message) from None
            except (ValueError, ManifestError) as error:
                raise state_file.invalid_record(record, error) from None
        yield jobs


def _add_record(
    jobs: dict[str, StoredJob], reader: state_file.Reader, location: Location, record: Record
) -> None:
    job = jobs.get(record.job)
    if isinstance(record, state_file.JobRecord):
        spec = JobSpec.from_json(record.spec)
        if spec.name != record.job:
            raise ValueError(f"The specification belongs to another job, {spec.name}.")
        replica = FileReplica(reader, spec.name, spec.origins, _revision_of)
        jobs[spec.name] = StoredJob(spec, replica)
    elif job is None:
        raise ValueError("The row refers to an unknown job.")
    elif isinstance(record, state_file.Extra):
        job.extras[record.name] = record.value
    elif record.origin in job.spec.origins:
        job.replica.add(location, record.origin, record)
    else:
        raise ValueError("The row refers to an unknown host.")


def _revision_of(manifest: bytes) -> int:
    return manifest_file.unpack(manifest).revision


class _Merge:
    """The merge of one job into one replica."""

    def __init__(self, replicas: ReplicaSet, target: Replica, job: StoredJob) -> None:
        self._replicas = replicas
        self._target = target
        self._job = job
        self._origins = job.spec.origins
        self._store = target.job(job.spec.name)
        self._in_file = job.replica.status(self._origins).origins

        counter = replicas.counter(job.spec.name)
        counter.files[FILE] = job.replica
        self._repair = Repairer(
            counter, self._origins, sources=[FILE], targets=[target.name], audits=True
        )

    def refusal(self) -> str:
        """Explain why the job must not be merged, or return "" if it can be."""
        spec = self._job.spec
        elsewhere = "Import it into another cluster."
        if spec.name in self._target.registry.deleted():
            return f"it was deleted from this cluster, or replaced. {elsewhere}"

        registered = self._target.registry.job(spec.name)
        if registered is None and (absent := self._absent_hosts()):
            return (
                f"it had not finished, and needs a replica on {format_list(absent)} to continue. "
                "Import it into a cluster with its original hosts and replication mode."
            )

        # Merging is only safe if each split stands for the same text in the file and the replica.
        replica = f"replica {self._target.name}"
        if registered and registered != spec:
            return f"{replica} already has a different job with the same name. {elsewhere}"
        if registered and self._has_diverged():
            return f"{replica} has different counts for the same revision. {elsewhere}"
        return ""

    def _absent_hosts(self) -> list[str]:
        """Return the hosts that have work left in the job, but no replica in this cluster."""
        latest_revision = max(status.revision for status in self._in_file.values())
        absent = []
        for origin, status in self._in_file.items():
            has_finished = status.settled and status.revision == latest_revision
            if not has_finished and origin not in self._replicas.by_name:
                absent.append(origin)
        return absent

    def _has_diverged(self) -> bool:
        """Return True if the replica and the file have conflicting splits or counts."""
        on_replica = self._store.status(self._origins).origins
        for origin, status in on_replica.items():
            if self._has_different_splits(origin, status):
                return True

        report = self._repair.run(check=True)
        if report.disputed_bases:
            # The replica may only have lost its digests, so rebuild them and compare again.
            for origin in report.disputed_bases:
                self._store.recheck(origin)
            report = self._repair.run(check=True)
        return bool(report.disputed or report.disputed_bases)

    def _has_different_splits(self, origin: str, on_replica: OriginFacts) -> bool:
        """Return True if the same revision has other splits on the replica than in the file."""
        in_file = self._in_file[origin]
        are_sealed = on_replica.total is not None and in_file.total is not None
        if not are_sealed or on_replica.revision != in_file.revision:
            return False
        if on_replica.total != in_file.total:
            return True
        return on_replica.settled and in_file.settled and self._retractions_conflict(origin)

    def _retractions_conflict(self, origin: str) -> bool:
        """Return True if the replica and the file each have a retraction that the other lacks."""
        on_replica = self._store.dot_sets(origin).retracted
        in_file = self._job.replica.dot_sets(origin).retracted
        return not (bitmap.is_subset(on_replica, in_file) or bitmap.is_subset(in_file, on_replica))

    def run(self) -> int:
        """Copy what the replica lacks, and return the number of splits and retractions copied."""
        # Register first, so that an interrupted merge leaves no counts that belong to no job.
        self._target.registry.register([self._job.spec])
        errors_before = self._target.errors.total
        copied = self._repair.run().copied

        # Repair ignores failed writes and relies on a later retry. An import has no later retry.
        if self._target.errors.total > errors_before:
            reason = self._target.failure_reason() or "The merge was interrupted. Try again."
            raise Rejected(self._target.name, reason)

        self._copy_extras()
        return copied

    def _copy_extras(self) -> None:
        extras = self._job.extras
        for number, window in json.loads(extras.get("windows", b"{}")).items():
            self._store.keep_window(int(number), json.dumps(window))
        if notes := json.loads(extras.get("notes", b"{}")):
            self._store.keep_notes(notes)
        if "totals" in extras:  # the job has no counts per split, so these are the result
            self._store.publish(self._target.name, tally_of(extras["totals"]), self._digest())

    def add_to(self, totals: ImportedSplits, copied: int) -> None:
        """Add the outcome of this merge to the target's totals."""
        totals["copied"] += copied
        totals["left"] += self._still_missing()
        totals["digests"][self._job.spec.name] = self._digest()

    def _still_missing(self) -> int:
        """Return how many of the file's splits and retractions the replica still lacks."""
        return sum(
            self._job.replica.dot_sets(origin).missing_from(self._store.dot_sets(origin))
            for origin in self._origins
        )

    def _digest(self) -> str:
        return self._store.status(self._origins).digest
