"""Add each new file in a watched directory to a stream as soon as the file is complete.

wc/stream/watched_folder.py decides when a file is complete. Hidden files, temporary files and files
older than the stream are ignored. A file that is rewritten, renamed or compressed (as in log
rotation) replaces its previous version.

Each arrival is recorded on disk before it is sent. After a restart, this lets the driver skip files
it has already sent and find files that arrived while it was down. Those files may be incomplete, so
it waits until they have been unchanged for a few seconds. Files that cannot be counted are recorded
separately (wc/stream/left_out.py).
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from watchdog.observers.inotify import InotifyObserver

from faultline_common.files import atomic_file
from faultline_common.files.redaction import printable
from faultline_common.waiting import attempts
from wc import steady_clock
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.expand import InputError, failure_reason, inspect
from wc.jobs import spare_copies
from wc.jobs.job_folder import JobFolder
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.stream.earlier_files import EarlierFiles
from wc.stream.left_out import LeftOut
from wc.stream.watched_folder import LINK_SECONDS, QUIET_SECONDS, PendingFiles, cannot_watch, watch

#: A log in the job directory, with a row for each arrival: its time, and the fields of its split.
NAME = "arrivals.jsonl"
#: A log of the splits whose files were renamed.
RENAMED = "renamed.jsonl"
#: How often to check for arrivals.
POLL_SECONDS = 0.01
#: How often to check that the watch is still active.
RETRY_SECONDS = 1.0
NS_PER_SECOND = 10**9


class Arrivals:
    """Watches ``folder`` for new files, for a stream that was created at the Unix time ``since``.

    ``job`` is the job directory. If ``folder`` cannot be watched, ``trouble`` holds the reason.
    """

    def __init__(self, folder: str, since: float, job: Path, reading: Reading) -> None:
        self._folder = folder
        self._earlier = EarlierFiles(job, since)
        self._job_path = job
        # Invalid bytes are left for the workers to report.
        self._reading = reading._replace(errors="replace")
        self._left_out = LeftOut(job)
        self.pending = PendingFiles(folder, self._left_out)

        self._observer: InotifyObserver | None = None
        self._watched: tuple[int, int] | None = None  # the watched directory's device and inode
        self._is_log_intact = True
        self._check_at = 0.0  # monotonic seconds
        self.trouble = ""
        #: The manifest includes every file that arrived before this Unix time.
        self.complete_until = 0.0

    def begin(self, manifest: StreamManifest, last_settled: int = 0) -> None:
        """Restore the manifest from the log of received files, and start watching the directory.

        ``last_settled`` is the highest split number on the reachable replicas. If that split is
        missing from the log, or the log was lost with the job's directory, nothing is watched. New
        files might reuse the numbers of splits that a replica or a worker still has.
        """
        replay_logs(self._job_path, manifest)
        is_log_lost = JobFolder(self._job_path).is_recreated()
        self._is_log_intact = not is_log_lost and manifest.total >= last_settled
        if self._is_log_intact:
            self._keep_watching(manifest)
        else:
            self.trouble = (
                f"{printable(self._folder)} is no longer being watched. The list of received files "
                "was erased when this host lost its disk. Start a new stream."
            )

    def _keep_watching(self, manifest: StreamManifest) -> None:
        """Check now and then that the directory is being watched, and catch up on missed files."""
        if time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + RETRY_SECONDS

        try:
            self._ensure_observer()
            if self.pending.has_lost_events:
                self.pending.has_lost_events = False
                self._add_missed(manifest)
            self.trouble = ""
        except InputError as error:
            self.trouble = str(error)
        except OSError as error:
            self.end()
            self.trouble = cannot_watch(self._folder, error)

    def _ensure_observer(self) -> None:
        """Start watching the directory, or start again if it has been removed or replaced."""
        info = os.stat(self._folder)
        identity = (info.st_dev, info.st_ino)
        if self._is_observer_alive() and identity == self._watched:
            return

        self.end()
        self._observer = watch(self._folder, self.pending)
        self._watched = identity
        self.pending.has_lost_events = True  # files may have arrived while we were not watching

    def _is_observer_alive(self) -> bool:
        if self._observer is None:
            return False
        return any(emitter.is_alive() for emitter in self._observer.emitters)

    def _add_missed(self, manifest: StreamManifest) -> None:
        """Scan for files that arrived while the directory was not being watched."""
        with os.scandir(self._folder) as entries:
            for entry in entries:
                if entry in self._earlier or os.path.isdir(entry):
                    continue

                is_new = not manifest.latest(entry.path)
                if is_new or _has_changed(entry.path, manifest):
                    self.pending.add_unobserved(entry.path)
                else:  # it is already in the stream, but it may still be renamed
                    self.pending.remember(entry.path)

    def _add_unnoticed(self, manifest: StreamManifest) -> None:
        """Scan for files that were written without an event.

        This happens if the writer uses a link elsewhere, or runs on another machine, as with NFS.
        """
        noticed = self.pending.unfinished | self.pending.ready.keys()
        with suppress(OSError), os.scandir(self._folder) as entries:
            for entry in entries:
                if entry.path in noticed:
                    continue
                if _has_changed(entry.path, manifest) or self._is_unknown(entry, manifest):
                    self.pending.add_unobserved(entry.path)

    def _is_unknown(self, entry: os.DirEntry[str], manifest: StreamManifest) -> bool:
        """Return True for a file that was written during the stream without being noticed."""
        if manifest.latest(entry.path) or entry.path in self._left_out:
            return False
        try:
            return entry.is_file() and self._earlier.was_written_later(entry)
        except FileNotFoundError:
            return False

    def end(self) -> None:
        if self._observer is not None:
            self._observer.stop()
            self._observer.join()
            self._observer = None

    def take(self, manifest: StreamManifest) -> bool:
        """Add new arrivals to the manifest, and return True if there were any.

        Raises OSError if they cannot be recorded, in which case the next call tries again.
        """
        if not self._is_log_intact:
            return False
        self._keep_watching(manifest)
        return self._take_complete(manifest)

    def _take_complete(self, manifest: StreamManifest) -> bool:
        """Move the complete files from ``pending`` to the manifest. Return True if any were new."""
        checked_at = steady_clock.now(self._job_path.parent)
        complete_files = self.pending.pop_complete()
        try:
            has_new_files = self._record(manifest, complete_files)
        except OSError:
            self.pending.put_back(complete_files)
            raise
        self.complete_until = checked_at
        return has_new_files

    def _record(self, manifest: StreamManifest, old_paths: dict[str, str]) -> bool:
        """Log new files and add them to the manifest. Return True if there were any.

        ``old_paths`` maps each file's current path to its old path, or to "" if the file was not
        renamed. Raises OSError if the log cannot be written.
        """
        files = []
        for path in old_paths:
            file = self._inspect(path)
            if file is not None and not manifest.contains(file):
                files.append(file)
        if not files:
            return False

        # Log the retractions first. If the driver then dies, its next scan finds the new files.
        self._retract_old_names(manifest, files, old_paths)

        due = steady_clock.now(self._job_path.parent) - manifest.schedule.begins
        spare_copies.append(self._job_path / NAME, [_log_row(file, due) for file in files])
        for file in files:
            manifest.append(file, due)
        return True

    def _retract_old_names(
        self, manifest: StreamManifest, files: list[FileSplit], old_paths: dict[str, str]
    ) -> None:
        """Retract the splits that counted these files before they were renamed or compressed."""
        seqs = []
        for file in files:
            if renamed_seq := manifest.latest(old_paths[file.path]):
                seqs.append(renamed_seq)
            elif compressed_seq := _split_before_compression(file, manifest):
                seqs.append(compressed_seq)

        if seqs:
            spare_copies.append(self._job_path / RENAMED, [[seq] for seq in seqs])
        for seq in seqs:
            manifest.retract_renamed(seq)

    def take_last(self, manifest: StreamManifest) -> None:
        """Stop watching the directory and add any remaining files to the manifest.

        Files that are still being written are recorded as skipped.
        """
        self.end()
        if self._is_log_intact:
            self._add_unnoticed(manifest)

        # Give the pending files time to become complete.
        for _ in attempts(QUIET_SECONDS + LINK_SECONDS, POLL_SECONDS):
            if not self.pending.ready:
                break
            self._take_complete(manifest)
        self._note_left_behind()

    def _note_left_behind(self) -> None:
        """Record the files that the stream has ended without."""
        remaining = self.pending.unfinished | self.pending.ready.keys()
        for path in filter(os.path.exists, sorted(remaining)):
            self._left_out.note(
                path,
                f"{printable(path)} was still being written when the stream ended. Once it is "
                f"complete, run `fab start-job --update --name {self._job_path.name}`.",
            )
        if self.trouble:
            self._left_out.note(self._folder, f"{self.trouble} Some files may have been missed.")

    def _inspect(self, path: str) -> FileSplit | None:
        """Return a split for the file, or record why it cannot be counted and return None."""
        try:
            file = inspect(path, self._reading)
        except OSError as error:
            self._left_out.note(path, failure_reason(path, error))
            return None
        except InputError as error:
            self._left_out.note(path, str(error))
            return None

        self._left_out.note(path, reason="")  # clear any note about an earlier version
        if file is None:  # it is a directory
            return None
        return FileSplit(
            path,
            offset=0,
            length=file.size,
            size=file.size,
            mtime_ns=file.mtime_ns,
            compression=file.compression,
        )


def _log_row(file: FileSplit, due: float) -> list[str | float]:
    return [due, file.path, file.offset, file.length, file.size, file.mtime_ns, file.compression]


def replay_logs(job: Path, manifest: StreamManifest) -> None:
    """Add the files that a stream has received to its manifest, given its job directory."""
    for due, *split_fields in spare_copies.read_log(job / NAME):
        manifest.append(FileSplit(*split_fields), due)
    for (seq,) in spare_copies.read_log(job / RENAMED):
        manifest.retract_renamed(seq)

    # The previous driver may have died before syncing the log.
    with suppress(FileNotFoundError):
        atomic_file.sync(job / NAME)


def _has_changed(path: str, manifest: StreamManifest) -> bool:
    """Return True if the manifest has an outdated version of the file."""
    seq = manifest.latest(path)
    if not seq:
        return False
    try:
        info = os.stat(path)
    except OSError:
        return False

    recorded = manifest.inputs[seq - 1]
    return (recorded.size, recorded.mtime_ns) != (info.st_size, info.st_mtime_ns)


def _split_before_compression(file: FileSplit, manifest: StreamManifest) -> int | None:
    """If ``file`` is "a.txt.gz" and has replaced "a.txt", return the split number of "a.txt".

    The two files must have the same modification time, which tools such as gzip preserve.
    """
    if file.compression not in DECOMPRESSORS:
        return None
    original_path, _, _extension = file.path.rpartition(".")
    seq = manifest.latest(original_path)
    if not seq:  # the original is not part of the stream
        return None

    original = manifest.inputs[seq - 1]
    has_same_mtime = original.mtime_ns // NS_PER_SECOND == file.mtime_ns // NS_PER_SECOND
    if has_same_mtime and not os.path.exists(original_path):
        return seq
    return None
