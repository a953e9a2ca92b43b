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

from faultline_common.files import json_lines
from faultline_common.files.redaction import printable
from faultline_common.waiting import attempts
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.expand import InputError, failure_reason, inspect
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.stream.left_out import LeftOut
from wc.stream.watched_folder import LINK_SECONDS, QUIET_SECONDS, PendingFiles, cannot_watch, watch

#: Files in the job directory that log arrivals and the splits of renamed files.
NAME, RENAMED = "arrivals.jsonl", "renamed.jsonl"
#: How often to check for arrivals, and how often to check that the watch is still active.
POLL_SECONDS, RETRY_SECONDS = 0.01, 1.0


class Arrivals:
    """Watches ``folder`` for files that arrive after the Unix time ``since``.

    ``job`` is the job directory. If ``folder`` cannot be watched, ``trouble`` holds the reason.
    """

    def __init__(self, folder: str, since: float, job: Path, reading: Reading) -> None:
        self._folder, self._since, self._job = folder, since, job
        # Invalid bytes are left for the workers to report.
        self._reading = reading._replace(errors="replace")
        self._left_out = LeftOut(job)
        self.pending = PendingFiles(folder, self._left_out)
        self._observer: InotifyObserver | None = None
        self._watched: tuple[int, int] | None = None  # the watched directory's device and inode
        self._has_record = True
        self._check_at = 0.0  # monotonic seconds
        self.trouble = ""
        #: The manifest includes every file that arrived before this Unix time.
        self.complete_until = 0.0

    def begin(self, manifest: StreamManifest, known: int = 0) -> None:
        """Restore the manifest from the log of received files, and start watching the directory.

        ``known`` is the highest split number on any replica. If that split is missing from the log,
        the directory is not watched, because new files might reuse existing split numbers.
        """
        for due, *row in json_lines.read(self._job / NAME):
            manifest.append(FileSplit(*row), due)
        for (seq,) in json_lines.read(self._job / RENAMED):
            manifest.retract_renamed(seq)
        if manifest.total:  # the previous driver may have died before syncing the log
            json_lines.append(self._job / NAME, [])
        self._has_record = manifest.total >= known
        if self._has_record:
            self._keep_watching(manifest)
        else:
            self.trouble = (
                f"{printable(self._folder)} is no longer being watched. The list of received files "
                "was erased when this host lost its disk. Start a new stream."
            )

    def _keep_watching(self, manifest: StreamManifest) -> None:
        """Start watching the directory, or start again if it has been removed or replaced."""
        if time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + RETRY_SECONDS
        try:
            info = os.stat(self._folder)
            is_alive = self._observer and any(e.is_alive() for e in self._observer.emitters)
            if not is_alive or self._watched != (info.st_dev, info.st_ino):
                self.end()
                self._observer = watch(self._folder, self.pending)
                self._watched, self.pending.has_lost_events = (info.st_dev, info.st_ino), True
            if self.pending.has_lost_events:
                self.pending.has_lost_events = False
                self._add_earlier(manifest)
            self.trouble = ""
        except InputError as error:
            self.trouble = str(error)
        except OSError as error:
            self.end()
            self.trouble = cannot_watch(self._folder, error)

    def _add_earlier(self, manifest: StreamManifest) -> None:
        """Scan for files that arrived while the directory was not being watched."""
        with os.scandir(self._folder) as entries:
            for entry in entries:
                # For a symlink, use the age of the link rather than its target.
                changed = entry.stat(follow_symlinks=False).st_ctime
                if changed <= self._since or os.path.isdir(entry):
                    continue
                if not manifest.latest(entry.path) or _has_changed(entry.path, manifest):
                    self.pending.add_unobserved(entry.path)
                else:
                    self.pending.remember(entry.path)

    def _add_changed(self, manifest: StreamManifest) -> None:
        """Scan for inputs that were modified through a link elsewhere, which causes no event."""
        noticed = self.pending.unfinished | self.pending.ready.keys()
        with suppress(OSError), os.scandir(self._folder) as entries:
            for entry in entries:
                if entry.path not in noticed and _has_changed(entry.path, manifest):
                    self.pending.add_unobserved(entry.path)

    def end(self) -> None:
        if self._observer is not None:
            self._observer.stop()
            self._observer.join()
            self._observer = None

    def take(self, manifest: StreamManifest) -> bool:
        """Add new arrivals to the manifest, and return True if there were any.

        Raises OSError if they cannot be recorded, in which case the next call tries again.
        """
        if not self._has_record:
            return False
        self._keep_watching(manifest)
        return self._take(manifest)

    def _take(self, manifest: StreamManifest) -> bool:
        began, earlier = time.time(), self.pending.pop_complete()
        try:
            has_arrived = self._record(manifest, earlier)
        except OSError:
            self.pending.put_back(earlier)
            raise
        self.complete_until = began
        return has_arrived

    def _record(self, manifest: StreamManifest, earlier: dict[str, str]) -> bool:
        """Log new files and add them to the manifest. Return True if there were any.

        ``earlier`` maps each file's current path to its old path, or to "" if the file was not
        renamed. Raises OSError if the log cannot be written.
        """
        files = [file for path in earlier if (file := self._inspect(path))]
        files = [file for file in files if not manifest.contains(file)]
        if not files:
            return False
        previous = (manifest.latest(earlier[f.path]) or _uncompressed(f, manifest) for f in files)
        # Log the rename first. If the driver dies in between, it will rediscover the new name.
        if renamed := [seq for seq in previous if seq]:
            json_lines.append(self._job / RENAMED, [[seq] for seq in renamed])
        for seq in renamed:
            manifest.retract_renamed(seq)
        due = time.time() - manifest.schedule.begins
        json_lines.append(self._job / NAME, [[due, *vars(file).values()] for file in files])
        for file in files:
            manifest.append(file, due)
        return True

    def take_last(self, manifest: StreamManifest) -> None:
        """Stop watching the directory and add any remaining files to the manifest.

        Files that are still being written are recorded as skipped.
        """
        self.end()
        if self._has_record:
            self._add_changed(manifest)
        for _ in attempts(QUIET_SECONDS + LINK_SECONDS, POLL_SECONDS):
            if not self.pending.ready:
                break
            self._take(manifest)
        remaining = self.pending.unfinished | self.pending.ready.keys()
        for path in filter(os.path.exists, sorted(remaining)):
            self._left_out.note(
                path,
                f"{printable(path)} was still being written when the stream ended. Once it is "
                f"complete, run `fab start-job --update --name {self._job.name}`.",
            )
        if self.trouble:
            self._left_out.note(self._folder, f"{self.trouble} Some files may have been missed.")

    def _inspect(self, path: str) -> FileSplit | None:
        """Return a split for the file, or record why it cannot be counted and return None."""
        file, reason = None, ""
        try:
            file = inspect(path, self._reading)
        except OSError as error:
            reason = failure_reason(path, error)
        except InputError as error:
            reason = str(error)
        self._left_out.note(path, reason)
        if file is None:
            return None
        return FileSplit(path, 0, file.size, file.size, file.mtime_ns, file.compression)


def _has_changed(path: str, manifest: StreamManifest) -> bool:
    """Return True if the manifest has an outdated version of the file."""
    if seq := manifest.latest(path):
        with suppress(OSError):
            info, known = os.stat(path), manifest.inputs[seq - 1]
            return (known.size, known.mtime_ns) != (info.st_size, info.st_mtime_ns)
    return False


def _uncompressed(file: FileSplit, manifest: StreamManifest) -> int:
    """If ``file`` is the compressed version of an earlier input, return that input's split number.

    Returns 0 if there is no such input or the original file still exists. Files are matched by name
    and modification time, since tools such as gzip preserve the timestamp.
    """
    path = file.path.rpartition(".")[0]
    seq = manifest.latest(path) if file.compression in DECOMPRESSORS else 0
    same = seq and manifest.inputs[seq - 1].mtime_ns // 10**9 == file.mtime_ns // 10**9
    return seq if same and not os.path.exists(path) else 0
