"""The `grade` command."""

from __future__ import annotations

import os
import shutil
import signal
from dataclasses import replace
from importlib.util import find_spec
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

from faultline.grader.grades.points import read_points
from faultline.grader.grades.settings import FEEDBACK, GRADES, Settings
from faultline.grader.sandbox.task import DEFAULT_FAULTS, FAULTS, LABS
from provision import system_programs
from provision.build.extras import install_command
from provision.connect import placement
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed, one_of
from provision.own_namespaces import is_only_user
from provision.reporting.exit_codes import UsageError
from provision.reporting.output import sudo_command
from provision.reporting.result import Listener, Result

if TYPE_CHECKING:
    from faultline.grader.grades.printed import Grades


def grade(
    folder: str,
    output: Path,
    settings: Settings,
    listener: Listener,
    *,
    points: TextOption,
    jobs: int | None,
    as_csv: bool,
) -> Result[Grades]:
    """Grade the submissions in a directory or archive, with up to ``jobs`` runs in parallel."""
    values = read_points(points, settings.faults) if points else {}
    if not system_programs.is_linux():
        raise UsageError("Grading requires Linux, because submissions run in Linux namespaces.")
    # Runs often wait for a Redis restart or a timeout, so it takes one per core to use the CPU.
    parallel = jobs or len(os.sched_getaffinity(0))
    _check_machine()
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:  # unless started by nohup
        # Treat a closed terminal as an interruption, so that unpacked submissions are cleaned up.
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))
    from faultline.grader.grades.course import grade_folder  # noqa: PLC0415 - needs numpy
    from faultline.grader.grades.printed import Progress  # noqa: PLC0415

    progress = Progress(listener, values, as_csv=as_csv and listener.is_person)
    result = grade_folder(folder, output, settings, values, parallel, progress)
    where = f"Wrote the grades to {output}/{GRADES} and the feedback to {output}/{FEEDBACK}/."
    return replace(result, text=() if as_csv else chain(result.text, [where]))


def faults_to_test(lab: QuantityOption, faults: ListOption) -> tuple[str, ...]:
    """Return the faults to test.

    Raises UsageError if the lab or a fault is unknown, or if both --lab and --faults are given.
    """
    if lab is not None and faults:
        raise UsageError("--lab and --faults cannot be used together.")
    if lab is not None:
        return LABS[int(one_of(*map(str, LABS)).option("--lab", lab))]
    known = one_of(*FAULTS)
    typed = listed(faults or DEFAULT_FAULTS)
    return tuple(dict.fromkeys(known.option("--faults", fault) for fault in typed))


def _check_machine() -> None:
    """Raise UsageError if this machine cannot run submissions."""
    if os.geteuid() or is_only_user():
        raise UsageError(
            "Grading requires root, because each submission runs as a separate user. Run:\n"
            + sudo_command()
        )
    if missing := placement.missing_capabilities():
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise UsageError(f"Grading requires namespaces. Start this container with {flags}.")
    if not find_spec("pandas"):
        raise UsageError(f"Grading requires pandas. Install it with `{install_command('labs')}`.")
    if not shutil.which("bwrap"):
        raise UsageError(f"Grading requires bwrap. {system_programs.remedy_here(['bwrap'])}")
