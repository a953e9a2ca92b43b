"""Read the progress of one host's share of a job from a replica.

Byte counts are exact, because they are based on the actual size of each counted split.
"""

from __future__ import annotations

from msgspec.structs import replace

from wc.backends.redis.result_store import ResultStore
from wc.crdt import bitmap
from wc.jobs.manifests.manifest import Manifest
from wc.protocol.host_state import OriginFacts
from wc.protocol.job_progress import HostProgress, Phase


class ProgressReader:
    """Tracks the progress of one host's share of a job, excluding retracted files."""

    def __init__(self, origin: str, manifest: Manifest) -> None:
        self._origin = origin
        self._manifest = manifest
        self._retracted = bitmap.from_members(manifest.retracted())
        self._measured = b""  # the splits whose sizes have been added to the totals
        #: The number of bytes and inputs counted as of the last ``read``.
        self.counted = 0
        self.inputs = 0
        #: The dots applied as of the last ``read``, excluding retracted files.
        self.applied = b""

    def without_replica(self) -> HostProgress:
        """Return what the manifest alone can tell, in the phase "unreachable"."""
        manifest = self._manifest
        splits = manifest.total - len(manifest.retracted())
        return HostProgress(
            phase="unreachable", origin=self._origin, splits=splits, bytes=manifest.total_bytes
        )

    def read(self, store: ResultStore) -> HostProgress:
        """Read the current progress from a replica. Raises Unavailable if that fails."""
        status = store.status([self._origin]).origins[self._origin]
        dots = store.dot_sets(self._origin)

        # Leave out the retractions in the manifest as well as those on the replica (`live`).
        # Only the replica knows about the splits that a stream has dropped.
        self.applied = bitmap.difference(dots.live, self._retracted)
        self._add_sizes_of_new_splits()

        is_publishing = status.settled and store.is_publishing(self._origin)
        return replace(
            self.without_replica(),
            phase="publishing" if is_publishing else _phase(status),
            applied=bitmap.count(self.applied),
            dead=status.dead,
            counted=self.counted,
            inputs=self.inputs,
        )

    def _add_sizes_of_new_splits(self) -> None:
        manifest = self._manifest
        for seq in bitmap.members(bitmap.difference(self.applied, self._measured)):
            if seq <= manifest.total:
                self.counted += manifest.split(seq).length
                self.inputs += manifest.inputs_in(seq)
        self._measured = bitmap.union([self._measured, self.applied])


def _phase(status: OriginFacts) -> Phase:
    if status.total is None:
        return "enqueueing"
    return "converging" if status.settled else "counting"
