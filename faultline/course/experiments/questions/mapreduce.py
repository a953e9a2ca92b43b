"""Experiments for the MapReduce lecture: task failures and backup tasks."""

from __future__ import annotations

import shutil
from functools import partial

from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER, LOWER, figure, ratio
from provision.software.cache import DATA

APP = DATA / "apps/wordcount.py"


def words(lab: LabCluster, text: str, *options: str, faults: tuple[str, ...] = ()) -> float:
    """Run a MapReduce word count, verify the result, and return the duration in seconds."""
    name, output = lab.new_name(), lab.folder / "output"
    command = ["map-reduce", "--engine", "cluster", "--app", str(APP), "--input", text]
    command += ["--output", str(output), "--reduces", "3", "--name", name, *options]
    answer = lab.fab_with_faults(command, f"{name}-map", faults)
    lab.verify(name)
    shutil.rmtree(output)
    lab.check_faults(f"{name}-map")
    return float(answer["seconds"])


@experiment("MapReduce")
def retries(lab: LabCluster) -> Arms:
    """Does a job take longer if workers die and their tasks have to be rerun?"""
    text = lab.text(lab.pick(10, 40), (1,) * 32)
    lab.explain(
        "The output of finished tasks is kept, and a dead worker's task is rerun either as a "
        "backup task or when its lease expires. The other workers can compensate for one "
        "failure, but if they all die, the job stalls until they restart.",
        {"one is killed": ratio(1, None), "all are killed": HIGHER},
    )

    def count(*faults: str) -> float:
        lab.cluster()
        return words(lab, text, faults=faults)

    return {
        "none dies": count,
        "one is killed": partial(count, "kill-worker"),
        "all are killed": partial(count, "kill-worker --all"),
    }


@experiment("MapReduce", yes="lower")
def backup_tasks(lab: LabCluster) -> Arms:
    """Do backup tasks save time if a worker pauses for less time than its lease?"""
    text = lab.text(lab.pick(10, 40), (1,) * 32)
    seconds = 30
    pause = f"pause-worker --host h1 --worker 0 --for {seconds}"
    lab.explain(
        "Reduce tasks cannot start until every map task has finished, so the job has to wait "
        f"{seconds} s for the straggler to resume. With backup tasks, an idle worker runs a copy "
        "of the straggler's task, and the first result wins.",
        {"one, without": figure(seconds, None), "one, with backup tasks": LOWER},
    )

    def count(*options: str, faults: tuple[str, ...] = (pause,)) -> float:
        lab.cluster(workers={"lease_seconds": 60})
        seconds = words(lab, text, *options, faults=faults)
        lab.fab("resume-worker")
        return seconds

    return [
        {
            "one, without": partial(count, "--no-speculation"),
            "one, with backup tasks": count,
        },
        {"no straggler": partial(count, faults=())},
    ]
