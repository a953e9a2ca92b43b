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
from wc.crdt.status import OriginStatus
from wc.driver.job_context import JobContext
from wc.inputs.split_reader import inode_changed_ns
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.protocol.replies import SplitError

log = logging.getLogger(__name__)

#: Limit the recounts per file, because some files change constantly.
MAX_RECOUNTS = 3


class ReplacedFiles:
    """Detects when a file that spans several splits is replaced during a job.

    A file cannot be recounted if some of its splits are already compacted, or if it has already
    been recounted MAX_RECOUNTS times. In that case, an error is stored in ``mixed`` under the ID of
    the file's first split, in the same format as ``ResultStore.dead``.
    """

    def __init__(self, job: JobContext, manifest: Manifest) -> None:
        self._job = job
        self._splits = dict(manifest.cut_files())
        self._changed = {file: inode_changed_ns(file) for file in self._splits}
        self._recounts: Counter[InputFile] = Counter()
        self.mixed: dict[str, SplitError] = {}
        self._manifest = manifest
        #: The splits that have not needed counting since the ctimes were read.
        self._already_counted = bitmap.bits_up_to(manifest.total if self._splits else 0)

    def note_progress(self, status: OriginStatus) -> None:
        """Remember which splits need counting. Call this before any of them are enqueued."""
        is_complete = status.settled and not status.dead and status.total == self._manifest.total
        if any(self._already_counted) and not is_complete:
            settled = self._job.settled_anywhere(self._job.host, self._manifest)
            self._already_counted = bitmap.intersection([self._already_counted, settled])

    def _was_read(self, file: InputFile) -> bool:
        return not all(bitmap.contains(self._already_counted, seq) for seq in self._splits[file])

    def recount(self) -> list[int]:
        """Discard the counts of newly replaced files, and return the splits to recount."""
        replaced = []
        for file, before in self._changed.items():
            if self._was_read(file) and (changed := inode_changed_ns(file)) not in (0, before):
                self._changed[file] = changed
                replaced.append(file)
        if not replaced:
            return []
        dots = self._job.counter.dot_sets(self._job.host)
        folded = max((sets.through for sets in dots.values()), default=0)
        seqs: list[int] = []
        for file in replaced:
            splits = self._splits[file]
            if splits[0] > folded and self._recounts[file] < MAX_RECOUNTS:
                self._recounts[file] += 1
                seqs += splits
                continue
            error = (
                f"{printable(file.path)} changed while it was being counted. "
                f"Run `fab start-job --update --name {self._job.name}` to recount it."
            )
            self.mixed[f"{self._job.host}/{splits[0]}"] = {"error": error}
        if seqs:
            log.warning("%s: recounting %d splits from replaced files", self._job.name, len(seqs))
            self._job.counter.ask_all(lambda store: store.unapply(self._job.host, seqs))
        return seqs
