"""What all the parts of a driver's job loop (job_loop.py) need to know about their job."""

from __future__ import annotations

from wc.backends.replica_set import ReplicaSet
from wc.crdt import bitmap
from wc.crdt.delta_archive import Archive
from wc.host.config import Config
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.spec import JobSpec


class JobContext:
    """One job on one host. ``own`` is the host's replica, and ``store`` holds its results."""

    def __init__(
        self, spec: JobSpec, folder: JobFolder, replicas: ReplicaSet, config: Config
    ) -> None:
        self.spec, self.name, self.origins = spec, spec.name, spec.origins
        self.folder = folder
        self.config, self.host = config, config.host
        self.replicas, self.own = replicas, replicas.by_name[config.host]
        self.counter = replicas.counter(spec.name, Archive(folder.path))
        self.store = self.counter.stores[config.host]
        #: The origins that still have a replica, which a change of hosts or mode can take away.
        self.present = [origin for origin in spec.origins if origin in replicas.by_name]

    def settled_anywhere(self, origin: str, manifest: Manifest) -> bytes:
        """Return a bitmap of an origin's splits that have been applied or retracted anywhere."""
        answers = self.counter.dot_sets(origin)
        bitmaps = [bits for dots in answers.values() for bits in (dots.applied, dots.retracted)]
        return bitmap.union([*bitmaps, bitmap.from_members(manifest.retracted())])
