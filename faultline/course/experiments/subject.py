"""Decide whose word count the experiments measure: faultline's own, or a student's solution."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment, all_experiments
from faultline.course.experiments.solution_lab import SolutionLab
from provision.clusters.named_inventory import open_inventory
from provision.host.programs import solution_files
from provision.inventory.schema import Inventory


@dataclass(frozen=True)
class Subject:
    """A word count to measure. ``code`` describes a solution, and is "" for faultline's own.

    ``skipped`` has the experiments that cannot measure it, each with the reason.
    """

    code: str
    experiments: dict[str, Experiment]
    make_lab: Callable[..., LabCluster] = LabCluster
    skipped: dict[Experiment, str] = field(default_factory=dict)


def current_subject() -> Subject:
    """Return the solution in the default inventory if there is one, and otherwise our own."""
    inventory = open_inventory(None, reaches_hosts=False)
    built_in = all_experiments()
    if inventory.solution.lab:
        return _solution_subject(inventory, built_in)
    return Subject(code="", experiments=built_in)


def _solution_subject(inventory: Inventory, built_in: dict[str, Experiment]) -> Subject:
    """Return the inventory's solution, with the experiments that can and cannot measure it."""
    checksum = solution_files.version(inventory)
    code = f"the solution in {inventory.path.parent.absolute()} (checksum {checksum})"

    # A solution either recovers one Redis server (lab 4) or uses three replicas (lab 5).
    excluded_lab = "Lab 4" if inventory.solution.lab == 5 else "Lab 5"
    variants = all_experiments(["any_solution"])  # the versions that can measure a solution
    applicable = {
        name: replace(variant, code=code)
        for name, variant in variants.items()
        if variant.lab != excluded_lab
    }

    skipped = {}
    for name, experiment in built_in.items():
        if name not in variants:
            reason = "It needs settings or internals that the lab's contract does not include."
            skipped[experiment] = reason
        elif variants[name].lab == excluded_lab:
            skipped[experiment] = f"It needs a solution of {excluded_lab.lower()}."

    return Subject(code, applicable, partial(SolutionLab, original=inventory), skipped)
