"""Finds files that were replaced between the counts of their splits, and has them counted again.

Workers notice another size or modification time. The inode's change time tells of other cases
(wc/inputs/replaced.py). It is compared with the one before the first split was enqueued, so clocks
do not matter.
"""

from __future__ import annotations

import logging
from collections import Counter

from wc.backends.replica_set import ReplicaSet
from wc.core.files.printable import printable
from wc.inputs.replaced import inode_changed_ns
from wc.jobs.manifests.manifest import InputFile, Manifest

log = logging.getLogger(__name__)

#: Maximum number of times that a file is counted again, as some may change all the time.
RECOUNTS = 3


class ReplacedFiles:
    """The files of more than one split in ``manifest``, which belongs to ``origin``.

    ``mixed``: {first split: error} of files that are not counted again, as some of their counts are
    in a base, or after RECOUNTS times; as in ResultStore.dead.
    """

    def __init__(self, replicas: ReplicaSet, job: str, origin: str, manifest: Manifest) -> None:
        self._replicas, self._job, self._origin = replicas, job, origin
        self._splits = dict(manifest.cut_files())
        self._changed = {file: inode_changed_ns(file) for file in self._splits}
        self._recounts: Counter[InputFile] = Counter()
        self.mixed: dict[str, dict[str, str]] = {}

    def recount(self) -> list[int]:
        """Unapply the splits of files that were replaced after the last call, and return them."""
        replaced = []
        for file, before in self._changed.items():
            if (changed := inode_changed_ns(file)) not in (0, before):
                self._changed[file] = changed
                replaced.append(file)
        if not replaced:
            return []
        dots = self._replicas.ask_all(lambda r: r.job(self._job).dot_sets(self._origin))
        folded = max((sets.through for sets in dots.values()), default=0)
        seqs: list[int] = []
        for file in replaced:
            splits = self._splits[file]
            if splits[0] > folded and self._recounts[file] < RECOUNTS:
                self._recounts[file] += 1
                seqs += splits
                continue
            error = (
                f"{printable(file.path)} changed while it was being counted. "
                f"Run `fab start-job --update --name {self._job}` to recount it."
            )
            self.mixed[f"{self._origin}/{splits[0]}"] = {"error": error}
        if seqs:
            log.warning("%s: recounting %d splits from replaced files", self._job, len(seqs))
            self._replicas.ask_all(lambda r: r.job(self._job).unapply(self._origin, seqs))
        return seqs
