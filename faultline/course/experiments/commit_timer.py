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
from wc.host.config import load
from wc.jobs.manifests.splits import FileSplit
from wc.worker.commit_variants import Deltas
from wc.worker.committer import Committer, WaitNote
from wc.worker.crash_points import CrashPoints

#: The number of commits to time, and the number of distinct words in each.
COMMITS, WORDS = 15, 100


def main(file: str, job: str) -> None:
    config = load(Path(file))
    replicas, crash = ReplicaSet(config, "worker"), CrashPoints(config.jobs / job)
    committer = Committer(replicas, WaitNote(config.jobs, job), crash, lambda: False)
    delta, seconds = pack({f"word{number}": 1 for number in range(WORDS)}), []
    split = FileSplit(job, 0, 0, 0, 0, "none")
    for seq in range(1, COMMITS + 1):
        claim = Claim(replicas.all[0].name, config.host, "", seq, split, 1)
        began = time.monotonic()
        committer.commit(job, [claim], [delta], {}, config.write_quorum, Deltas(crash))
        seconds.append(time.monotonic() - began)

    # Keys without a job would look like a user's own, which prevent a change of replication mode.
    for replica in open_replicas(config, "driver"):
        replica.registry.delete({job: [config.host]})
    print(1000 * statistics.median(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
