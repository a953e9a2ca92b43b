"""Lab 2: worker crashes and stragglers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from faultline.cluster.faults.kinds.crash import REACHED
from faultline.course.experiments.arm import Arm
from faultline.course.experiments.experiment_result import Expected
from faultline.course.experiments.lab import WORKERS, LabCluster, equal_files
from faultline.course.experiments.metric import Metric
from faultline.course.experiments.model import Arms, Measure, experiment
from faultline.course.experiments.theory import about, figure
from faultline_common.waiting import wait_until

#: How many seconds to wait for a resumed worker to commit the split it was working on.
LATE_SECONDS = 20.0
DUPLICATES = Metric(
    "the number of duplicate commits",
    key="splits counted twice, and added once",
    definition="A duplicate is a second commit of a split, which the replica ignores.",
)


@experiment("Lab 2", yes="right")
def crashes(lab: LabCluster) -> Arms:
    """Are the counts correct no matter where a worker crashes?"""
    text = lab.text(megabytes=lab.pick(quick=20, full=100), sizes=equal_files(64))
    lab.explain(
        "A split stays in the queue until it is committed, so if a worker crashes, another one "
        "takes over its split. A replica adds the counts and marks the split as done in one "
        "atomic step, which lets it ignore a second commit."
    )

    def time_job(point: str) -> float:
        lab.cluster()
        # Each worker crashes once at this crash point.
        crash = f"crash-worker --at {point} --all --for 10m"
        with lab.broken(crash, heal="crash-worker --off --all"):
            return lab.seconds(text)

    every_other_point = REACHED[::2]
    arms: dict[Arm, Measure] = {Arm("no crash"): lab.timed_job(text)}
    for point in lab.pick(quick=every_other_point, full=REACHED):
        arms[Arm(f"crashes at {point}", key=point, min_ratio=1)] = partial(time_job, point)
    return arms


def lease_arm(seconds: float, *, has_kills: bool) -> Arm:
    label = f"a {seconds:g} s lease"
    if has_kills:
        key = f"{seconds:g} s, two killed"
        return Arm(label, series="when two workers are killed", key=key, value=seconds)
    return Arm(label, series="when no worker is killed", key=f"{seconds:g} s", value=seconds)


@experiment("Lab 2", quantity="lease (s)")
def leases(lab: LabCluster) -> Arms:
    """Does a longer lease (the timeout for dead workers) slow down a job?"""
    text = lab.long_text()
    lengths = lab.pick(quick=(1, 3, 10), full=(1, 3, 10, 60))  # in seconds
    shortest, *longer_leases = lengths
    with_kills = {lease: lease_arm(lease, has_kills=True) for lease in lengths}
    without_kills = {lease: lease_arm(lease, has_kills=False) for lease in lengths}

    def time_job(lease: float, *faults: str) -> float:
        lab.cluster(slow=True, workers={"lease_seconds": lease})
        # With speculation, the dead workers' splits would be counted before their leases expire.
        answer = lab.job(text, "--no-speculation", faults=faults, under_way=True)
        return float(answer["seconds"])

    def predict(medians: Mapping[str, float]) -> dict[str, Expected]:
        baseline = medians[with_kills[shortest].key]

        predictions = {}
        for lease in longer_leases:
            earliest_end = max(baseline, lease)
            latest_end = baseline + lease - shortest
            predictions[with_kills[lease].key] = figure(low=earliest_end, high=latest_end)
        if not lab.quick:
            predictions |= {without_kills[lease].key: about(1) for lease in longer_leases}
        return predictions

    lab.explain(
        "The lease matters only if a worker dies, because that worker's splits are blocked until "
        "the lease expires. The other workers carry on in the meantime, so extending the lease by "
        "one second delays the job by at most one second.",
        predict,
    )

    kill = "kill-worker --host h1 --all"
    groups = [{arm: partial(time_job, lease, kill) for lease, arm in with_kills.items()}]
    if not lab.quick:
        groups.append({arm: partial(time_job, lease) for lease, arm in without_kills.items()})
    return groups


@experiment("Lab 2", yes="lower")
def speculation(lab: LabCluster) -> Arms:
    """Does speculation help if a worker pauses for less time than its lease?"""
    text = lab.long_text()
    pause_seconds = 20
    pause = f"pause-worker --host h1 --worker 0 --for {pause_seconds}"
    waiting = Arm("speculation off", key="without such copies")
    speculating = Arm("speculation on", key="with copies of its splits")

    def predict(medians: Mapping[str, float]) -> dict[str, Expected]:
        baseline = medians["no straggler"]
        with_one_worker_less = baseline * WORKERS / (WORKERS - 1)
        return {
            waiting.key: figure(low=pause_seconds, high=None),
            speculating.key: figure(low=baseline, high=with_one_worker_less),
        }

    lab.explain(
        f"Without speculation, the job has to wait {pause_seconds} s for the straggler to resume. "
        "With speculation, idle workers count copies of the straggler's splits, so the job merely "
        f"loses one of its {WORKERS} workers.",
        predict,
    )

    def time_job(*options: str, faults: Sequence[str] = ()) -> float:
        lab.cluster(slow=True, workers={"lease_seconds": 60})
        heal = "resume-worker" if faults else ""
        answer = lab.job(text, *options, faults=faults, heal=heal, under_way=True)
        return float(answer["seconds"])

    return [
        {
            waiting: partial(time_job, "--no-speculation", faults=[pause]),
            speculating: partial(time_job, faults=[pause]),
        },
        {Arm("no straggler"): time_job},
    ]


@experiment("Lab 2", DUPLICATES, yes="right")
def duplicate_commits(lab: LabCluster) -> Arms:
    """Is a file counted only once if a straggler and its replacement both commit it?"""
    text = lab.long_text()
    lab.explain(
        "Both workers commit the split under the same ID, which consists of its host and "
        "sequence number. A replica records that ID atomically with the counts, so the second "
        "commit has no effect."
    )

    pause = "pause-worker --host h1 --worker 0 --for 60"
    paused = Arm("one worker paused", key="one stands still until others are done")
    return {
        Arm("no straggler"): partial(_duplicates_without_straggler, lab, text),
        paused: partial(_duplicates_with_straggler, lab, text, pause),
    }


def _start_without_speculation(lab: LabCluster, text: str) -> str:
    """Start a job in which only an expired lease makes a second worker count a split.

    With their CPU limited, even healthy workers are slow enough to have their splits copied.
    """
    lab.cluster(slow=True)
    lab.add_condition("no speculation")
    return lab.start(text, "--no-speculation")


def _duplicates_without_straggler(lab: LabCluster, text: str) -> float:
    """Run a job without faults, and return how many duplicate commits the replicas ignored."""
    name = _start_without_speculation(lab, text)
    lab.follow(name)

    duplicates = _read_duplicates(lab, name)
    lab.end(name)
    return duplicates


def _duplicates_with_straggler(lab: LabCluster, text: str, pause: str) -> float:
    """Run a job, and return how many duplicate commits the replicas ignored.

    ``pause`` is a fault that pauses a worker until the job has finished.
    """
    name = _start_without_speculation(lab, text)
    lab.await_counts(name)  # so that the worker holds a split
    lab.inject(pause)
    lab.follow(name)
    lab.fab("resume-worker")

    duplicates = wait_until(partial(_read_duplicates, lab, name), LATE_SECONDS, every=0)
    lab.end(name)
    if not duplicates:
        lab.missed(pause)
    return duplicates


def _read_duplicates(lab: LabCluster, job: str) -> float:
    status = lab.fab("status", "--job", job)
    return float(status["job"]["stats"]["duplicates"])
