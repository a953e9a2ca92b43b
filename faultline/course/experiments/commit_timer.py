"""Print the median time that a commit takes on this host, in milliseconds.

Run it as `python -c SOURCE CONFIG JOB`. JOB must be a name that no driver uses, so that nothing
else reads or repairs its data.
"""

import statistics
import sys
import time
from pathlib import Path

from wc.backends.backend_types import Claim
from wc.backends.modes import open_replicas
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import pack
from wc.host.config import Config, load
from wc.jobs.manifests.splits import FileSplit
from wc.worker.commit_variants import Deltas
from wc.worker.committer import Committer, WaitNote
from wc.worker.crash_points import CrashPoints

#: The number of commits to time.
COMMITS = 15
#: The number of distinct words in each commit.
WORDS = 100


def time_commits(config: Config, job: str) -> list[float]:
    """Commit made-up splits as a worker would, and return how many seconds each commit took."""
    replicas = ReplicaSet(config, "worker")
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


def main(config_file: str, job: str) -> None:
    config = load(Path(config_file))
    durations = time_commits(config, job)

    # Keys without a job would look like a user's own, which prevent a change of replication mode.
    for replica in open_replicas(config, "driver"):
        replica.registry.delete({job: [config.host]})

    print(1000 * statistics.median(durations))


if __name__ == "__main__":
    main(*sys.argv[1:])
