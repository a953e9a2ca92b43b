"""The job directory, which holds a job's specification, manifest and outcome.

Each host has its own directory for the job. Jobs start in two phases, so that killing the
controller cannot leave a job half started. First, every host prepares the job by writing its
manifest and a pending specification durably to disk. Then every host activates the job by renaming
the specification. The last host to prepare the job can activate it immediately.

If the job is active anywhere, it is prepared everywhere, so a retry only has to activate it on the
remaining hosts.

Manifest revisions use the same two phases. A host prepares each revision number only once, and only
if nothing has happened to its manifest since the revision was planned. Preparing a revision cancels
the one that was prepared before it (see faultline/cluster/jobs/revise_job.py).

The files that a job depends on have checksums and spare copies (spare_copies.py). The others only
describe the job, and are ignored if they are damaged.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from faultline_common.files import atomic_file, checked_json
from faultline_common.files.checked_json import ChecksumError
from faultline_common.files.file_locks import locked
from faultline_common.protocol import messages
from wc import steady_clock
from wc.jobs import spare_copies, tombstones, wakeup_pipe
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.jobs.submission import Share, first_manifest
from wc.protocol.job_progress import HostProgress, Outcome, SplitError

#: Wait files older than this are ignored. A worker refreshes its file while it is waiting.
WAIT_SECONDS = 15.0
#: A disk with less free space than this is considered full.
FULL_BYTES = 64 << 10
#: Prefix of the files in which workers record why they are waiting.
_WAIT = "wait."
#: The names of files in a job directory.
_ACTIVE = "spec.json"
_PENDING = "spec.pending"
_LOCK = "lock"
_ENDING = "ending"
_OUTCOME = "outcome.json"
_EARLIER = "outcome.earlier.json"
_LISTED = "listed"
_RECREATED = "recreated"
_RECREATED_EARLIER = "recreated.earlier"
_MANIFEST = "manifest.jsonl"
_NEXT = "manifest.next"
_PEERS = "peers.json"
#: What a watched directory had before the stream, as {name: ctime in nanoseconds}.
EXISTING_FILES = "earlier.json"
#: The files that have spare copies, apart from a stream's logs.
_ESSENTIAL = (_ACTIVE, _PENDING, _MANIFEST, _NEXT, _PEERS, _OUTCOME, _EARLIER, EXISTING_FILES)


class Revisions(NamedTuple):
    """The numbers of a host's active revision and of the latest one that it has prepared.

    They are equal unless a revision is waiting to be activated.
    """

    active: int
    prepared: int


@dataclass(frozen=True)
class JobFolder:
    """Reads and writes a job's files in ``jobs/NAME``."""

    path: Path

    @property
    def name(self) -> str:
        return self.path.name

    def essential_files(self) -> list[Path]:
        """Return the paths of the files that have spare copies. Some of them may not exist."""
        return [self.path / name for name in _ESSENTIAL]

    def essential_logs(self) -> list[Path]:
        """Return the paths of the logs that have spare copies."""
        spares = self.path.glob(f"*.jsonl{spare_copies.SUFFIX}")
        return sorted(spare.with_suffix("") for spare in spares if spare.stem != _MANIFEST)

    @property
    def spec_path(self) -> Path:
        return self.path / _ACTIVE

    def spec(self) -> JobSpec | None:
        """Return the job's specification, or None if the job has not been activated.

        Raises SpecError if the specification is invalid.
        """
        try:
            return _read_spec(self.spec_path)
        except FileNotFoundError:
            return None

    def is_active(self) -> bool:
        """Return True if the job was activated on this host."""
        return (self.path / _ACTIVE).exists()

    @property
    def manifest_path(self) -> Path:
        return self.path / _MANIFEST

    def manifest(self) -> Manifest:
        return manifest_file.read(self.manifest_path)

    def planned_manifest(self, origin: str) -> Manifest | None:
        """Return another host's initial manifest, or None if there is no local copy.

        Hosts only receive each other's manifests when they share their input files.
        """
        spec = self.spec()
        shares: dict[str, Share] = self._read_if_intact(_PEERS) or {}
        if spec is None or origin not in shares:
            return None
        return first_manifest(shares[origin], spec, origin)

    def listed(self) -> float:
        """Return when planning started to list the files, as a Unix time, or 0 if it is unknown."""
        return float(checked_json.read(self.path / _LISTED, default=0))

    def _read_if_intact(self, name: str) -> Any:
        """Return the JSON value in a file, or None if the file is missing or has no intact copy."""
        try:
            return json.loads(spare_copies.read(self.path / name))
        except (FileNotFoundError, ValueError):
            return None

    def _read_outcome(self, name: str) -> Outcome | None:
        outcome: Outcome | None = messages.convert(self._read_if_intact(name), Outcome | None)
        return outcome

    def outcome(self) -> Outcome | None:
        """Return the job's outcome on this host, or None if the current revision is unfinished."""
        outcome = self._read_outcome(_OUTCOME)
        if outcome is None:
            return None
        try:
            is_current = outcome.revision == manifest_file.revision(self.manifest_path)
        except ManifestError:  # the driver reports this
            return None
        return outcome if is_current else None

    def has_ever_ended(self) -> bool:
        """Return True if the job has ever finished on this host, even if it was later resumed."""
        return (self.path / _OUTCOME).exists() or (self.path / _EARLIER).exists()

    def is_resumed(self) -> bool:
        """Return True if the current revision was reopened, or restored from a replica."""
        return self.earlier_outcome(manifest_file.revision(self.manifest_path)) is not None

    def ended_mtime_ns(self) -> int:
        """Return the manifest's mtime in nanoseconds, or 0 if the job has not finished.

        This is cheap because it calls stat() without reading any files.
        """
        try:
            os.stat(f"{self.path}/{_OUTCOME}")
            return os.stat(f"{self.path}/{_MANIFEST}").st_mtime_ns
        except FileNotFoundError:
            return 0

    def prepare(
        self,
        spec: JobSpec,
        manifest: Manifest,
        peers: str = "{}",
        *,
        activate: bool = False,
        listed: float = 0,
    ) -> None:
        """Store the job durably, and start it if ``activate`` is true.

        ``peers`` contains the other hosts' file lists as JSON. It is a fallback in case this host
        does not receive their manifests. ``listed`` is the Unix time at which planning started to
        list the files.

        If a job is prepared more than once, even by different controllers, the last call wins.
        Raises SpecError if the job has already started or its name belongs to a deleted job.
        """
        self._create()
        self.path.chmod(0o700)  # inputs may include signed URLs
        with locked(self.path / _LOCK):
            if self.spec() is not None:
                raise _started_by_another(spec.name)
            spare_copies.remove(self.path / _PENDING)  # it belongs to the old manifest

            checked_json.write(self.path / _LISTED, listed)
            manifest_file.write(self.manifest_path, manifest)
            spare_copies.write(self.path / _PEERS, peers.encode())

            # The specification goes last, because it marks the job as prepared or active.
            spec_file = _ACTIVE if activate else _PENDING
            spare_copies.write(self.path / spec_file, spec.to_json().encode())

        if activate:
            wakeup_pipe.notify(self.path.parent)

    def _create(self) -> None:
        """Create the directory. Raises SpecError if its name belongs to a deleted job."""
        # A deletion writes the tombstone and then removes the directory. Doing the opposite here
        # ensures that either we see the tombstone, or the deletion sees the directory.
        atomic_file.make_folder(self.path)
        if self.name in tombstones.read(self.path.parent):
            with suppress(OSError):  # the deletion may still be in progress
                self.path.rmdir()
            raise SpecError(
                f"A job named {self.name} was deleted, and its name cannot be reused. "
                "Choose a different --name."
            )

    def activate(self, created: float | None = None) -> None:
        """Start a prepared job. From then on, the driver runs it without the controller.

        This is idempotent. Raises FileNotFoundError if the job was never prepared. Raises SpecError
        if its creation time differs from ``created``, which means that another controller has
        submitted a job with the same name.
        """
        if not self.path.is_dir():
            raise FileNotFoundError(f"{self.path}: No such job.")

        with locked(self.path / _LOCK):
            spec = self.spec()
            was_active = spec is not None
            if spec is None:
                spec = _read_spec(self.path / _PENDING)

            if created is not None and created != spec.created:
                raise _started_by_another(spec.name)
            if not was_active:
                spare_copies.rename(self.path / _PENDING, self.path / _ACTIVE)
        wakeup_pipe.notify(self.path.parent)

    def recreate(self, spec: JobSpec, manifest: Manifest) -> None:
        """Start a job whose directory was lost, with a replica's copy of the manifest."""
        self._create()
        atomic_file.write(self.path / _RECREATED, "")
        self.prepare(spec, manifest, activate=True)
        self.write_restored(manifest.revision)

    def is_recreated(self) -> bool:
        """Return True if the directory was lost, and the job has not been revised since.

        The manifest may then lack splits that this host had already sent.
        """
        return (self.path / _RECREATED).exists()

    def was_ever_recreated(self) -> bool:
        """Return True if the directory was once lost, and with it this host's earlier logs."""
        return self.is_recreated() or (self.path / _RECREATED_EARLIER).exists()

    def revisions(self) -> Revisions:
        """Raises FileNotFoundError if the job is missing."""
        with locked(self.path / _LOCK):
            return self._revisions()

    def _revisions(self) -> Revisions:
        active = manifest_file.revision(self.manifest_path)
        try:
            prepared = manifest_file.revision(self.path / _NEXT)
        except (FileNotFoundError, ManifestError):  # a damaged revision has to be prepared again
            prepared = active
        return Revisions(active, max(active, prepared))

    def has_prepared_revision(self) -> bool:
        """Return True if a revision may be waiting to be activated. This only calls stat()."""
        return (self.path / _NEXT).exists()

    def prepare_revision(self, manifest: Manifest, planned_at: Revisions) -> None:
        """Store the next revision of the manifest durably, without activating it.

        Raises ValueError if the host is no longer at ``planned_at``, or the number has been used.
        """
        with locked(self.path / _LOCK):
            revisions = self._revisions()
            if revisions != planned_at or manifest.revision <= revisions.prepared:
                raise ValueError(
                    f"Cannot prepare revision {manifest.revision} of job {self.name}, because "
                    "another command has revised the job. Run the command again."
                )
            manifest_file.write(self.path / _NEXT, manifest)

    def activate_revision(self, revision: int) -> None:
        """Activate a prepared manifest revision. Does nothing if it is already active.

        Raises ValueError if the revision was never prepared, or a later one has replaced it.
        """
        with locked(self.path / _LOCK):
            revisions = self._revisions()
            if revision == revisions.active:
                return
            if revision != revisions.prepared:
                raise ValueError(
                    f"Revision {revision} has not been prepared for job {self.name}, or another "
                    "command has replaced it. Run the command again."
                )
            spare_copies.rename(self.path / _NEXT, self.manifest_path)
            with suppress(FileNotFoundError):
                (self.path / _RECREATED).replace(self.path / _RECREATED_EARLIER)
            self.reopen()

    def end_stream(self) -> None:
        """Ask the driver to stop sending input. It is safe to call this more than once.

        Raises FileNotFoundError if no stream has started on this host.
        """
        spec = self.spec()
        if spec is None or spec.stream is None:
            raise FileNotFoundError(f"{self.path}: No stream has been started on this host.")
        if self.outcome() is None:
            atomic_file.write(self.path / _ENDING, "")
            wakeup_pipe.notify(self.path.parent)

    def is_ending(self) -> bool:
        """Return True if an ``end_stream`` request is still pending."""
        return (self.path / _ENDING).exists()

    def replace_manifest(self, manifest: Manifest) -> None:
        """Store a stream's final manifest or a replica's newer one, and clear `end_stream`."""
        with locked(self.path / _LOCK):
            spare_copies.remove(self.path / _NEXT)  # it was planned for the old manifest
            manifest_file.write(self.manifest_path, manifest)
        (self.path / _ENDING).unlink(missing_ok=True)

    def allow_adoption(self, origin: str) -> None:
        """Allow the driver to take over an unreachable host's splits until that host recovers.

        Only jobs that use manual repair require this permission.
        """
        self._write_stamped(f"adopt.{origin}", "", durable=True)

    def adoption_allowed_at(self, origin: str) -> float:
        """Return the Unix time of the last ``allow_adoption`` call, or 0.0 if there was none."""
        try:
            return (self.path / f"adopt.{origin}").stat().st_mtime
        except FileNotFoundError:
            return 0.0

    def write_progress(self, progress: HostProgress) -> None:
        """Write the progress file, without syncing it to disk."""
        content = checked_json.add_checksum(messages.dumps(progress))
        self._write_stamped("progress.json", content, durable=False)

    def _write_stamped(self, name: str, content: str | bytes, *, durable: bool) -> None:
        """Write a file whose modification time will be compared with `now`."""
        atomic_file.write(self.path / name, content, durable=durable)
        steady_clock.stamp(self.path.parent, self.path / name)

    def now(self) -> float:
        """Return the Unix time on this host, ignoring any steps of its wall clock."""
        return steady_clock.now(self.path.parent)

    def read_progress(self) -> tuple[HostProgress | None, float]:
        """Return the latest progress and its Unix timestamp, or (None, 0.0) if there is none."""
        path = self.path / "progress.json"
        try:
            content = checked_json.verified(path.read_bytes())
            return messages.loads(content, HostProgress), path.stat().st_mtime
        except (FileNotFoundError, ValueError):  # a power cut may leave the file empty
            return None, 0.0

    def disk_trouble(self, host: str) -> dict[str, str]:
        """Return a warning if the disk is full, or {} otherwise.

        The driver cannot report a full disk itself, because it cannot write its progress file.
        """
        jobs = self.path.parent
        is_full = shutil.disk_usage(jobs).free < FULL_BYTES
        return {f"{host}/driver": f"the disk containing {jobs} is full"} if is_full else {}

    def write_wait(self, worker: str, reason: str) -> None:
        """Record why a worker is waiting. An empty reason clears the record.

        The file is not synced to disk.
        """
        path = self.path / f"{_WAIT}{worker}"
        if reason:
            self._write_stamped(path.name, reason, durable=False)
        else:
            path.unlink(missing_ok=True)

    def read_waits(self) -> dict[str, str]:
        """Return {worker: reason for waiting}, ignoring records older than WAIT_SECONDS."""
        reasons = {}
        for path in self.path.glob(f"{_WAIT}*[0-9]"):
            with suppress(FileNotFoundError):
                if self.now() - path.stat().st_mtime < WAIT_SECONDS:
                    reasons[path.name.removeprefix(_WAIT)] = path.read_text(errors="replace")
        return reasons

    def write_outcome(self, outcome: Outcome) -> None:
        """Durably record the job's outcome."""
        spare_copies.write(self.path / _OUTCOME, messages.dumps(outcome))

    def reopen(self) -> None:
        """Make the driver resume a finished job by renaming the job's outcome file."""
        with suppress(FileNotFoundError):
            spare_copies.rename(self.path / _OUTCOME, self.path / _EARLIER, durable=False)
        wakeup_pipe.notify(self.path.parent)

    def earlier_outcome(self, revision: int) -> Outcome | None:
        """Return the outcome that this revision had before the job was reopened, if any."""
        earlier = self._read_outcome(_EARLIER)
        return earlier if earlier and earlier.revision == revision else None

    def earlier_mixed_files(self) -> dict[str, SplitError]:
        """Return the `mixed` of the outcome before the job was reopened or revised."""
        earlier = self._read_outcome(_EARLIER)
        return earlier.mixed if earlier else {}

    def write_restored(self, revision: int) -> None:
        """Write a placeholder outcome for a job that was restored from a replica.

        The job may already have finished once, but its original outcome has been lost.
        """
        spare_copies.write(self.path / _EARLIER, messages.dumps(Outcome(revision=revision)))


