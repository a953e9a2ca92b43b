"""Lab 0: counting words with several processes on one machine."""

from __future__ import annotations

import os
from functools import partial

from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, ratio
from faultline_common.wording import plural

EFFICIENCY = "efficiency Ts / (p Tp)"


def efficiency(lab: LabCluster, pattern: str, processes: int) -> float:
    """Measure parallel efficiency, which is the speed-up divided by the number of processes."""
    serial = lab.script("serial.py", pattern)
    return serial / (processes * lab.script("parallel.py", pattern, str(processes)))


@experiment("Lab 0", EFFICIENCY, yes="lower", speed_up=True)
def workers(lab: LabCluster) -> Arms:
    """Does a parallel word count lose efficiency with more workers?"""
    text = lab.text(lab.pick(60, 200))
    numbers = {plural(number, "worker"): number for number in (1, 2, 4, 8)}
    cores = len(os.sched_getaffinity(0))
    lab.explain(
        "A core runs only one worker at a time, so the efficiency of p workers on this machine is "
        f"at most min(p, {cores}) / p. Starting the workers and merging their counts is serial "
        "work, which lowers the efficiency further (Amdahl's law).",
        {label: ratio(None, min(p, cores) / p) for label, p in numbers.items() if p > 1},
    )
    return {label: partial(efficiency, lab, text, p) for label, p in numbers.items()}


@experiment("Lab 0", EFFICIENCY, yes="lower")
def files(lab: LabCluster) -> Arms:
    """Do two workers lose efficiency when the text is spread over more files?"""
    size = lab.pick(30, 100)
    lab.explain(
        "Workers have to send each file's counts to the parent process, which a serial program "
        "does not need to do. With more files, the same words are sent more often, even though "
        "the amount of text stays the same.",
        {"512 files": LOWER, "4,096 files": LOWER},
    )
    return {
        plural(number, "file"): partial(efficiency, lab, lab.text(size, (1,) * number), 2)
        for number in (2, 8, 64, 512, 4096)
    }
