"""Lab 3: a stream without end, and the latency of each file."""

from __future__ import annotations

from functools import partial

from faultline.experiments.bed import LEASE_SECONDS
from faultline.experiments.lab import LabCluster
from faultline.experiments.model import Arms, experiment
from faultline.experiments.theory import HIGHER, LOWER, about, figure
from wc.backends.redis.work_queue import STRAGGLER_SECONDS
from wc.driver.queueing.worker_scale import BUSY_SECONDS

#: Files a second, a fraction of what a small machine keeps up with.
RATE = 100
LATENCY = "latency of 99 % of the files, ms"


def latency(lab: LabCluster, rate: float, *options: str, faults: tuple[str, ...] = ()) -> float:
    """Return the 99th percentile of the latency, ms."""
    return float(lab.stream(rate, *options, faults=faults)["latency"]["p99_ms"])


@experiment("Lab 3", LATENCY)
def rates(lab: LabCluster) -> Arms:
    """Does the latency of a file grow with the rate at which files come?"""

    def run(rate: float) -> float:
        lab.cluster(slow=True)
        return latency(lab, rate)

    files_per_second = lab.choose((100, 1000, 8000), (100, 500, 1000, 5000, 8000))
    lab.explain(
        "A file waits for a free worker, and that wait grows as the rate nears what the workers"
        " can count. Beyond that rate a backlog grows for as long as the stream lasts.",
        {f"{max(files_per_second):,} files/s": HIGHER},
    )
    return {f"{rate:,} files/s": partial(run, rate) for rate in files_per_second}


def latency_during(lab: LabCluster, *faults: str) -> float:
    """Return the latency of a stream with these faults, ms."""
    lab.cluster()
    return latency(lab, RATE, faults=faults)


@experiment("Lab 3", "latency of the slowest file, ms")
def failed_workers(lab: LabCluster) -> Arms:
    """Do workers that die increase the latency?"""

    def longest(*workers: str) -> float:
        lab.cluster()
        # They die with a file in hand: at this rate workers mostly wait.
        faults = [f"crash-worker --at after-claim {which} --for 10m" for which in workers]
        latency = lab.stream(RATE, faults=faults)["latency"]
        lab.fab("crash-worker", "--off", "--all")
        return float(latency["max_ms"])

    wait = min(STRAGGLER_SECONDS, LEASE_SECONDS)
    lab.explain(
        "A dead worker's file waits until an idle worker counts a copy, after "
        f"{STRAGGLER_SECONDS:g} s, or until its lease of {LEASE_SECONDS} s ends. The slowest "
        "file needs at least the shorter of these, however few workers die.",
        dict.fromkeys(("one dies", "all die"), figure(1000 * wait, None)),
    )
    return {
        "none dies": longest,
        "one dies": partial(longest, "--host h1 --worker 0"),
        "all die": partial(longest, "--all"),
    }


@experiment("Lab 3", LATENCY)
def slow_workers(lab: LabCluster) -> Arms:
    """Do stragglers increase the latency?"""

    def slowed() -> float:
        # For the whole stream: a short limit delays too few files for this figure.
        p99 = latency_during(lab, "slow-worker --cpu 5 --for 24h --unmeasured")
        lab.fab("restore-worker")
        return p99

    lab.explain(
        "A slow worker goes on taking files, and delays each of them. One that stands still "
        "delays only the few that it holds, which are less than the 1 % that this figure leaves"
        " out.",
        {"one at 5 % of a core": HIGHER, "one stands still": about(1)},
    )
    return {
        "none": partial(latency_during, lab),
        "one at 5 % of a core": slowed,
        "one stands still": partial(latency_during, lab, "pause-worker --for 3"),
    }


@experiment("Lab 3", LATENCY, yes="lower")
def backpressure(lab: LabCluster) -> Arms:
    """Is the latency lower if files are dropped, or workers added, when too many files come?"""

    def run(rate: float, policy: str) -> float:
        lab.cluster(slow=True, workers={"max_per_host": 4})
        return latency(lab, rate, "--policy", policy, "--in-flight", "200")

    flood = lab.pick(4000, 4000)
    lab.explain(
        "Files that come faster than workers count them wait ever longer, unless they are "
        "dropped: then the rest finds a short queue. Scaling adds one worker to a host after "
        f"{BUSY_SECONDS} busy seconds, which is too late for the files that have waited until "
        "then.",
        {"shed": LOWER},
    )
    return [
        {policy: partial(run, flood, policy) for policy in ("block", "shed", "scale")},
        {"no flood": partial(run, 20, "block")},
    ]