def _read_spec(path: Path) -> JobSpec:
    try:
        return JobSpec.from_json(spare_copies.read(path))
    except ChecksumError:
        raise SpecError(spare_copies.describe_loss(path)) from None
    except SpecError as error:
        raise SpecError(f"{path}: {error}") from None


def folders(jobs: Path) -> Iterator[JobFolder]:
    """Yield all job directories, in no particular order."""
    with os.scandir(jobs) as entries:
        for entry in entries:
            if entry.is_dir() and not entry.name.startswith("."):
                yield JobFolder(Path(entry.path))


def lost_jobs(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return the jobs that exist on disk but are not registered in Redis, which can lose data."""
    registered_or_deleted = {spec.name for spec in registered} | tombstones.read(jobs).keys()
    lost = []
    for folder in folders(jobs):
        if folder.name in registered_or_deleted:
            continue
        with suppress(SpecError):  # the driver also rejects such jobs
            if spec := folder.spec():
                lost.append(spec)
    return lost


def current_jobs(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return all jobs in Redis or on disk, oldest first, excluding deleted jobs."""
    deleted = tombstones.read(jobs)
    kept = [spec for spec in registered if spec.name not in deleted]
    return sorted(kept + lost_jobs(jobs, registered), key=lambda spec: spec.created)


def _started_by_another(job: str) -> SpecError:
    return SpecError(
        f"Job {job} was already started by another controller. "
        "Run the command again to attach to it."
    )
