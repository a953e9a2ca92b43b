"""Lab 2: worker crashes and stragglers."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from faultline.cluster.faults.kinds.crash import REACHED
from faultline.course.experiments.experiment_result import Expected
from faultline.course.experiments.lab import WORKERS, LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import about, figure
from faultline_common.waiting import wait_until

#: How many seconds to wait for a resumed worker to commit the split it was working on.
LATE_SECONDS = 20.0


@experiment("Lab 2", yes="right")
def crashes(lab: LabCluster) -> Arms:
    """Are the counts correct no matter where a worker crashes?"""
    text = lab.text(lab.pick(20, 100), (1,) * 64)
    lab.explain(
        "A split stays in the queue until it is committed, so if a worker crashes, another one "
        "takes over its split. A replica adds the counts and marks the split as done in one "
        "atomic step, which lets it ignore a second commit."
    )

    def count(point: str) -> float:
        lab.cluster()
        # Each worker crashes once at this crash point.
        crash = f"crash-worker --at {point} --all --for 10m"
        with lab.broken(crash, "crash-worker --off --all"):
            return lab.seconds(text)

    points = REACHED[::2] if lab.quick else REACHED
    return {"no crash": lab.timed_job(text), **{point: partial(count, point) for point in points}}


@experiment("Lab 2")
def leases(lab: LabCluster) -> Arms:
    """Does a longer lease (the timeout for dead workers) slow down a job?"""
    text = lab.long_text()

    def count(lease: float, *faults: str) -> float:
        lab.cluster(slow=True, workers={"lease_seconds": lease})
        # With speculation, the dead workers' splits would be counted before their leases expire.
        return float(lab.job(text, "--no-speculation", faults=faults, under_way=True)["seconds"])

    seconds = lab.pick((1, 10), (1, 3, 10, 60))
    kill = "kill-worker --host h1 --all"
    killed = {f"{lease:g} s, two killed": lease for lease in seconds}
    unharmed = {} if lab.quick else {f"{lease:g} s": lease for lease in seconds}

    def expected(medians: Mapping[str, float]) -> dict[str, Expected]:
        (first, shortest), *longer = killed.items()
        base = medians[first]
        bounds = {label: figure(max(base, s), base + s - shortest) for label, s in longer}
        return bounds | dict.fromkeys(list(unharmed)[1:], about(1))

    lab.explain(
        "The lease matters only if a worker dies, because that worker's splits are blocked until "
        "the lease expires. The other workers carry on in the meantime, so extending the lease by "
        "one second delays the job by at most one second.",
        expected,
    )
    return [
        {label: partial(count, lease, kill) for label, lease in killed.items()},
        {label: partial(count, lease) for label, lease in unharmed.items()},
    ]


@experiment("Lab 2", yes="lower")
def speculation(lab: LabCluster) -> Arms:
    """Does speculation help if a worker pauses for less time than its lease?"""
    text = lab.long_text()
    seconds = 20
    pause = f"pause-worker --host h1 --worker 0 --for {seconds}"

    def expected(medians: Mapping[str, float]) -> dict[str, Expected]:
        base = medians["no straggler"]
        return {
            "without such copies": figure(seconds, None),
            "with copies of its splits": figure(base, base * WORKERS / (WORKERS - 1)),
        }

    lab.explain(
        f"Without speculation, the job has to wait {seconds} s for the straggler to resume. With "
        "speculation, idle workers count copies of the straggler's splits, so the job merely "
        f"loses one of its {WORKERS} workers.",
        expected,
    )

    def count(*options: str, faults: tuple[str, ...] = (pause,)) -> float:
        lab.cluster(slow=True, workers={"lease_seconds": 60})
        heal = "resume-worker" if faults else ""
        return float(lab.job(text, *options, faults=faults, heal=heal, under_way=True)["seconds"])

    return [
        {
            "without such copies": partial(count, "--no-speculation"),
            "with copies of its splits": count,
        },
        {"no straggler": partial(count, faults=())},
    ]


@experiment("Lab 2", "splits counted twice, and added once", yes="right")
def duplicate_commits(lab: LabCluster) -> Arms:
    """Is a file counted only once if a straggler and its replacement both commit it?"""
    text = lab.long_text()
    lab.explain(
        "Both workers commit the split under the same ID, which consists of its host and "
        "sequence number. A replica records that ID atomically with the counts, so the second "
        "commit has no effect."
    )

    def ignored(name: str) -> float:
        return float(lab.fab("status", "--job", name)["job"]["stats"]["duplicates"])

    def count(*faults: str) -> float:
        lab.cluster(slow=True)
        name = lab.start(text)
        for fault in faults:
            lab.inject(fault)
        lab.follow(name)
        lab.fab("resume-worker")
        duplicates = wait_until(partial(ignored, name), LATE_SECONDS, every=0) if faults else 0
        lab.end(name)
        if faults and not duplicates:
            lab.missed(faults[0])
        return duplicates

    return {
        "no straggler": count,
        "one stands still until others are done": partial(
            count, "pause-worker --host h1 --worker 0 --for 60"
        ),
    }
