"""Decide whose word count the experiments measure: faultline's own, or a student's solution."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment, all_experiments
from faultline.course.experiments.solution_lab import SolutionLab
from provision.host import solution_files
from provision.named_inventory import open_inventory


@dataclass(frozen=True)
class Subject:
    """A word count to measure. ``code`` describes a solution, and is "" for faultline's own.

    ``skipped`` has the experiments that cannot measure it, each with the reason.
    """

    code: str
    experiments: dict[str, Experiment]
    lab: Callable[..., LabCluster] = LabCluster
    skipped: dict[Experiment, str] = field(default_factory=dict)


def subject() -> Subject:
    """Return the solution in the default inventory if there is one, and otherwise our own."""
    inventory, built_in = open_inventory(None, reaches_hosts=False), all_experiments()
    if not (lab := inventory.solution.lab):
        return Subject("", built_in)
    checksum = solution_files.version(inventory)
    code = f"the solution in {inventory.path.parent.absolute()} (checksum {checksum})"
    other_lab, own = "Lab 4" if lab == 5 else "Lab 5", all_experiments(["any_solution"])
    possible = {n: replace(one, code=code) for n, one in own.items() if one.lab != other_lab}
    skipped = {
        one: f"It needs a solution of {other_lab.lower()}."
        if name in own
        else "It needs settings or internals that the lab's contract does not include."
        for name, one in built_in.items()
        if name not in possible
    }
    return Subject(code, possible, partial(SolutionLab, original=inventory), skipped)
