"""Read the progress of one host's share of a job from a replica.

Byte counts are exact, because they are based on the actual size of each counted split.
"""

from __future__ import annotations

from wc.backends.redis.result_store import ResultStore
from wc.crdt import bitmap
from wc.crdt.status import OriginStatus
from wc.jobs.manifests.manifest import Manifest
from wc.protocol.replies import HostProgress, Phase


class ProgressReader:
    """Tracks the progress of one host's share of a job, excluding retracted files."""

    def __init__(self, origin: str, manifest: Manifest) -> None:
        self._origin = origin
        self._manifest = manifest
        self._retracted = bitmap.from_members(manifest.retracted())
        self._applied = b""
        #: The number of bytes and inputs counted as of the last ``read``.
        self.counted = self.inputs = 0
        #: The dots applied as of the last ``read``, excluding retracted files.
        self.applied = b""

    @property
    def size(self) -> HostProgress:
        """The progress fields that come from the manifest: "origin", "splits" and "bytes"."""
        manifest = self._manifest
        splits = manifest.total - len(manifest.retracted())
        return {"origin": self._origin, "splits": splits, "bytes": manifest.total_bytes}

    def read(self, store: ResultStore) -> HostProgress:
        """Read the current progress from a replica. Raises Unavailable if that fails."""
        status = store.status([self._origin]).origins[self._origin]
        dots = store.dot_sets(self._origin)
        # Splits dropped by a stream are retracted on the replica but not in the manifest.
        applied = bitmap.difference(dots.applied, bitmap.union([self._retracted, dots.retracted]))
        self.applied = applied
        self._count(applied)
        publishing = status.settled and store.is_publishing(self._origin)
        return self.size | {
            "phase": "publishing" if publishing else _phase(status),
            "applied": bitmap.count(applied),
            "dead": status.dead,
            "counted": self.counted,
            "inputs": self.inputs,
        }

    def _count(self, applied: bytes) -> None:
        manifest = self._manifest
        for seq in bitmap.members(bitmap.difference(applied, self._applied)):
            if seq <= manifest.total:
                self.counted += manifest.split(seq).length
                self.inputs += manifest.inputs_in(seq)
        self._applied = bitmap.union([self._applied, applied])


def _phase(status: OriginStatus) -> Phase:
    if status.total is None:
        return "enqueueing"
    return "converging" if status.settled else "counting"
