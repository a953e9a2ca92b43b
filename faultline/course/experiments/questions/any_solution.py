"""The labs' questions that can be answered for any solution, using only the labs' contract.

Those that do not depend on our design are the built-in experiments themselves.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple, cast

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.lab import (
    HOSTS,
    WORKERS,
    LabCluster,
    equal_files,
    host_in_rotation,
)
from faultline.course.experiments.metric import RUNNING_TIME, Metric
from faultline.course.experiments.model import Arms, Experiment, on_one_line
from faultline.course.experiments.questions import lab1, lab2, lab3, lab4, lab5
from faultline.course.experiments.solution_lab import SolutionLab
from faultline_common.wording import plural

#: The rate of a stream in files per second, which keeps slow workers busy about half of the time.
RATE = 80
#: The rate of a stream that only has to keep the replicas changing during partitions.
PARTITIONED_RATE = 6
#: How long a worker gets to commit its file after it resumes.
LATE_SECONDS = 2.0
PARTITION_SECONDS = 3.0
KILL_TWO = "kill-worker --host h2 --all"
KILL_ALL = "kill-worker --all"
TOTAL_REPAIR_TIME = Metric("the total repair time", "s", key="seconds spent in read repair")
TWO_KILLED = Arm("two workers killed", value=2, min_ratio=1)
SolutionArms = Callable[[SolutionLab], Arms]


def variant_of(
    original: Experiment, *, name: str = "", metric: Metric | None = None, quantity: str = ""
) -> Callable[[SolutionArms], Experiment]:
    """Turn a function into the variant of a built-in experiment that measures a solution.

    The variant has the original's name, metric, quantity and question, unless they are replaced by
    the arguments and by the function's docstring.
    """

    def declare(arms: SolutionArms) -> Experiment:
        return replace(
            original,
            name=name or original.name,
            metric=metric or original.metric,
            quantity=quantity or original.quantity,
            question=on_one_line(arms.__doc__ or original.question),
            # These experiments only ever run in a SolutionLab (see subject.py).
            arms=cast(Callable[[LabCluster], Arms], arms),
        )

    return declare


def time_job(lab: SolutionLab, text: str, *faults: str) -> float:
    """Run a job with slow workers, and return its duration in seconds."""
    lab.cluster(slow=True)
    return lab.seconds(text, faults=faults)


@variant_of(lab1.cluster, name="workers", quantity="number of workers")
def workers(lab: SolutionLab) -> Arms:
    """Does a job finish sooner with more workers?"""
    megabytes = lab.pick(quick=2, full=8)
    files = lab.pick(quick=60, full=200)
    text = lab.text(megabytes, equal_files(files))

    def time_with(worker_count: int) -> float:
        lab.cluster(slow=True)
        _stop_spare_workers(lab, keep=worker_count)
        seconds = time_job(lab, text)
        lab.recover()
        return seconds

    arms = {}
    for count in lab.pick(quick=(1, 3, 6), full=(1, 2, 4, 6)):
        # The speed-up cannot exceed the number of workers.
        arm = Arm(plural(count, "worker"), value=count, min_ratio=1 / count)
        arms[arm] = partial(time_with, count)
    return arms


def _stop_spare_workers(lab: SolutionLab, keep: int) -> None:
    """Stop all but ``keep`` workers, leaving those spread evenly over the hosts."""
    if keep < WORKERS:
        lab.add_condition(f"{WORKERS - keep} of the {WORKERS} workers stopped")

    for position in range(keep, WORKERS):
        host = host_in_rotation(position)
        worker = position // HOSTS
        lab.fab("stop", "--host", host, "--worker", str(worker), "--for", "1h")


@variant_of(lab1.file_sizes)
def file_sizes(lab: SolutionLab) -> Arms:
    max_megabytes = lab.pick(quick=12, full=24)
    max_files = lab.pick(quick=600, full=1200)

    def throughput(file_megabytes: float) -> float:
        files = round(min(max_megabytes / file_megabytes, max_files))
        megabytes = files * file_megabytes
        text = lab.text(megabytes, equal_files(files))
        return megabytes * lab.scale / time_job(lab, text)

    sizes = {"1 MB": 1, "30 kB": 0.03, "1 kB": 0.001}
    return {
        lab1.files_of_size(label, size): partial(throughput, size) for label, size in sizes.items()
    }


@variant_of(lab1.skew)
def skew(lab: SolutionLab) -> Arms:
    megabytes = lab.pick(quick=12, full=24)
    even_text = lab.text(megabytes, equal_files(110))
    # The large file comes last, which is the worst case.
    skewed_text = lab.text(megabytes, (*equal_files(100), 10))
    return {
        Arm("110 equal files"): partial(time_job, lab, even_text),
        Arm("one large file"): partial(time_job, lab, skewed_text),
    }


half_speed = lab1.half_speed


@variant_of(lab2.crashes, quantity="number of workers killed")
def crashes(lab: SolutionLab) -> Arms:
    """Are the counts correct if workers are killed in the middle of a job?"""
    text = lab.long_text()
    all_killed = Arm("all workers killed", value=WORKERS, min_ratio=1)
    return {
        Arm("no crash", value=0): partial(time_job, lab, text),
        TWO_KILLED: partial(time_job, lab, text, KILL_TWO),
        all_killed: partial(time_job, lab, text, KILL_ALL),
    }


@variant_of(lab2.duplicate_commits, metric=RUNNING_TIME)
def duplicate_commits(lab: SolutionLab) -> Arms:
    """Are the counts correct if workers freeze, and only resume once the others are done?"""
    text = lab.long_text()

    def time_with_paused_workers() -> float:
        lab.cluster(slow=True)
        name = lab.start(text)
        lab.inject("pause-worker --host h2 --all --for 10m")
        answer = lab.follow(name)

        lab.fab("resume-worker")
        time.sleep(LATE_SECONDS)  # a correct solution changes nothing, so there is nothing to await
        lab.end(name)
        return float(answer["seconds"])

    return {
        Arm("no straggler"): partial(time_job, lab, text),
        Arm("two workers paused", min_ratio=1): time_with_paused_workers,
    }


def latency(lab: SolutionLab, statistic: str, rate: float, *faults: str) -> float:
    """Run a stream, and return a ``statistic`` such as "p99_ms", or 0 if none was measured."""
    lab.cluster(slow=True)
    answer = lab.stream(rate, faults=faults)
    return float(answer["latency"].get(statistic) or 0)


@variant_of(lab3.rates)
def rates(lab: SolutionLab) -> Arms:
    files_per_second = lab.pick(quick=(20, RATE, 300), full=(20, RATE, 150, 300))
    return {lab3.rate_arm(rate): partial(latency, lab, "p99_ms", rate) for rate in files_per_second}


@variant_of(lab3.failed_workers, quantity="number of workers killed")
def failed_workers(lab: SolutionLab) -> Arms:
    return {
        Arm("no crash", value=0): partial(latency, lab, "max_ms", RATE),
        TWO_KILLED: partial(latency, lab, "max_ms", RATE, KILL_TWO),
    }


slow_workers = lab3.slow_workers


@variant_of(lab4.redis_crash)
def redis_crash(lab: SolutionLab) -> Arms:
    """Does a job finish with correct counts if its only Redis server crashes?"""
    text = lab.long_text()
    return {
        Arm("no crash"): partial(time_job, lab, text),
        Arm("one crash", min_ratio=1): partial(time_job, lab, text, lab4.KILL),
    }


@variant_of(lab4.before_reading, metric=RUNNING_TIME)
def before_reading(lab: SolutionLab) -> Arms:
    megabytes = lab.pick(quick=2, full=4)
    text = lab.text(megabytes, equal_files(50))

    def count_and_read(*, crash: bool) -> float:
        lab.cluster(slow=True)
        name = lab.start(text)
        answer = lab.follow(name)
        if crash:
            _check_counts_survive_crash(lab)
        lab.end(name)
        return float(answer["seconds"])

    return {
        Arm("no crash"): partial(count_and_read, crash=False),
        Arm("one crash"): partial(count_and_read, crash=True),
    }


def _check_counts_survive_crash(lab: SolutionLab) -> None:
    """Kill Redis after a job has finished, and invalidate the run if that changes its result."""
    result_before = lab.fab("top", "--limit", "0")

    # The course's workers have exited by now, so they cannot count anything again.
    lab.fab("pause-worker", "--all")
    lab.fab(lab4.KILL)
    lab.fab("wait-ready", "--process", "redis")

    result_after = lab.fab("top", "--limit", "0")
    if result_after != result_before:
        lab.invalidate("The job finished before its counts were saved in a checkpoint.")

    lab.fab("resume-worker")
    lab.effects.append(f"{lab4.KILL}: after the job had finished")


@variant_of(lab4.failure_sizes)
def failure_sizes(lab: SolutionLab) -> Arms:
    texts = {
        "small files": lab.long_text(),
        "large files": lab.text(
            megabytes=lab.pick(quick=24, full=48),
            sizes=equal_files(lab.pick(quick=30, full=60)),
        ),
    }

    groups = []
    for name, text in texts.items():
        no_crash, one_crash = lab4.crash_arms(name)
        job = partial(time_job, lab, text)
        groups.append({no_crash: job, one_crash: partial(job, lab4.KILL)})
    return groups


@variant_of(lab4.kills)
def kills(lab: SolutionLab) -> Arms:
    text = lab.long_text()

    def time_under_kills(interval: int) -> float:
        lab.cluster(slow=True)
        return lab4.seconds_under_kills(lab, text, interval)

    arms = {Arm("no crash", value=0): partial(time_job, lab, text)}
    for interval in lab.pick(quick=(4,), full=(8, 4)):
        arms[lab4.kills_arm(interval)] = partial(time_under_kills, interval)
    return arms


@variant_of(lab5.replicas)
def replicas(lab: SolutionLab) -> Arms:
    text = lab.long_text()

    def timed_job_on(hosts: int) -> Callable[[], float]:
        # Each host has one replica. The total number of workers stays the same.
        return lab.timed_job(text, slow=True, hosts=hosts, workers={"per_host": WORKERS // hosts})

    return {
        Arm("one Redis server", key="one Redis", value=1): timed_job_on(1),
        Arm("three replicas", value=HOSTS): timed_job_on(HOSTS),
    }


def heal_and_repair(lab: SolutionLab) -> float:
    """End a partition, and return how many seconds the repair took."""
    lab.fab("heal")
    answer = lab.fab("read-repair", codes=(0, 1))

    copies = plural(answer["missing"], "copy", "copies")
    lab.effects.append(f"partition: {copies} missing before the repair")
    return float(answer["seconds"])


class Durations(NamedTuple):
    """How many seconds a job took during a partition, and how many the repair took afterwards."""

    job: float
    repair: float


def isolated_job(lab: SolutionLab, text: str) -> Durations:
    """Count files while h3 is isolated, and then repair the replicas."""
    lab.cluster()
    lab.fab("partition", "--for", "10m", "--unmeasured")
    name = lab.start(text)
    answer = lab.follow(name)

    repair_seconds = heal_and_repair(lab)
    lab.end(name)
    return Durations(job=answer["seconds"], repair=repair_seconds)


@variant_of(lab5.repair, quantity="number of files counted during the partition")
def repair(lab: SolutionLab) -> Arms:
    megabytes_per_file = 0.04

    def time_repair(files: int) -> float:
        text = lab.text(files * megabytes_per_file, equal_files(files))
        return isolated_job(lab, text).repair

    file_counts = lab.pick(quick=(6, 60), full=(6, 30, 150))
    return {
        Arm(plural(count, "file"), value=count, min_ratio=1): partial(time_repair, count)
        for count in file_counts
    }


@variant_of(lab5.partitions, metric=TOTAL_REPAIR_TIME)
def partitions(lab: SolutionLab) -> Arms:
    counts = lab.pick(quick=(1, 3), full=(1, 3, 6))
    return {
        Arm(plural(count, "partition"), value=count, min_ratio=1): partial(
            _time_repairs, lab, count
        )
        for count in counts
    }


def _time_repairs(lab: SolutionLab, partition_count: int) -> float:
    """Isolate one host after another during a stream, and return the total seconds of repair."""
    lab.cluster()
    lab.add_condition(
        f"a stream of {PARTITIONED_RATE} files per second, "
        f"and partitions of {PARTITION_SECONDS:g} s"
    )
    # The stream has to outlast the partitions. It is ended during the last one.
    name = lab.start_stream(PARTITIONED_RATE, seconds=30 * partition_count)

    repair_seconds = 0.0
    for turn in range(partition_count):
        lab.fab("partition", "--isolate", host_in_rotation(turn), "--unmeasured")
        time.sleep(PARTITION_SECONDS)
        if turn == partition_count - 1:
            lab.fab("end-stream")
            lab.follow(name)
        repair_seconds += heal_and_repair(lab)

    lab.end(name)
    return repair_seconds


@variant_of(lab5.sides)
def sides(lab: SolutionLab) -> Arms:
    text = lab.text(megabytes=1.2, sizes=equal_files(30))
    return {
        Arm("no partition"): lab.timed_job(text),
        Arm("one host isolated"): lambda: isolated_job(lab, text).job,
    }
