"""Poll a job's progress on one host until the job finishes.

The driver writes its progress to a file in the job directory. If the file is stale because the
driver is busy or dead, the replica is queried instead. The Redis client is imported only in that
case, because the import is slow and takes CPU time away from the workers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from faultline_common import host_speed
from wc.host import pacing
from wc.host.config import Config
from wc.jobs import tombstones
from wc.jobs.job_folder import JobFolder
from wc.protocol.replies import HostProgress

#: How often to read the progress and to check whether the job has finished, in seconds.
POLL_SECONDS, END_SECONDS = 0.2, 0.01
#: Progress files older than this are ignored. It is also the grace period for a new job.
FRESH_SECONDS = 1.5


def watch(config: Config, job: str) -> Iterator[HostProgress]:
    """Yield this host's progress on a job, until the phase is "done" or "deleted".

    Raises FileNotFoundError if the job was not submitted to this host.
    """
    folder = JobFolder(config.jobs / job)
    started, fresh = time.time(), pacing.interval(FRESH_SECONDS, len(config.replicas))
    poll: Callable[[], HostProgress] | None = None
    while True:
        if not folder.path.exists() or folder.spec() is None:
            # A deleted job has a tombstone. Otherwise, the host's directory or disk has gone away.
            if job not in tombstones.read(config.jobs):
                raise FileNotFoundError(f"{folder.path}: No such job.")
            yield {"origin": config.host, "phase": "deleted"}
            return
        # Read the outcome first, so that the progress is at least as recent.
        outcome = folder.outcome()
        progress, written = folder.read_progress()
        if not progress or (not outcome and time.time() - written >= fresh):
            if outcome or time.time() - max(written, started) >= fresh:
                poll = poll or _replica_poller(config, folder)
                progress = poll()
            else:
                progress = {"origin": config.host, "phase": "waiting"}
        if outcome:
            yield progress | {"phase": "done", "outcome": outcome}
            return
        if full := folder.disk_trouble(config.host):
            progress["troubles"] = progress.get("troubles", {}) | full
        yield progress
        for _ in range(round(POLL_SECONDS / END_SECONDS)):
            time.sleep(host_speed.scaled(END_SECONDS))
            if folder.ended_mtime_ns():
                break


def _replica_poller(config: Config, folder: JobFolder) -> Callable[[], HostProgress]:
    """Return a function that reads the job's progress from the local replica.

    If the replica does not respond, the function reports the error and the phase "unreachable".
    """
    from wc.backends.modes import own_replica
    from wc.errors import Unavailable
    from wc.replication.progress_reader import ProgressReader

    store = own_replica(config).job(folder.name)
    progress = ProgressReader(config.host, folder.manifest())

    def poll() -> HostProgress:
        try:
            return progress.read(store)
        except Unavailable as error:
            return progress.size | {"phase": "unreachable", "error": str(error)}

    return poll
