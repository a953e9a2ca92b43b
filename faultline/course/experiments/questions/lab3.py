"""Lab 3: continuous streams and per-file latency."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.lab import LEASE_SECONDS, WORKERS, LabCluster
from faultline.course.experiments.metric import Metric
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER, LOWER, about, figure
from wc.backends.redis.work_queue import STRAGGLER_SECONDS
from wc.stream.worker_scale import BUSY_SECONDS

#: The default rate in files per second. Even a small machine can easily keep up with it.
RATE = 100
#: A rate that slow workers handle easily, and one that they cannot keep up with.
LIGHT_RATE = 20
OVERLOAD_RATE = 4000
LATENCY = Metric("the 99th percentile latency", "ms", key="latency of 99 % of the files, ms")
MAX_LATENCY = Metric("the maximum latency", "ms", key="latency of the slowest file, ms")


def rate_arm(files_per_second: int) -> Arm:
    return Arm(f"{files_per_second:,} files/s", value=files_per_second)


def p99_latency(
    lab: LabCluster, rate: float, *, faults: Sequence[str] = (), slow: bool = False
) -> float:
    """Run a stream, and return its p99 latency in ms."""
    lab.cluster(slow=slow)
    answer = lab.stream(rate, faults=faults)
    return float(answer["latency"]["p99_ms"])


@experiment("Lab 3", LATENCY, quantity="files per second")
def rates(lab: LabCluster) -> Arms:
    """Does latency increase as files arrive faster?"""
    files_per_second = lab.pick(quick=(100, 1000, 8000), full=(100, 500, 1000, 5000, 8000))
    lab.explain(
        "Each file has to wait for a free worker, and the wait gets longer as the arrival rate "
        "approaches the workers' capacity. Above that rate, the backlog keeps growing for as "
        "long as the stream runs.",
        {rate_arm(max(files_per_second)).key: HIGHER},
    )
    return {rate_arm(rate): partial(p99_latency, lab, rate, slow=True) for rate in files_per_second}


@experiment("Lab 3", MAX_LATENCY, quantity="number of workers that crash")
def failed_workers(lab: LabCluster) -> Arms:
    """Do worker crashes increase latency?"""

    def max_latency(*selections: str) -> float:
        lab.cluster()
        # Workers are mostly idle at this rate, so crash them right after they claim a file.
        faults = [f"crash-worker --at after-claim {workers} --for 10m" for workers in selections]
        answer = lab.stream(RATE, faults=faults)
        lab.fab("crash-worker", "--off", "--all")
        return float(answer["latency"]["max_ms"])

    min_delay_ms = 1000 * min(STRAGGLER_SECONDS, LEASE_SECONDS)
    delayed = figure(low=min_delay_ms, high=None)
    lab.explain(
        "When a worker crashes, its file is delayed until an idle worker starts a speculative "
        f"copy (after {STRAGGLER_SECONDS:g} s) or the lease expires (after {LEASE_SECONDS} s). "
        "Even a single crash therefore raises the maximum latency to at least the shorter of "
        "these times.",
        {"one dies": delayed, "all die": delayed},
    )

    one_crash = Arm("one worker crashing", key="one dies", value=1, min_ratio=1)
    all_crash = Arm(f"all {WORKERS} workers crashing", key="all die", value=WORKERS, min_ratio=1)
    return {
        Arm("no crash", key="none dies", value=0): max_latency,
        one_crash: partial(max_latency, "--host h1 --worker 0"),
        all_crash: partial(max_latency, "--all"),
    }


@experiment("Lab 3", LATENCY)
def slow_workers(lab: LabCluster) -> Arms:
    """Do stragglers increase latency?"""

    slowed = Arm("one worker at 5% of a core", key="one at 5 % of a core", min_ratio=1)
    paused = Arm("one worker paused", key="one stands still", min_ratio=1)

    def with_slow_worker() -> float:
        # Slow the worker for the whole stream, or too few files are delayed to affect the p99.
        latency = p99_latency(lab, RATE, faults=["slow-worker --cpu 5 --for 24h --unmeasured"])
        lab.fab("restore-worker")
        return latency

    lab.explain(
        "A slow worker keeps taking files and delays every one of them. A paused worker delays "
        "only the files it has already claimed, which are too few to affect the 99th percentile.",
        {slowed.key: HIGHER, paused.key: about(1)},
    )
    return {
        Arm("no straggler", key="none"): partial(p99_latency, lab, RATE),
        slowed: with_slow_worker,
        paused: partial(p99_latency, lab, RATE, faults=["pause-worker --for 3"]),
    }


@experiment("Lab 3", LATENCY, yes="lower")
def backpressure(lab: LabCluster) -> Arms:
    """Does dropping files or adding workers reduce latency under overload?"""

    def latency(rate: float, policy: str) -> float:
        lab.cluster(slow=True, workers={"max_per_host": 4})
        answer = lab.stream(rate, "--policy", policy, "--in-flight", "200")
        return float(answer["latency"]["p99_ms"])

    lab.explain(
        "When files arrive faster than the workers can count them, latency keeps rising unless "
        "some files are dropped to keep the queue short. Scaling adds a worker only after a host "
        f"has been busy for {BUSY_SECONDS} seconds, which is too late for the files that are "
        "already waiting.",
        {"shed": LOWER},
    )

    policies = {
        "block": "a blocked sender",
        "shed": "files dropped",
        "scale": "workers added",
    }
    overloaded = {
        Arm(label, key=policy): partial(latency, OVERLOAD_RATE, policy)
        for policy, label in policies.items()
    }
    light_load = {Arm("no overload", key="no flood"): partial(latency, LIGHT_RATE, "block")}
    return [overloaded, light_load]
