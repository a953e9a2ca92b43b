"""Try sets of links: start a job, cut the links in its middle, heal, repair, compare every count.

A job was in the middle if some splits were applied before the cut, and some not yet after it.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from faultline.chaos.cuts.report import EXACT, INEXACT, UNKNOWN, Trial, words
from faultline.control.cluster import Answer
from faultline.core_cluster import CoreCluster
from faultline.experiments import text
from faultline.faults.network.topology import Cuts
from faultline.tasks.command import Error

#: Each file is a split, for which a slow worker needs part of a second.
FILES, MEGABYTES, SPLIT = 16, 10, "1MB"
#: Percent of a core for each worker until the links are back, so that the job lasts longer.
WORKER_PERCENT = 3.0
TRIES = 3
#: Time limit for a job's first split, and for its end, seconds. An idle machine needs about one.
LIMIT_SECONDS = 180.0


def trials(inventory: str | Path, sets: Sequence[Cuts]) -> Iterator[Trial]:
    """Try each set in turn. If a job ended before its links were back, the next one is slower."""
    cluster, percent = CoreCluster(inventory), WORKER_PERCENT
    with tempfile.TemporaryDirectory(prefix="faultline-cuts-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)  # workers have a user of their own
        files = text.make(Path(folder, "text"), MEGABYTES, (1,) * FILES)
        for links in sets:
            for tries in range(1, TRIES + 1):
                trial = _try(cluster, links, files, percent)
                trial.tries = tries
                if trial.in_the_middle or trial.verdict != EXACT:
                    break
                percent = max(1.0, percent / 2)
            yield trial


def _try(cluster: CoreCluster, links: Cuts, files: str, percent: float) -> Trial:
    trial, began = Trial(tuple(sorted(links))), time.monotonic()
    try:
        with cluster.slow_worker(all=True, cpu=percent, for_="10m", unmeasured=True):
            started = cluster.start_job(input=files, split_size=SPLIT, no_wait=True)
            trial.job = started["job"]
            trial.before = _await(cluster, trial.job, "applied")["applied"]
            cut_began = time.monotonic()
            with cluster.partition(links=words(links)):  # it raises Error if it has no effect
                pass
            trial.cut_seconds = time.monotonic() - cut_began
            applied = _repair(cluster, trial.job, "--check")["compared"]
        trial.splits = _await(cluster, trial.job, "ended")["total"]
        trial.after = trial.splits - applied
        trial.verdict, trial.reason = _compare(cluster, trial.job)
    except Error as error:
        trial.verdict, trial.reason = UNKNOWN, str(error)
    trial.seconds = time.monotonic() - began
    return trial


def _await(cluster: CoreCluster, name: str, figure: str) -> Answer:
    """Return the state of a job once it has a figure. Raises Error."""
    until = time.monotonic() + LIMIT_SECONDS
    while time.monotonic() < until:
        job = cluster.count(job=name, words="a")  # it tells the state sooner than status does
        if job.get(figure):
            return dict(job)
    raise Error(f"{name}: not {figure} after {LIMIT_SECONDS:g} s: {job}")


def _repair(cluster: CoreCluster, job: str, *options: str) -> Answer:
    return cluster.run("read-repair", "--job", job, *options, codes=(0, 1))


def _compare(cluster: CoreCluster, job: str) -> tuple[str, str]:
    """Repair, then compare every word of every replica. Return a verdict and its reason."""
    repaired = _repair(cluster, job)
    if not repaired["converged"]:
        return INEXACT, f"the replicas differ after a read repair: {repaired}"
    answer = cluster.run("verify", "--job", job, codes=(0, 1, 2))
    if answer["verdict"] == "invalid":
        return INEXACT, f"words differ: {answer['differences']}"
    return (EXACT, "") if answer["verdict"] == "valid" else (UNKNOWN, answer["reason"])
