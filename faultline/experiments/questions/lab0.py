"""Lab 0: counting with several processes of one machine."""

from __future__ import annotations

import os
from functools import partial

from faultline.experiments.lab import LabCluster
from faultline.experiments.model import Arms, experiment
from faultline.experiments.theory import LOWER, ratio
from provision.reporting.formats import plural

EFFICIENCY = "efficiency Ts / (p Tp)"


def efficiency(lab: LabCluster, pattern: str, processes: int) -> float:
    """Return the parallel efficiency: the serial time over the time of all processes together."""
    serial = lab.script("serial.py", pattern)
    return serial / (processes * lab.script("parallel.py", pattern, str(processes)))


@experiment("Lab 0", EFFICIENCY, yes="lower", speed_up=True)
def workers(lab: LabCluster) -> Arms:
    """Does a parallel word count lose efficiency with more workers?"""
    text = lab.text(lab.pick(60, 200))
    numbers = {plural(number, "worker"): number for number in (1, 2, 4, 8)}
    cores = len(os.sched_getaffinity(0))
    lab.explain(
        "Only one worker at a time counts on a core, so here p workers keep at most min(p, "
        f"{cores}) / p of the efficiency of one. Starting them and adding up their counts is "
        "serial work, which lowers it further (Amdahl's law).",
        {label: ratio(None, min(p, cores) / p) for label, p in numbers.items() if p > 1},
    )
    return {label: partial(efficiency, lab, text, p) for label, p in numbers.items()}


@experiment("Lab 0", EFFICIENCY, yes="lower")
def files(lab: LabCluster) -> Arms:
    """Does a count by two workers lose efficiency with more files?"""
    size = lab.pick(30, 100)
    lab.explain(
        "A worker sends the counts of each file to its parent, which a serial count need not "
        "do. More files repeat more words in these messages, while the text to count stays the "
        "same.",
        {"512 files": LOWER, "4,096 files": LOWER},
    )
    return {
        plural(number, "file"): partial(efficiency, lab, lab.text(size, (1,) * number), 2)
        for number in (2, 8, 64, 512, 4096)
    }
