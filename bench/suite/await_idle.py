"""Wait until the cluster has done all the work that a job leaves: compaction and checkpoints.

It runs on a host, whose Python gets this program as text, with these arguments: wc.json, the job,
the limit in seconds. It prints its own processor seconds, or fails with the work that is left.
Older checkouts run it too.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from wc.backends.api import Unavailable
from wc.backends.modes import open_replicas
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica
from wc.core import config

POLL_SECONDS = 0.2


def work_left(replicas: Sequence[Replica], job: str) -> Iterator[str]:
    """Yield what the replicas have still to do. Each replica is an origin."""
    origins = [replica.name for replica in replicas]
    try:
        for replica in replicas:
            for name, origin in replica.job(job).status(origins).origins.items():
                if origin.through != origin.total or replica.client.hlen(JobKeys(job).deltas(name)):
                    yield f"{replica.name} has not folded all deltas of {name}"
        for replica in replicas:  # after the folds, which are changes to save
            info = replica.server()
            if info["rdb_changes_since_last_save"] or info["rdb_bgsave_in_progress"]:
                yield f"{replica.name} has unsaved changes"
    except Unavailable as error:
        yield str(error)


def main() -> None:
    path, job, limit = sys.argv[1:]
    replicas = open_replicas(config.load(Path(path)), "driver")
    deadline = time.monotonic() + float(limit)
    while work := next(work_left(replicas, job), ""):
        if time.monotonic() > deadline:
            sys.exit(f"not idle after {limit} s: {work}")
        time.sleep(POLL_SECONDS)
    print(time.process_time())


main()
