"""Lab 0: counting words with several processes on one machine."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.lab import LabCluster, equal_files
from faultline.course.experiments.metric import Metric
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER, LOWER, figure
from faultline_common.wording import plural

#: The size of each file that `more_files` adds.
FILE_MEGABYTES = 1
EFFICIENCY = Metric(
    "efficiency",
    key="efficiency Ts / (p Tp)",
    definition=(
        "Efficiency is Ts / (p Tp), where Ts is the running time of labs/serial.py, and Tp is that "
        "of labs/parallel.py with p workers."
    ),
)


def efficiency(lab: LabCluster, pattern: str, processes: int) -> float:
    """Measure parallel efficiency, which is the speed-up divided by the number of processes."""
    serial_seconds = lab.script("serial.py", pattern)
    parallel_seconds = lab.script("parallel.py", pattern, str(processes))
    return serial_seconds / (processes * parallel_seconds)


def best_efficiency(lab: LabCluster, processes: int) -> float:
    """Return the efficiency at which the speed-up equals the number of processes or of cores."""
    return min(processes, lab.cores) / processes


def arms_over_files(lab: LabCluster, megabytes_by_files: Mapping[int, float]) -> Arms:
    """Return an arm for each number of files, in which two workers count that much text."""
    best = best_efficiency(lab, processes=2)

    arms = {}
    for file_count, megabytes in megabytes_by_files.items():
        text = lab.text(megabytes, equal_files(file_count))
        arm = Arm(plural(file_count, "file"), value=file_count, max_figure=best)
        arms[arm] = partial(efficiency, lab, text, processes=2)
    return arms


@experiment("Lab 0", EFFICIENCY, yes="lower", quantity="number of workers", speed_up=True)
def workers(lab: LabCluster) -> Arms:
    """Does a parallel word count lose efficiency with more workers?"""
    text = lab.text(megabytes=lab.pick(quick=60, full=200))

    arms = {}
    predictions = {}
    for processes in (1, 2, 4, 8):
        best = best_efficiency(lab, processes)
        arm = Arm(plural(processes, "worker"), value=processes, max_figure=best)
        arms[arm] = partial(efficiency, lab, text, processes)
        if processes > 1:
            predictions[arm.key] = figure(low=None, high=best)

    lab.explain(
        "A core runs only one worker at a time, so the efficiency of p workers on this machine is "
        f"at most min(p, {lab.cores}) / p. Starting the workers and merging their counts is "
        "serial work, which lowers the efficiency further (Amdahl's law).",
        predictions,
    )
    return arms


@experiment("Lab 0", EFFICIENCY, quantity=f"number of files ({FILE_MEGABYTES} MB each)")
def more_files(lab: LabCluster) -> Arms:
    """Do two workers become more efficient as files are added?"""
    file_counts = lab.pick(quick=(2, 4, 16, 64), full=(2, 4, 16, 64, 256))
    lab.explain(
        "Starting Python and the workers, and sorting and printing the result, take about the "
        "same time however many files there are. Each file adds work that can be done in "
        "parallel, so these fixed costs become a smaller share of the job (Gustafson's law).",
        {plural(max(file_counts), "file"): HIGHER},
    )
    return arms_over_files(lab, {count: count * FILE_MEGABYTES for count in file_counts})


@experiment("Lab 0", EFFICIENCY, yes="lower", quantity="number of files (same total size)")
def files(lab: LabCluster) -> Arms:
    """Do two workers lose efficiency when the text is spread over more files?"""
    megabytes = lab.pick(quick=30, full=100)
    lab.explain(
        "Workers have to send each file's counts to the parent process, which a serial program "
        "does not need to do. With more files, the same words are sent more often, even though "
        "the amount of text stays the same.",
        {"512 files": LOWER, "4,096 files": LOWER},
    )
    return arms_over_files(lab, dict.fromkeys((2, 8, 64, 512, 4096), megabytes))
