"""Detect and recount files that were replaced while they were being counted.

Workers only detect changes in size or mtime, so this module also checks each file's ctime
(wc/inputs/split_reader.py). The ctime is compared with its value at the start of the job rather
than with a clock, so clock skew does not matter.

`chmod` changes the ctime too. A file is therefore left alone if all of its splits had been counted
before the check began, as they have when a finished job is reopened.
"""

from __future__ import annotations

import logging
from collections import Counter

from faultline_common.files.redaction import printable
from wc.crdt import bitmap
from wc.driver.job_context import JobContext
from wc.inputs.split_reader import inode_changed_ns
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.protocol.host_state import OriginFacts
from wc.protocol.job_progress import SplitError

log = logging.getLogger(__name__)

#: Limit the recounts per file, because some files change constantly.
MAX_RECOUNTS = 3


class ReplacedFiles:
    """Detects when a file that spans several splits is replaced during a job.

    A file cannot be recounted if some of its splits are already compacted, or if it has already
    been recounted MAX_RECOUNTS times. In that case, an error is stored in ``mixed`` under the ID of
    the file's first split, in the same format as ``ResultStore.dead``. The error stays until the
    file is retracted, even if the job is reopened.
    """

    def __init__(self, job: JobContext, manifest: Manifest) -> None:
        self._job = job
        self._splits = dict(manifest.cut_files())
        self._ctimes = {file: inode_changed_ns(file) for file in self._splits}
        self._recounts: Counter[InputFile] = Counter()
        self.mixed: dict[str, SplitError] = job.folder.earlier_mixed_files()
        for seq in manifest.retracted():
            self.mixed.pop(f"{job.host}/{seq}", None)
        self._manifest = manifest
        #: The splits that have not needed counting since the ctimes were read.
        self._already_counted = bitmap.bits_up_to(manifest.total if self._splits else 0)

    def note_progress(self, status: OriginFacts) -> None:
        """Remember which splits need counting. Call this before any of them are enqueued."""
        if not any(self._already_counted):
            return
        has_all_splits = status.settled and status.total == self._manifest.total
        if has_all_splits and not status.dead:
            return

        settled = self._job.settled_anywhere(self._job.host, self._manifest)
        self._already_counted = bitmap.intersection([self._already_counted, settled])

    def _was_read(self, file: InputFile) -> bool:
        return not all(bitmap.contains(self._already_counted, seq) for seq in self._splits[file])

    def recount(self) -> list[int]:
        """Discard the counts of newly replaced files, and return the splits to recount."""
        replaced = self._newly_replaced()
        if not replaced:
            return []

        job = self._job
        dot_sets = job.counter.dot_sets(job.host).values()
        last_compacted = max((dots.through for dots in dot_sets), default=0)
        seqs: list[int] = []
        for file in replaced:
            splits = self._splits[file]
            is_compacted = splits.start <= last_compacted
            if is_compacted or self._recounts[file] >= MAX_RECOUNTS:
                self._give_up(file)
            else:
                self._recounts[file] += 1
                seqs += splits

        if seqs:
            log.warning("%s: recounting %d splits from replaced files", job.name, len(seqs))
            job.counter.ask_all(lambda store: store.unapply(job.host, seqs))
        return seqs

    def _newly_replaced(self) -> list[InputFile]:
        """Return the files that were read and have a new ctime, and remember those ctimes."""
        replaced = []
        for file, earlier_ctime in self._ctimes.items():
            if not self._was_read(file):
                continue
            ctime = inode_changed_ns(file)  # 0 if it cannot be determined
            if ctime and ctime != earlier_ctime:
                self._ctimes[file] = ctime
                replaced.append(file)
        return replaced

    def _give_up(self, file: InputFile) -> None:
        """Record that a file's counts may be a mixture of its old and new contents."""
        first_split = self._splits[file].start
        error = (
            f"{printable(file.path)} changed while it was being counted. "
            f"Run `fab start-job --update --name {self._job.name}` to recount it."
        )
        self.mixed[f"{self._job.host}/{first_split}"] = {"error": error}
