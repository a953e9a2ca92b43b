"""Lab 1: counting words on a cluster whose workers share a Redis stream."""

from __future__ import annotations

from functools import partial
from math import ceil

from faultline.cluster.jobs.submission.build_spec import SPLITS_PER_WORKER
from faultline.course.experiments.arm import Arm
from faultline.course.experiments.lab import WORKERS, LabCluster, equal_files
from faultline.course.experiments.metric import Metric
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, about, ratio

#: The sizes of file that `file_sizes` compares, in megabytes. A quick run only uses some of them.
FILE_SIZES = {
    "1 GB": 1000,
    "100 MB": 100,
    "10 MB": 10,
    "1 MB": 1,
    "100 kB": 0.1,
    "10 kB": 0.01,
    "1 kB": 1e-3,
    "100 B": 1e-4,
}
QUICK_FILE_SIZES = {label: FILE_SIZES[label] for label in ("10 MB", "100 kB", "1 kB", "100 B")}
THROUGHPUT = Metric("throughput", "MB/s", key="MB a second")


def files_of_size(size: str, megabytes: float) -> Arm:
    """Return the arm of `file_sizes` for a size such as "10 kB"."""
    return Arm(f"{size} files", key=size, value=megabytes * 1000)


@experiment("Lab 1", yes="lower")
def cluster(lab: LabCluster) -> Arms:
    """Does using two processes, or the cluster, beat a serial count?"""
    text = lab.text(megabytes=lab.pick(quick=50, full=300))
    best_ratio = 1 / min(2, lab.cores)
    lab.explain(
        "Two processes can at best halve the time, provided that each has its own core. The "
        "cluster uses fast C code where possible, but has the overhead of job startup, queues and "
        "three replicas, so it could be either faster or slower than a single process.",
        {"2 processes": ratio(low=best_ratio, high=None)},
    )

    return {
        Arm("a serial count", key="serial"): partial(lab.script, "serial.py", text),
        Arm("2 processes", min_ratio=best_ratio): partial(lab.script, "parallel.py", text, "2"),
        Arm("the cluster"): lab.timed_job(text),
    }


@experiment("Lab 1", yes="lower")
def commits(lab: LabCluster) -> Arms:
    """Is it faster to send a file's counts in a batch than one word at a time?"""
    text = lab.text(megabytes=lab.pick(quick=0.5, full=1))
    methods = {
        Arm("one ZINCRBY per word", key="ZINCRBY a word"): "per-word",
        Arm("pipelined ZINCRBY", key="a pipeline of ZINCRBY"): "pipeline",
        Arm("ZINCRBY in a Lua function", key="ZINCRBY in one step"): "fcall",
        Arm("packed counts per split", key="a delta a split"): "delta",
    }
    lab.explain(
        "A worker that sends words one at a time makes a round trip to Redis for every word. The "
        "other methods count a split in memory and send each distinct word once, so they need "
        "only a few round trips per split.",
        {arm.key: LOWER for arm, method in methods.items() if method != "per-word"},
    )

    return {
        arm: lab.timed_job(text, "--commit", method, redis={"replication": "single"})
        for arm, method in methods.items()
    }


@experiment("Lab 1", THROUGHPUT, yes="lower", quantity="file size (kB)")
def file_sizes(lab: LabCluster) -> Arms:
    """Is throughput lower for small files than for large ones?"""
    sizes = lab.pick(quick=QUICK_FILE_SIZES, full=FILE_SIZES)
    max_files = lab.pick(quick=5_000, full=20_000)
    max_megabytes = lab.pick(quick=50, full=200)

    def throughput(file_megabytes: float) -> float:
        allowed_megabytes = min(max_megabytes, max_files * file_megabytes)
        megabytes = max(file_megabytes, allowed_megabytes)  # at least one whole file
        file_count = round(megabytes / file_megabytes)

        lab.cluster()
        lab.warm_up()
        text = lab.text(megabytes, equal_files(file_count))
        return megabytes / lab.seconds(text)

    lab.explain(
        "Every job has a fixed startup cost, and every file has to be listed and opened. These "
        f"jobs have at most {max_files:,g} files, so with small files, both costs are spread over "
        "fewer bytes.",
        {label: LOWER for label, size in sizes.items() if size <= sizes["1 kB"]},
    )
    return {files_of_size(label, size): partial(throughput, size) for label, size in sizes.items()}


@experiment("Lab 1")
def skew(lab: LabCluster) -> Arms:
    """Does a job take longer if one file is ten times larger than the other hundred?"""
    megabytes = lab.pick(quick=100, full=200)
    large_file = 10  # in units of a small file
    skewed_sizes = (*equal_files(100), large_file)
    total = 100 + large_file
    skewed_text = lab.text(megabytes, skewed_sizes)
    even_text = lab.text(megabytes, equal_files(total))

    splits = WORKERS * SPLITS_PER_WORKER
    # The baseline is not perfectly balanced either, because some workers get an extra file.
    files_per_worker = total / WORKERS
    best_case = files_per_worker / ceil(files_per_worker)
    worst_case_if_split = 1 + (WORKERS - 1) / splits
    worst_case_if_whole = 1 + (WORKERS - 1) * large_file / total
    lab.explain(
        f"With shared queues, a job with {WORKERS} workers takes at most (1 + {WORKERS - 1}f) "
        "times as long as a perfectly balanced job, where f is the fraction of the text in the "
        f"largest split (Graham's bound). Here f is 1/{splits} if the large file is divided up, "
        f"and {large_file}/{total} if it is not.",
        {
            "one ten times larger": ratio(best_case, worst_case_if_split),
            "the same, no file cut": ratio(best_case, worst_case_if_whole),
        },
    )

    even = Arm("110 equal files")
    skewed = Arm("one large file", key="one ten times larger")
    not_split = Arm("one large file that is not split", key="the same, no file cut")
    return {
        even: lab.timed_job(even_text, slow=True),
        skewed: lab.timed_job(skewed_text, slow=True),
        not_split: lab.timed_job(skewed_text, "--split-size", "1GB", slow=True),
    }


@experiment("Lab 1", quantity="speed of the slowest worker (% of normal)")
def half_speed(lab: LabCluster) -> Arms:
    """Does a job take longer if one worker runs at half the speed of the others, or slower?"""
    text = lab.long_text()

    def time_job(percent: int) -> float:
        lab.cluster(slow=True)
        with lab.straggler(percent):
            return lab.seconds(text)

    arms = {Arm("no straggler", key="one at 100 %", value=100): partial(time_job, 100)}
    predictions = {}
    for percent in (50, 20):
        label = f"one worker at {percent}% speed"
        arm = Arm(label, key=f"one at {percent} %", value=percent, min_ratio=1)
        arms[arm] = partial(time_job, percent)
        predictions[arm.key] = about(WORKERS / (WORKERS - 1 + percent / 100))

    lab.explain(
        "Workers take small splits from shared queues, so the fast workers pick up the slack for "
        f"a slow one. If one of {WORKERS} workers runs at a fraction f of its normal speed, the "
        f"job takes {WORKERS} / ({WORKERS - 1} + f) times as long, assuming that it does not have "
        "to wait for that worker's last splits.",
        predictions,
    )
    return arms
