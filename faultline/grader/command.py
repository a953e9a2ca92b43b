"""`fab grade`: arguments as typed in, an exit code out."""

from __future__ import annotations

import os
import shutil
import signal
from importlib.util import find_spec
from pathlib import Path

from faultline.grader import sandbox
from faultline.grader.grades.points import read_points
from faultline.grader.grades.settings import FEEDBACK, GRADES, Settings
from faultline.grader.task import DEFAULT_FAULTS, FAULTS, LABS
from provision import system_programs
from provision.build.extras import install_command
from provision.connect import placement
from provision.exit_codes import DONE, FAILED, UNKNOWN, UsageError
from provision.inventory.units import Typed, count, duration, one_of
from provision.output import print_text, sudo_command
from provision.own_namespaces import is_only_user

MOST_RUNS = 1000


def grade_submissions(
    folder: str,
    *,
    data: Typed,
    runs: str,
    all_runs: bool,
    lab: Typed,
    faults: Typed,
    points: Typed,
    timeout: str,
    seed: str,
    jobs: Typed,
    keep_client: bool,
    output: str,
    as_csv: bool,
    as_json: bool,
) -> int:
    kinds = _faults(lab, faults)
    settings = Settings(
        faults=kinds,
        runs=count(1, MOST_RUNS).option("--runs", runs),
        seed=count().option("--seed", seed),
        seconds=duration(1, 86400).option("--timeout", timeout),
        keep_client=keep_client,
        all_runs=all_runs,
        data=os.path.abspath(data) if data else "",
    )
    values = read_points(points, kinds) if points else {}
    if not system_programs.is_linux():
        raise UsageError("submissions run in namespaces, which only Linux has")
    # Runs often wait, for a restarted Redis or a time limit: as many as cores keep these busy.
    parallel = count(1, 100).option("--jobs", jobs) if jobs else len(os.sched_getaffinity(0))
    _check_machine()
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:  # unless started by nohup
        # A closed terminal is an interruption: unpacked submissions must not stay behind.
        signal.signal(signal.SIGHUP, signal.getsignal(signal.SIGTERM))
    from faultline.grader.grades.course import grade_folder  # noqa: PLC0415 - needs numpy
    from faultline.grader.grades.printed import Printer  # noqa: PLC0415

    printer = Printer(values, as_csv=as_csv and not as_json, as_json=as_json)
    results = grade_folder(folder, Path(output), settings, values, parallel, printer)
    if not (as_json or as_csv):
        print_text(f"grades and feedback: {output}/{GRADES}, {output}/{FEEDBACK}/")
    return FAILED if "wrong" in results else DONE if results == {"correct"} else UNKNOWN


def _faults(lab: Typed, faults: Typed) -> tuple[str, ...]:
    """Return the faults to test. Raises UsageError."""
    if lab and faults:
        raise UsageError("--lab chooses the faults: leave out --faults")
    if lab:
        return LABS[int(one_of(*map(str, LABS)).option("--lab", lab))]
    known = one_of(*FAULTS)
    typed = (faults or ",".join(DEFAULT_FAULTS)).split(",")
    return tuple(dict.fromkeys(known.option("--faults", fault) for fault in typed))


def _check_machine() -> None:
    """Raises UsageError unless this machine can run submissions."""
    if os.geteuid() or is_only_user():
        raise UsageError(
            "submissions run as users of their own, which only the machine's root can make. Type:\n"
            + sudo_command()
        )
    if missing := placement.missing_capabilities():
        flags = " ".join(f"--cap-add {name}" for name in missing)
        raise UsageError(f"submissions run in namespaces: start this container with {flags}")
    if not find_spec("pandas"):
        raise UsageError(f"solutions count with pandas: {install_command('labs')}")
    if missing := [program for program in sandbox.PROGRAMS if not shutil.which(program)]:
        fix = system_programs.remedy_here(missing)
        raise UsageError(f"submissions need {', '.join(missing)}: {fix}")
