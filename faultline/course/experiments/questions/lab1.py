"""Lab 1: counting words on a cluster whose workers share a Redis stream."""

from __future__ import annotations

import os
from functools import partial
from math import ceil

from faultline.cluster.jobs.submit_job import SPLITS_PER_WORKER
from faultline.course.experiments.lab import WORKERS, LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, about, ratio


@experiment("Lab 1", yes="lower")
def cluster(lab: LabCluster) -> Arms:
    """Does using two processes, or the cluster, beat a serial count?"""
    text = lab.text(lab.pick(50, 300))
    lab.explain(
        "Two processes can at best halve the time, provided that each has its own core. The "
        "cluster uses fast C code where possible, but has the overhead of job startup, queues and "
        "three replicas, so it could be either faster or slower than a single process.",
        {"2 processes": ratio(1 / min(2, len(os.sched_getaffinity(0))), None)},
    )

    return {
        "serial": partial(lab.script, "serial.py", text),
        "2 processes": partial(lab.script, "parallel.py", text, "2"),
        "the cluster": lab.timed_job(text),
    }


@experiment("Lab 1", yes="lower")
def commits(lab: LabCluster) -> Arms:
    """Is it faster to send a file's counts in a batch than one word at a time?"""
    text = lab.text(lab.pick(0.5, 1))
    names = {
        "ZINCRBY a word": "per-word",
        "a pipeline of ZINCRBY": "pipeline",
        "ZINCRBY in one step": "fcall",
        "a delta a split": "delta",
    }
    lab.explain(
        "A worker that sends words one at a time makes a round trip to Redis for every word. The "
        "other methods count a split in memory and send each distinct word once, so they need "
        "only a few round trips per split.",
        dict.fromkeys(list(names)[1:], LOWER),
    )
    job = partial(lab.timed_job, text, redis={"replication": "single"})
    return {label: job("--commit", commit) for label, commit in names.items()}


@experiment("Lab 1", "MB a second", yes="lower")
def file_sizes(lab: LabCluster) -> Arms:
    """Is throughput lower for small files than for large ones?"""
    max_files = lab.pick(5_000, 20_000)

    def rate(size: float) -> float:
        total = max(size, min(lab.pick(50, 200), max_files * size))
        lab.cluster()
        text = lab.text(total, (1,) * round(total / size))
        return total / lab.seconds(text)

    sizes = {"10 MB": 10, "100 kB": 0.1, "1 kB": 1e-3, "100 B": 1e-4}
    if not lab.quick:
        sizes |= {"1 GB": 1000, "100 MB": 100, "1 MB": 1, "10 kB": 0.01}
        sizes = dict(sorted(sizes.items(), key=lambda size: -size[1]))
    lab.explain(
        "Every job has a fixed startup cost, and every file has to be listed and opened. These "
        f"jobs have at most {max_files:,g} files, so with small files, both costs are spread over "
        "fewer bytes.",
        {label: LOWER for label, size in sizes.items() if size <= sizes["1 kB"]},
    )
    return {label: partial(rate, size) for label, size in sizes.items()}


@experiment("Lab 1")
def skew(lab: LabCluster) -> Arms:
    """Does a job take longer if one file is ten times larger than the other hundred?"""
    size = lab.pick(100, 200)
    sizes = (1,) * 100 + (10,)
    skewed, total, cut = lab.text(size, sizes), sum(sizes), WORKERS * SPLITS_PER_WORKER
    # Even files of equal size cannot be divided evenly among the workers.
    least = total / WORKERS / ceil(total / WORKERS)
    lab.explain(
        f"With shared queues, a job with {WORKERS} workers takes at most (1 + {WORKERS - 1}f) "
        "times as long as a perfectly balanced job, where f is the fraction of the text in the "
        f"largest split (Graham's bound). Here f is 1/{cut} if the large file is divided up, and "
        f"{max(sizes)}/{total} if it is not.",
        {
            "one ten times larger": ratio(least, 1 + (WORKERS - 1) / cut),
            "the same, no file cut": ratio(least, 1 + (WORKERS - 1) * max(sizes) / total),
        },
    )
    return {
        "110 equal files": lab.timed_job(lab.text(size, (1,) * total), slow=True),
        "one ten times larger": lab.timed_job(skewed, slow=True),
        "the same, no file cut": lab.timed_job(skewed, "--split-size", "1GB", slow=True),
    }


@experiment("Lab 1")
def half_speed(lab: LabCluster) -> Arms:
    """Does a job take longer if one worker runs at half the speed of the others?"""
    text = lab.long_text()

    def count(percent: int) -> float:
        lab.cluster(slow=True)
        with lab.straggler(percent):
            return lab.seconds(text)

    speeds = {f"one at {percent} %": percent for percent in (100, 50, 20)}
    lab.explain(
        "Workers take small splits from shared queues, so the fast workers pick up the slack for "
        f"a slow one. If one of {WORKERS} workers runs at a fraction f of its normal speed, the "
        f"job takes {WORKERS} / ({WORKERS - 1} + f) times as long, assuming that it does not have "
        "to wait for that worker's last splits.",
        {
            label: about(WORKERS / (WORKERS - 1 + percent / 100))
            for label, percent in speeds.items()
            if percent < 100
        },
    )
    return {label: partial(count, percent) for label, percent in speeds.items()}
