"""Wait until the replicas have compacted and checkpointed a finished job.

This script runs on a host via `python -c`, so for `--before` it must also work with the latest
release. Its arguments are the path to wc.json, the job name, a timeout in seconds, and `save` to
start the last checkpoint or `wait` to leave it to the driver. It prints its own CPU time on
success, or reports the pending work if it times out.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from redis import RedisError

from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica, Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.driver.final_compaction import is_smaller_uncompacted
from wc.host import config

POLL_SECONDS = 0.2


def will_be_compacted(replicas: ReplicaSet, job: str) -> bool:
    spec = next(spec for spec in replicas.all[0].registry.jobs() if spec.name == job)
    return not is_smaller_uncompacted(spec, replicas)


def work_left(replicas: Sequence[Replica], job: str, compacts: bool, save: bool) -> Iterator[str]:
    """Yield a message for each compaction or checkpoint that has not finished yet.

    This assumes that every host with a replica also runs a driver.
    """
    origins = [replica.name for replica in replicas]
    try:
        for replica in replicas if compacts else ():
            for name, origin in replica.job(job).status(origins).origins.items():
                if origin.through != origin.total or replica.client.hlen(JobKeys(job).deltas(name)):
                    yield f"{replica.name} has not finished compacting the counts from {name}."
        for replica in replicas:  # Check this last, because compaction creates unsaved changes.
            info = replica.client.info()
            if info["rdb_changes_since_last_save"] or info["rdb_bgsave_in_progress"]:
                if save and not info["rdb_bgsave_in_progress"]:
                    with suppress(RedisError):  # The driver may have just started one.
                        replica.client.bgsave()
                yield f"{replica.name} has unsaved changes."
    except Unavailable as error:
        yield str(error)


def main() -> None:
    path, job, limit, mode = sys.argv[1:]
    replicas = ReplicaSet(config.load(Path(path)), "driver")
    compacts = will_be_compacted(replicas, job)
    deadline = time.monotonic() + float(limit)
    while work := next(work_left(replicas.all, job, compacts, mode == "save"), ""):
        if time.monotonic() > deadline:
            sys.exit(f"The cluster is still busy after {limit} s. {work}")
        time.sleep(POLL_SECONDS)
    print(time.process_time())


main()
