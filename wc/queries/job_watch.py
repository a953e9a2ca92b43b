"""Poll a job's progress on one host until the job finishes.

The driver writes its progress to a file in the job directory. If the file is stale because the
driver is busy or dead, the replica is queried instead. The Redis client is imported only in that
case, because the import is slow and takes CPU time away from the workers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from faultline_common import host_speed
from faultline_common.files import atomic_file
from wc.host import pacing
from wc.host.config import Config
from wc.jobs import tombstones
from wc.jobs.job_folder import JobFolder
from wc.protocol.holdings import FOLDER, saved_path
from wc.protocol.job_progress import HostProgress, Outcome

#: How often to read the progress, in seconds.
POLL_SECONDS = 0.2
#: How often to check whether the job has finished, in seconds.
END_SECONDS = 0.01
#: Progress files older than this are ignored. It is also the grace period for a new job.
FRESH_SECONDS = 1.5


def watch(config: Config, job: str) -> Iterator[HostProgress]:
    """Yield this host's progress on a job, until the phase is "done" or "deleted".

    Raises FileNotFoundError if the job was not submitted to this host.
    """
    folder = JobFolder(config.jobs / job)
    source = _ProgressSource(config, folder)
    while folder.path.exists() and folder.spec() is not None:
        # Read the outcome first, so that the progress is at least as recent.
        if outcome := folder.outcome():
            if outcome.saved is False:  # It may have been saved in the background since.
                outcome.saved = _is_saved(config, outcome)
            yield replace(source.final_progress(), phase="done", outcome=outcome)
            return

        progress = source.current_progress()
        if disk_trouble := folder.disk_trouble(config.host):
            progress.troubles |= disk_trouble
            progress.is_disk_full = True
        yield progress
        _sleep_unless_ended(folder)

    # A deleted job has a tombstone. Otherwise, the host's directory or disk has gone away.
    if job not in tombstones.read(config.jobs):
        raise FileNotFoundError(f"{folder.path}: No such job.")
    yield HostProgress(phase="deleted", origin=config.host)


def _is_saved(config: Config, outcome: Outcome) -> bool:
    if not saved_path(config.jobs, outcome.job).exists():
        return False

    from wc.transfer.saved_result import summary_of

    saved = summary_of(config.jobs, outcome.job)
    if saved is None or saved.state != outcome.state:
        return False

    atomic_file.sync(config.jobs / FOLDER)  # the file may only just have been renamed
    return saved.revision == outcome.revision


def _sleep_unless_ended(folder: JobFolder) -> None:
    """Sleep until the next poll, but wake up as soon as the job ends."""
    for _ in range(round(POLL_SECONDS / END_SECONDS)):
        time.sleep(host_speed.scaled(END_SECONDS))
        if folder.ended_mtime_ns():
            return


class _ProgressSource:
    """Reads a job's progress from the driver's file if possible, and otherwise from the replica."""

    def __init__(self, config: Config, folder: JobFolder) -> None:
        self._config = config
        self._folder = folder
        self._started_at = folder.now()
        self._fresh_seconds = pacing.interval(FRESH_SECONDS, len(config.replicas))
        self._poller: Callable[[], HostProgress] | None = None

    def current_progress(self) -> HostProgress:
        """Return the progress of a job that is still running."""
        progress, written_at = self._folder.read_progress()
        if progress and self._is_fresh(written_at):
            return progress

        # Give the driver some time to write the file before resorting to Redis.
        if self._is_fresh(max(written_at, self._started_at)):
            return HostProgress(phase="waiting", origin=self._config.host)
        return self._ask_replica()

    def final_progress(self) -> HostProgress:
        """Return the progress of a finished job, whose file cannot become stale."""
        progress, _ = self._folder.read_progress()
        return progress or self._ask_replica()

    def _is_fresh(self, moment: float) -> bool:
        return self._folder.now() - moment < self._fresh_seconds

    def _ask_replica(self) -> HostProgress:
        if self._poller is None:
            self._poller = _replica_poller(self._config, self._folder)
        return self._poller()


def _replica_poller(config: Config, folder: JobFolder) -> Callable[[], HostProgress]:
    """Return a function that reads the job's progress from the local replica.

    If the replica does not respond, the function reports the error and the phase "unreachable".
    """
    from wc.backends.modes import own_replica
    from wc.errors import Unavailable
    from wc.replication.progress_reader import ProgressReader

    store = own_replica(config).job(folder.name)
    reader = ProgressReader(config.host, folder.manifest())

    def poll() -> HostProgress:
        try:
            return reader.read(store)
        except Unavailable as error:
            return replace(reader.without_replica(), error=str(error))

    return poll
