"""Experiments for the MapReduce lecture: task failures and backup tasks."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from functools import partial

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.lab import WORKERS, LabCluster, equal_files
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER, LOWER, figure, ratio
from provision.software.cache import DATA

APP = DATA / "apps/wordcount.py"


def time_map_reduce(lab: LabCluster, text: str, *options: str, faults: Sequence[str]) -> float:
    """Run a MapReduce word count, verify the result, and return the duration in seconds."""
    name = lab.new_name()
    map_job = f"{name}-map"
    output = lab.folder / "output"

    command = ["map-reduce", "--engine", "cluster", "--app", str(APP), "--input", text]
    command += ["--output", str(output), "--reduces", "3", "--name", name, *options]
    answer = lab.fab_with_faults(command, map_job, faults)

    lab.verify(name)
    shutil.rmtree(output)
    lab.check_faults(map_job)
    return float(answer["seconds"])


@experiment("MapReduce", quantity="number of workers killed")
def retries(lab: LabCluster) -> Arms:
    """Does a job take longer if workers die and their tasks have to be rerun?"""
    text = lab.text(megabytes=lab.pick(quick=10, full=40), sizes=equal_files(32))
    lab.explain(
        "The output of finished tasks is kept, and a dead worker's task is rerun either as a "
        "backup task or when its lease expires. The other workers can compensate for one "
        "failure, but if they all die, the job stalls until they restart.",
        {"one is killed": ratio(low=1, high=None), "all are killed": HIGHER},
    )

    def time_job(*faults: str) -> float:
        lab.cluster()
        return time_map_reduce(lab, text, faults=faults)

    one_killed = Arm("one worker killed", key="one is killed", value=1, min_ratio=1)
    all_killed = Arm("all workers killed", key="all are killed", value=WORKERS, min_ratio=1)
    return {
        Arm("no worker killed", key="none dies", value=0): time_job,
        one_killed: partial(time_job, "kill-worker"),
        all_killed: partial(time_job, "kill-worker --all"),
    }


@experiment("MapReduce", yes="lower")
def backup_tasks(lab: LabCluster) -> Arms:
    """Do backup tasks save time if a worker pauses for less time than its lease?"""
    text = lab.text(megabytes=lab.pick(quick=10, full=40), sizes=equal_files(32))
    pause_seconds = 30
    pause = f"pause-worker --host h1 --worker 0 --for {pause_seconds}"
    waiting = Arm("no backup tasks", key="one, without")
    backed_up = Arm("backup tasks", key="one, with backup tasks")
    lab.explain(
        "Reduce tasks cannot start until every map task has finished, so the job has to wait "
        f"{pause_seconds} s for the straggler to resume. With backup tasks, an idle worker runs a "
        "copy of the straggler's task, and the first result wins.",
        {waiting.key: figure(low=pause_seconds, high=None), backed_up.key: LOWER},
    )

    def time_job(*options: str, faults: Sequence[str] = ()) -> float:
        lab.cluster(workers={"lease_seconds": 60})
        seconds = time_map_reduce(lab, text, *options, faults=faults)
        lab.fab("resume-worker")
        return seconds

    return [
        {
            waiting: partial(time_job, "--no-speculation", faults=[pause]),
            backed_up: partial(time_job, faults=[pause]),
        },
        {Arm("no straggler"): time_job},
    ]
