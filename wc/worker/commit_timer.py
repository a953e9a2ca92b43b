"""Measure how long a worker's commit takes."""

import statistics
import time
from contextlib import closing

from wc.backends.backend_types import Claim
from wc.backends.modes import open_replicas
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import pack
from wc.host.config import Config
from wc.jobs.manifests.splits import FileSplit
from wc.worker.commit_variants import Deltas
from wc.worker.committer import Committer, WaitNote
from wc.worker.crash_points import CrashPoints

#: The number of commits to time.
COMMITS = 15
#: The number of distinct words in each commit.
WORDS = 100


def _time_commits(config: Config, replicas: ReplicaSet, job: str) -> list[float]:
    """Commit made-up splits as a worker would, and return how many seconds each commit took."""
    crash_points = CrashPoints(config.jobs / job)
    wait_note = WaitNote(config.jobs, job)
    committer = Committer(replicas, wait_note, crash_points, stopping=lambda: False)

    delta = pack({f"word{number}": 1 for number in range(WORDS)})
    split = FileSplit(path=job, offset=0, length=0, size=0, mtime_ns=0, compression="none")
    home = replicas.all[0].name

    durations = []
    for seq in range(1, COMMITS + 1):
        claim = Claim(home=home, origin=config.host, entry="", seq=seq, split=split, deliveries=1)
        began = time.monotonic()
        committer.commit(
            job,
            claims=[claim],
            deltas=[delta],
            notes={},
            write_quorum=config.write_quorum,
            variant=Deltas(crash_points),
        )
        durations.append(time.monotonic() - began)
    return durations


def median_milliseconds(config: Config, job: str) -> float:
    """Time some commits for a job that does not exist, and then remove their keys."""
    with closing(ReplicaSet(config, "worker")) as replicas:
        durations = _time_commits(config, replicas, job)

    # Keys without a job would look like a user's own, which prevent a change of replication mode.
    for replica in open_replicas(config, "driver"):
        with closing(replica):
            replica.registry.delete({job: [config.host]})

    return 1000 * statistics.median(durations)
