"""Save a finished job's result on a host's disk, and merge it back if Redis loses it.

Redis can lose a result in many ways: it rolls back after a crash, copies an outdated primary after
a failover, or starts empty after a change of mode. One mechanism covers them all. The result is
kept in a state file (state_file.py), which the ordinary merge can apply to any replica at any time.

A file is only ever replaced by one that contains all of its splits and retractions. Compaction
changes neither, so it does not cause the result to be saved again. A file only counts as a copy
after its checksums have been verified. A corrupt file is set aside and saved again.

The ``extras`` table holds the job's ``summary``, a stream's ``windows`` and the ``notes`` about
each split's records, as JSON. A job without deltas also has its ``totals``, packed as one delta.
"""

from __future__ import annotations

import json
import logging
import secrets
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from faultline_common.files import atomic_file
from faultline_common.wording import plural, sentence
from wc import hold_points
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import pack
from wc.crdt import bitmap, state_file
from wc.crdt.state_file import StateError
from wc.crdt.status import ReplicaJobStatus
from wc.errors import Rejected, Unavailable
from wc.jobs.spec import JobSpec
from wc.protocol import holdings
from wc.protocol.decoding import decodable
from wc.protocol.holdings import Version
from wc.transfer import job_import
from wc.transfer.result_draft import Draft

log = logging.getLogger(__name__)

#: How long to wait before trying again after a failure, such as a full disk, in seconds.
RETRY_SECONDS = 10.0
#: The suffix of a file that is still being written.
PARTIAL = ".part"
#: The name of the file in a job's directory that receives the counts while the job is running.
DRAFT = f"result{PARTIAL}"


@decodable
class Summary(msgspec.Struct, frozen=True):
    """What a saved result contains, which can be read without reading the counts."""

    spec: str
    version: Version
    state: str  # the digest
    dots: dict[str, tuple[bytes, bytes]]  # the applied and retracted bitmaps, by origin
    recounted: int  # how many splits the replica had discarded in order to recount them
    windows: int  # the number of a stream's time windows

    @property
    def revision(self) -> int:
        return self.version[0]

    @property
    def has_deltas(self) -> bool:
        return JobSpec.from_json(self.spec).has_deltas


def version_of(spec: JobSpec, status: ReplicaJobStatus) -> Version | None:
    """Return the version of the result on a replica, or None if it only has part of one."""
    has_counts = spec.has_deltas or status.is_published
    if not status.is_final or not has_counts:
        return None

    (revision,) = {origin.revision for origin in status.origins.values()}
    failed_splits = sum(origin.dead for origin in status.origins.values())
    return result_version(revision, failed_splits)


def result_version(revision: int, failed_splits: int) -> Version:
    return [revision, -failed_splits]  # negated, so that fewer failures compare as newer


def saved_jobs(jobs: Path, only: str = "") -> dict[str, Summary]:
    """Return the intact results on this host by job name, or just that of the job ``only``."""
    pattern = (only or "*") + holdings.SUFFIX
    summaries = {}
    for path in sorted((jobs / holdings.FOLDER).glob(pattern)):
        if summary := verified_summary(jobs, path.stem):
            summaries[path.stem] = summary
    return summaries


def verified_summary(jobs: Path, job: str) -> Summary | None:
    """Like `summary_of`, but verify the whole file, and set it aside if it is corrupt.

    The check is cached, and only repeated once the file has changed.
    """
    path = holdings.saved_path(jobs, job)
    try:
        stat = path.stat()
        _verify(path, stat.st_ino, stat.st_ctime_ns)
    except OSError:
        return None
    except StateError as error:
        log.error("%s: %s", path, error)
        with suppress(OSError):
            was_saved_again = path.stat().st_ino != stat.st_ino
            if not was_saved_again:
                _set_aside(path)
        return None
    return summary_of(jobs, job)


@lru_cache(16384)
def _verify(path: Path, *_identity: int) -> None:
    """Verify a file. ``_identity`` is part of the cache's key, so a changed file is read again."""
    state_file.Reader(path).close()


