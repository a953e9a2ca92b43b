"""Recognize the results that older versions stored, and add what they left out."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from zlib import crc32

from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import LABS, all_experiments, arms_of

#: Maps the old names of renamed experiments to their current names.
RENAMED = {"thief": "duplicate-commits"}
#: The CRC-32 of "NAME QUESTION" for each question as older versions worded it. Results stored with
#: that wording are still valid. Remove an entry if the meaning of its question changes.
OLDER_QUESTIONS = {
    0x4F91D146, 0x92C125F8, 0x18831BBA, 0xC6829411, 0x83ED42F2, 0xC5F5C75A, 0x6B32DF01, 0x14E2A313,
    0xEFF1B9DA, 0xFDB112F7, 0x8F2BA798, 0x55DDAA1C, 0xAB04B2C3, 0xAF135C9F, 0x35C5C681, 0x1D57D652,
    0x25BF7A18, 0x1AFD220F, 0xED244708, 0x910DA903, 0xA31DBD05, 0xDFF1BF6C, 0x308B69EB, 0x3EF14361,
    0x80CACF9B, 0x7C28E7CE, 0xD9FF891F, 0x23279EBE, 0x8477A937, 0x0176EB2E,
}  # fmt: skip


def is_older_wording(experiment: str, question: str) -> bool:
    """Return whether an older version of a built-in experiment used this question text."""
    return crc32(f"{experiment} {question}".encode()) in OLDER_QUESTIONS


class _LabWithoutInput(LabCluster):
    """A lab in which an experiment can declare its arms without generating any files."""

    def _generate_files(self, folder: Path, megabytes: float, sizes: Sequence[float]) -> str:  # noqa: ARG002
        return ""


def add_declarations(result: ExperimentResult) -> None:
    """Give a result that has only keys the labels and values that its experiment declares."""
    if result.arms or result.file:  # it has them already, or the experiment is not built in
        return

    experiments = all_experiments(["any_solution"] if result.code else LABS)
    experiment = experiments.get(RENAMED.get(result.name, result.name))
    if experiment is None:
        return

    lab = _LabWithoutInput(Path(), result.name, quick=result.quick)
    lab.cores = sys.maxsize  # the result may come from a machine with any number of cores
    declared = arms_of(experiment, lab).declared
    result.arms = {key: arm for key, arm in declared.items() if key in result.figures}
    result.quantity = experiment.quantity
    if result.unit == experiment.metric.key:
        result.metric = experiment.metric
