"""The `grade` command."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Sequence
from dataclasses import replace
from importlib.util import find_spec
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

from cgroups.common.wording import sentence
from faultline.grader.grades.points import read_points
from faultline.grader.grades.settings import FEEDBACK, GRADES, Settings
from faultline.grader.sandbox.task import DEFAULT_FAULTS, FAULTS, LABS
from provision import system_programs
from provision.build.extras import install_command
from provision.connect import placement
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed, one_of
from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import format_list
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
    trusted: bool = False,
) -> Result[Grades]:
    """Grade the submissions in a directory or archive, with up to ``jobs`` runs in parallel."""
    values = read_points(points, settings.faults) if points else {}
    if settings.is_replicated and settings.keep_client:
        raise UsageError("--keep-client cannot be used with lab 5, where the grader is the driver.")
    if not system_programs.is_linux():
        raise UsageError("Grading requires Linux, because submissions run in Linux namespaces.")
    # Runs often wait for a Redis restart or a timeout, so it takes one per core to use the CPU.
    parallel = jobs or len(os.sched_getaffinity(0))
    _check_machine(needs_hosts=settings.is_replicated)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:  # unless started by nohup
        # Treat a closed terminal as an interruption, so that unpacked submissions are cleaned up.
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))
    from faultline.grader.grades.course import grade_folder  # noqa: PLC0415 - needs numpy
    from faultline.grader.grades.printed import Progress  # noqa: PLC0415

    progress = Progress(listener, values, as_csv=as_csv and listener.is_person)
    result = grade_folder(folder, output, settings, values, parallel, progress, trusted=trusted)
    where = f"Wrote the grades to {output}/{GRADES} and the feedback to {output}/{FEEDBACK}/."
    return replace(result, text=() if as_csv else chain(result.text, [where]))


def faults_to_test(lab: QuantityOption, faults: ListOption) -> tuple[str, ...]:
    """Return the faults to test.

    Raises UsageError if the lab or a fault is unknown, if both --lab and --faults are given, or if
    no submission could be tested under all the faults.
    """
    if lab is not None and faults:
        raise UsageError("--lab and --faults cannot be used together.")
    if lab is not None:
        return LABS[int(one_of(*map(str, LABS)).option("--lab", lab))]
    known = one_of(*FAULTS)
    typed = listed(faults or DEFAULT_FAULTS)
    chosen = tuple(dict.fromkeys(known.option("--faults", fault) for fault in typed))
    if len({fault in LABS[5] for fault in chosen}) > 1:
        raise UsageError(
            f"--faults cannot combine the tests of lab 5 ({', '.join(LABS[5])}) with those of the "
            "other labs, because their solutions have different classes."
        )
    return chosen


def default_runs(faults: Sequence[str]) -> int:
    """Return how often to run each test. In lab 5, three runs aim a fault at each host once."""
    return 3 if faults[0] in LABS[5] else 10


def _check_machine(*, needs_hosts: bool) -> None:
    """Raise UsageError if this machine cannot run submissions."""
    if os.geteuid() and (reason := placement.namespace_problem()):
        raise UsageError(
            f"Grading without root requires user namespaces. {sentence(reason)} Alternatively, "
            f"run:\n{sudo_command()}"
        )
    if not os.geteuid() and (missing := placement.missing_capabilities()):
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise UsageError(f"Grading requires namespaces. Start this container with {flags}.")
    if not find_spec("pandas"):
        raise UsageError(f"Grading requires pandas. Install it with `{install_command('labs')}`.")
    missing = [] if shutil.which("bwrap") else ["bwrap"]
    for name in ("ip", "iptables") if needs_hosts else ():
        missing += [] if shutil.which(name, path=system_programs.PATH) else [name]
    if missing:
        remedy = system_programs.remedy_here(missing)
        raise UsageError(f"Grading requires {format_list(missing)}. {remedy}")
