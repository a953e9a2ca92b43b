"""Following a job on one host: polling its progress until it has ended.

The driver writes its progress to a file beside the job. If that file is old, because the driver is
busy or dead, the replica is asked instead. Redis' client is imported only then: the import takes
longer than all else here, on processors that workers could use.
"""

from __future__ import annotations

import importlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from wc.core.config import Config
from wc.core.flow import pacing
from wc.jobs import tombstones
from wc.jobs.folder import JobFolder

#: Seconds between two reads of the progress, and between two checks for the job's end.
POLL_SECONDS, END_SECONDS = 0.2, 0.02
#: Progress files older than this are ignored; a new job has this long to write its first.
FRESH_SECONDS = 1.5


def watch(config: Config, job: str) -> Iterator[dict[str, Any]]:
    """Yield progress records (wc/replication/progress.py) until the job has ended here.

    Their phase is waiting before there is any progress; unreachable, with an error, while the
    host's Redis does not answer; and at the end done, with the outcome, or deleted. Raises
    FileNotFoundError for a job that was not submitted here.
    """
    folder = JobFolder(config.jobs / job)
    started, fresh = time.time(), pacing.interval(FRESH_SECONDS, len(config.replicas))
    poll: Callable[[], dict[str, Any]] | None = None
    while True:
        if not folder.path.exists() or folder.spec() is None:
            # Without a tombstone the job was not deleted: the host's folder or disk is going.
            if job not in tombstones.read(config.jobs):
                raise FileNotFoundError(f"{folder.path}: No such job.")
            yield {"origin": config.host, "phase": "deleted"}
            return
        # Read the outcome first, so that the progress is not older than it.
        outcome = folder.outcome()
        progress, written = folder.read_progress()
        if not progress or (not outcome and time.time() - written >= fresh):
            if outcome or time.time() - max(written, started) >= fresh:
                if poll is None:
                    module = importlib.import_module("wc.cli.replica_progress")
                    poll = module.poller(config, folder)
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
            time.sleep(END_SECONDS)
            if folder.ended_mtime_ns():
                break
