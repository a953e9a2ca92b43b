"""A job on its driver's disk: one folder with specification, manifest and outcome.

A job begins in two steps, so that a controller killed in between leaves nothing half started.
First every origin prepares: manifest and pending specification, fsynced. Then every origin
activates, which is a rename. If any origin is active, all are prepared, and a second start of the
job only has to activate the rest. The last origin to prepare may activate at once. A revision of
the manifest begins in the same two steps.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from wc.core.files import atomic_file
from wc.jobs import tombstones, wakeup_pipe
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.planning import first_manifest
from wc.jobs.spec import JobSpec, SpecError

#: Wait files older than this are ignored; a waiting worker renews its file sooner.
WAIT_SECONDS = 15.0
#: A disk with fewer free bytes is full.
FULL_BYTES = 64 << 10
#: Prefix of the files in which workers write what they wait for.
_WAIT = "wait."


@dataclass(frozen=True)
class JobFolder:
    """The files of one job under ``jobs/NAME``."""

    path: Path

    @property
    def name(self) -> str:
        return self.path.name

    def spec(self) -> JobSpec | None:
        """Return the specification, or None before the job is activated. Raises SpecError."""
        try:
            return JobSpec.from_json(self._active.read_text())
        except FileNotFoundError:
            return None
        except SpecError as error:
            raise SpecError(f"{self._active}: {error}") from None

    def is_active(self) -> bool:
        """Return True if the job was activated on this host."""
        return self._active.exists()

    @property
    def _active(self) -> Path:
        return self.path / "spec.json"

    @property
    def _pending(self) -> Path:
        return self.path / "spec.pending"

    @property
    def manifest_path(self) -> Path:
        return self.path / "manifest.jsonl"

    def manifest(self) -> Manifest:
        return manifest_file.read(self.manifest_path)

    def planned_manifest(self, origin: str) -> Manifest | None:
        """Return another origin's manifest as first planned; None if this host does not have it,
        as when hosts hold different files."""
        spec, path = self.spec(), self.path / "peers.json"
        peers = json.loads(path.read_text()) if path.exists() else {}
        if spec is None or origin not in peers:
            return None
        return first_manifest(peers[origin], spec, origin)

    def outcome(self) -> dict[str, Any] | None:
        """Return how the job ended for this driver; None while it runs or a revision is new."""
        try:
            outcome: dict[str, Any] = json.loads((self.path / "outcome.json").read_text())
        except FileNotFoundError:
            return None
        same = outcome["revision"] == manifest_file.revision(self.manifest_path)
        return outcome if same else None

    def has_ever_ended(self) -> bool:
        """Return True if the job has ended here, even if the driver has since resumed it."""
        return (self.path / "outcome.json").exists() or self._earlier.exists()

    def ended_mtime_ns(self) -> int:
        """Return the manifest's mtime (ns) if there is an outcome, else 0. Cheap: reads no file."""
        try:
            os.stat(f"{self.path}/outcome.json")
            return os.stat(f"{self.path}/manifest.jsonl").st_mtime_ns
        except FileNotFoundError:
            return 0

    def prepare(
        self,
        spec: JobSpec,
        manifest: Manifest,
        peers: str = "{}",
        *,
        activate: bool = False,
    ) -> None:
        """Store the job durably; with ``activate`` also start it. ``peers``: the shares of the
        other origins (JSON), as their manifests may not reach this host in time.

        May be repeated, also by another controller: the last call wins. Raises SpecError if the job
        was started already, or if a deleted job had its name.
        """
        if spec.name in tombstones.read(self.path.parent):
            raise SpecError(
                f"A job named {spec.name} was deleted, and its name cannot be reused. "
                "Choose a different --name."
            )
        atomic_file.make_folder(self.path)
        self.path.chmod(0o700)  # an input may be a signed link
        with self._locked():
            if self.spec() is not None:
                raise SpecError(_started_by_another(spec.name))
            self._pending.unlink(missing_ok=True)  # it belongs to the manifest that is replaced
            manifest_file.write(self.manifest_path, manifest)
            atomic_file.write(self.path / "peers.json", peers)
            atomic_file.write(self._active if activate else self._pending, spec.to_json())
        if activate:
            wakeup_pipe.notify(self.path.parent)

    def activate(self, created: float | None = None) -> None:
        """Start a prepared job: the driver then completes it without the controller. Idempotent.

        ``created``: creation time in the caller's specification, seconds since the epoch. Raises
        FileNotFoundError if the job was never prepared, SpecError if the job here is another
        controller's of the same name.
        """
        if not self.path.is_dir():
            raise FileNotFoundError(f"{self.path}: No such job.")
        with self._locked():
            spec = self.spec() or JobSpec.from_json(self._pending.read_text())
            if created not in (None, spec.created):
                raise SpecError(_started_by_another(spec.name))
            if self.spec() is None:
                atomic_file.rename(self._pending, self._active)
        wakeup_pipe.notify(self.path.parent)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Lock the job against other processes."""
        with (self.path / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def prepare_revision(self, manifest: Manifest) -> None:
        """Store the next revision of the manifest durably, without starting it."""
        manifest_file.write(self.path / "manifest.next", manifest)

    def activate_revision(self, revision: int) -> None:
        """Start a prepared revision. Idempotent. Raises FileNotFoundError if it is missing."""
        following = self.path / "manifest.next"
        if following.exists() and manifest_file.revision(following) == revision:
            atomic_file.rename(following, self.manifest_path)
        elif manifest_file.revision(self.manifest_path) != revision:
            raise FileNotFoundError(f"{following}: Revision {revision} has not been prepared.")
        self.reopen()

    def end_stream(self) -> None:
        """Ask the driver to inject no more inputs. Idempotent. Raises FileNotFoundError if no
        stream has started here."""
        if (spec := self.spec()) is None or spec.stream is None:
            raise FileNotFoundError(f"{self.path}: No stream has been started on this host.")
        if self.outcome() is None:
            atomic_file.write(self._ending, "")
            wakeup_pipe.notify(self.path.parent)

    @property
    def _ending(self) -> Path:
        return self.path / "ending"

    def is_ending(self) -> bool:
        """Return True from ``end_stream`` until the driver has cut the manifest."""
        return self._ending.exists()

    def replace_manifest(self, manifest: Manifest) -> None:
        """Replace the manifest by one of the injected splits alone."""
        manifest_file.write(self.manifest_path, manifest)
        self._ending.unlink(missing_ok=True)

    def allow_adoption(self, origin: str) -> None:
        """Let the driver adopt an origin of a job with manual repair, until the origin is back."""
        atomic_file.write(self.path / f"adopt.{origin}", "")

    def adoption_allowed_at(self, origin: str) -> float:
        """Return the time of the last ``allow_adoption``, in seconds since the epoch; or 0.0."""
        try:
            return (self.path / f"adopt.{origin}").stat().st_mtime
        except FileNotFoundError:
            return 0.0

    def write_progress(self, progress: dict[str, Any]) -> None:
        """Write the job's progress for ``read_progress``. Not durable."""
        atomic_file.write(self.path / "progress.json", json.dumps(progress), durable=False)

    def read_progress(self) -> tuple[dict[str, Any], float]:
        """Return the latest progress and its time (seconds since the epoch); or {} and 0.0."""
        path = self.path / "progress.json"
        try:
            return json.loads(path.read_text()), path.stat().st_mtime
        except (FileNotFoundError, ValueError):  # a power cut may leave the file empty
            return {}, 0.0

    def disk_trouble(self, host: str) -> dict[str, str]:
        """Return {"HOST/driver": reason} if the disk is full, which the driver cannot record."""
        jobs = self.path.parent
        is_full = shutil.disk_usage(jobs).free < FULL_BYTES
        return {f"{host}/driver": f"the disk containing {jobs} is full"} if is_full else {}

    def write_wait(self, worker: str, reason: str) -> None:
        """Record why a worker of this host waits; "" if it does not wait. Not durable."""
        path = self.path / f"{_WAIT}{worker}"
        if reason:
            atomic_file.write(path, reason, durable=False)
        else:
            path.unlink(missing_ok=True)

    def read_waits(self) -> dict[str, str]:
        """Return {worker: reason} of this host's workers that waited in the last WAIT_SECONDS."""
        reasons = {}
        for path in self.path.glob(f"{_WAIT}*[0-9]"):
            with suppress(FileNotFoundError):
                if time.time() - path.stat().st_mtime < WAIT_SECONDS:
                    reasons[path.name.removeprefix(_WAIT)] = path.read_text()
        return reasons

    def write_outcome(self, outcome: dict[str, Any]) -> None:
        """Record how the job ended. Durable."""
        atomic_file.write(self.path / "outcome.json", json.dumps(outcome))

    def reopen(self) -> None:
        """Set the outcome aside, so that the driver resumes the job."""
        with suppress(FileNotFoundError):
            (self.path / "outcome.json").replace(self._earlier)
        wakeup_pipe.notify(self.path.parent)

    @property
    def _earlier(self) -> Path:
        return self.path / "outcome.earlier.json"

    def first_end(self, revision: int) -> dict[str, Any] | None:
        """Return the record of the job's first end at this revision; None if it has not ended.

        The driver wrote it into its first outcome. {} if the job may have ended before this folder
        was made.
        """
        earlier = self.earlier_outcome(revision)
        if earlier is None:
            return None
        # An earlier version stored the latest end alone: take that as the first.
        end = {key: earlier[key] for key in ("counted", "ended", "away") if key in earlier}
        first: dict[str, Any] = earlier.get("first", end)
        return first

    def earlier_outcome(self, revision: int) -> dict[str, Any] | None:
        """Return the outcome that was set aside at this revision; None if there is none. It lacks
        "dead" if the job may have ended before this folder was made."""
        try:
            earlier: dict[str, Any] = json.loads(self._earlier.read_text())
        except FileNotFoundError:
            return None
        return earlier if earlier["revision"] == revision else None

    def write_restored(self, revision: int) -> None:
        """Record that the job, at this revision, may have ended before this folder was made."""
        atomic_file.write(self._earlier, json.dumps({"revision": revision, "first": {}}))


def folders(jobs: Path) -> Iterator[JobFolder]:
    """Yield the folders of all jobs, unordered."""
    with os.scandir(jobs) as entries:
        for entry in entries:
            if entry.is_dir() and not entry.name.startswith("."):
                yield JobFolder(Path(entry.path))


def _started_by_another(job: str) -> str:
    return (
        f"Job {job} was already started by another controller. "
        "Run the command again to attach to it."
    )
