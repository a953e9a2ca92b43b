"""Lab 0: counting words with several processes on one machine."""

from __future__ import annotations

import os
from functools import partial

from faultline.course.experiments.lab import LabCluster, equal_files
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, ratio
from faultline_common.wording import plural

EFFICIENCY = "efficiency Ts / (p Tp)"


def efficiency(lab: LabCluster, pattern: str, processes: int) -> float:
    """Measure parallel efficiency, which is the speed-up divided by the number of processes."""
    serial_seconds = lab.script("serial.py", pattern)
    parallel_seconds = lab.script("parallel.py", pattern, str(processes))
    return serial_seconds / (processes * parallel_seconds)


@experiment("Lab 0", EFFICIENCY, yes="lower", speed_up=True)
def workers(lab: LabCluster) -> Arms:
    """Does a parallel word count lose efficiency with more workers?"""
    text = lab.text(megabytes=lab.pick(quick=60, full=200))
    cores = len(os.sched_getaffinity(0))

    arms = {}
    predictions = {}
    for processes in (1, 2, 4, 8):
        label = plural(processes, "worker")
        arms[label] = partial(efficiency, lab, text, processes)
        if processes > 1:
            predictions[label] = ratio(low=None, high=min(processes, cores) / processes)

    lab.explain(
        "A core runs only one worker at a time, so the efficiency of p workers on this machine is "
        f"at most min(p, {cores}) / p. Starting the workers and merging their counts is serial "
        "work, which lowers the efficiency further (Amdahl's law).",
        predictions,
    )
    return arms


@experiment("Lab 0", EFFICIENCY, yes="lower")
def files(lab: LabCluster) -> Arms:
    """Do two workers lose efficiency when the text is spread over more files?"""
    megabytes = lab.pick(quick=30, full=100)
    lab.explain(
        "Workers have to send each file's counts to the parent process, which a serial program "
        "does not need to do. With more files, the same words are sent more often, even though "
        "the amount of text stays the same.",
        {"512 files": LOWER, "4,096 files": LOWER},
    )

    arms = {}
    for file_count in (2, 8, 64, 512, 4096):
        text = lab.text(megabytes, equal_files(file_count))
        arms[plural(file_count, "file")] = partial(efficiency, lab, text, processes=2)
    return arms