def summary_of(jobs: Path, job: str) -> Summary | None:
    """Describe a job's saved result without reading its counts. Returns None if there is none."""
    path = holdings.saved_path(jobs, job)
    # A damaged file can have invalid UTF-8, or a value of the wrong type.
    with suppress(OSError, sqlite3.Error, msgspec.DecodeError, UnicodeDecodeError, TypeError):
        stat = path.stat()
        return _read_summary(path, stat.st_ino, stat.st_ctime_ns)
    return None


@lru_cache(16384)
def _read_summary(path: Path, *_identity: int) -> Summary:
    return msgspec.json.decode(state_file.read_extra(path, "summary"), type=Summary)


def is_saved(jobs: Path, spec: JobSpec, status: ReplicaJobStatus) -> bool:
    """Return True if this host has saved exactly the result that ``status`` describes."""
    saved = summary_of(jobs, spec.name)
    if saved is None:
        return False
    return saved.state == status.digest and saved.version == version_of(spec, status)


def _set_aside(path: Path) -> None:
    """Rename a corrupt file, so that it stops counting as a copy and can be saved again."""
    with suppress(FileNotFoundError):
        path.replace(f"{path}.damaged")


class SavedResult:
    """The saved result of one job on one host.

    The methods raise Unavailable if the replica does not respond. Other failures are logged and
    kept in ``error``, and the methods then do nothing for RETRY_SECONDS.
    """

    def __init__(self, replicas: ReplicaSet, spec: JobSpec) -> None:
        self._replicas = replicas
        self._jobs = replicas.jobs
        self._spec = spec
        self._local = replicas.all[0]
        self._store = self._local.job(spec.name)
        self._path = holdings.saved_path(self._jobs, spec.name)
        self._retry_at = 0.0  # monotonic seconds
        self._draft: Draft | None = None
        self._has_draft_failed = False
        self.error = ""

    def restore(self, status: ReplicaJobStatus) -> bool:
        """Merge the saved result into the replica if any of it is missing there.

        ``status`` is the replica's status. Returns True if the replica may have changed.
        """
        saved = summary_of(self._jobs, self._spec.name)
        if saved is None or self._is_waiting_to_retry():
            return False
        if not self._is_behind(saved, status):
            return False
        # The file predates a recount, so restoring it would bring back the disputed counts.
        if status.recounted > saved.recounted:
            return False

        with self._attempt("restore"):
            self._merge_file()
            if self._is_behind(saved, self._store.status(self._spec.origins)):
                raise StateError("The replica did not accept all of the saved splits.")
        return True

    def _merge_file(self) -> None:
        job = self._spec.name
        target = self._local.name
        try:
            reply = job_import.merge_file(self._replicas, [target], self._path, job, "restore")
        except state_file.CorruptFile:
            _set_aside(self._path)
            raise

        copied = reply["targets"][target]["copied"]
        log.warning("%s: restored %s from disk", job, plural(copied, "split"))

    @property
    def has_draft(self) -> bool:
        return self._draft is not None

    def write_ahead(self, status: ReplicaJobStatus) -> None:
        """Write the counts so far to a draft, which `save` then only has to finish."""
        if self._has_draft_failed or is_saved(self._jobs, self._spec, status):
            return
        if self._draft and self._draft.is_outdated(status):
            self.discard_draft()

        try:
            if self._draft is None:
                path = self._jobs / self._spec.name / DRAFT
                self._draft = Draft(path, self._local, self._spec, status)
            self._draft.add_new_deltas()
        except (OSError, sqlite3.Error) as error:
            log.warning("%s: cannot save the counts while counting: %s", self._spec.name, error)
            self._has_draft_failed = True
            self.discard_draft()

    def discard_draft(self) -> None:
        """Remove the draft, even if it was left behind by an earlier driver."""
        if self._draft:
            self._draft.close()
            self._draft = None
        (self._jobs / self._spec.name / DRAFT).unlink(missing_ok=True)

    def save(self, status: ReplicaJobStatus) -> None:
        """Save the result that ``status`` describes, unless it is unfinished or already saved."""
        version = version_of(self._spec, status)
        if version is None or self._is_waiting_to_retry():
            return

        saved = verified_summary(self._jobs, self._spec.name)
        if saved and self._is_current(saved, status):
            return
        if saved and self._is_behind(saved, status):
            return  # the file has splits that a new one would lack

        hold_points.at("before-save")
        with self._attempt("save"):
            self._replace_file(status, version)

    def _replace_file(self, status: ReplicaJobStatus, version: Version) -> None:
        """Save the result atomically, unless the replica changes while it is being written."""
        atomic_file.make_folder(self._path.parent)
        extras = self._extras(status, version)

        if draft := self._draft:
            self._draft = None
            with closing(draft):
                if not draft.is_outdated(status):
                    draft.finish(extras)
                    if draft.matches(status):
                        self._commit(draft, status)
                        return

        # Commands can save too, so the temporary name must be unique.
        partial = self._path.with_suffix(f".{secrets.token_hex(4)}{PARTIAL}")
        with closing(Draft(partial, self._local, self._spec, status)) as draft:
            if draft.finish(extras) == status.applied:
                self._commit(draft, status)

    def _commit(self, draft: Draft, status: ReplicaJobStatus) -> None:
        """Make a finished draft the saved result, provided that the replica has not changed."""
        if self._store.status(self._spec.origins).comparable == status.comparable:
            atomic_file.rename(draft.path, self._path)

    def _is_waiting_to_retry(self) -> bool:
        return time.monotonic() < self._retry_at

    def _is_current(self, saved: Summary, status: ReplicaJobStatus) -> bool:
        """Return False if the result has changed since it was saved."""
        return is_saved(self._jobs, self._spec, status) and saved.windows >= self._window_count()

    def _is_behind(self, saved: Summary, status: ReplicaJobStatus) -> bool:
        """Return True if the replica is missing anything that the file has."""
        if status.lost:
            return True
        if any(origin.sealed_revision < saved.revision for origin in status.origins.values()):
            return True
        if self._window_count() < saved.windows:
            return True

        saved_digest = saved.state
        if status.digest != saved_digest:
            return self._lacks_dots(saved)
        if self._spec.has_deltas:
            return False

        # A job without deltas keeps its counts only in the published totals.
        return not status.is_published

    def _lacks_dots(self, saved: Summary) -> bool:
        """Return True if the file has a split or a retraction that the replica lacks."""
        for origin, (applied, retracted) in saved.dots.items():
            on_replica = self._store.dot_sets(origin)
            if not bitmap.is_subset(applied, on_replica.settled):
                return True
            if not bitmap.is_subset(retracted, on_replica.retracted):
                return True
        return False

    def _window_count(self) -> int:
        stream = self._spec.stream
        return len(self._store.window_numbers()) if stream and stream.window else 0

    def _extras(self, status: ReplicaJobStatus, version: Version) -> dict[str, bytes]:
        """Return the parts of the result other than its splits, by their names in the file."""
        dots = {origin: self._store.dot_sets(origin) for origin in self._spec.origins}
        windows = self._store.windows()
        notes = {dot: text.decode() for dot, text in self._store.notes().items()}

        summary = Summary(
            spec=self._spec.to_json(),
            version=version,
            state=status.digest,
            dots={origin: (sets.applied, sets.retracted) for origin, sets in dots.items()},
            recounted=status.recounted,
            windows=len(windows),
        )

        extras = {
            "summary": msgspec.json.encode(summary),
            "windows": json.dumps(windows).encode(),
            "notes": json.dumps(notes).encode(),
        }
        if not self._spec.has_deltas:
            totals = {word: int(count) for word, count in self._store.published()}
            extras["totals"] = pack(totals)
        return extras

    @contextmanager
    def _attempt(self, verb: str) -> Iterator[None]:
        """Log a failure in the block, and postpone the next attempt.

        If the replica is unreachable, the error is raised instead.
        """
        self.error = ""
        try:
            yield
        except (OSError, sqlite3.Error, StateError, Unavailable) as error:
            # Rejected is the subclass of Unavailable for a replica that did respond.
            is_unreachable = isinstance(error, Unavailable) and not isinstance(error, Rejected)
            if is_unreachable:
                raise

            self._retry_at = time.monotonic() + RETRY_SECONDS
            self.error = f"Cannot {verb} the result of job {self._spec.name}: {sentence(error)}"
            log.error("%s", self.error)
