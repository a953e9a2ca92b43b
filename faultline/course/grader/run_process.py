"""Start the process that performs one run, and read its outcome.

The process runs the code in sandbox/, and needs the same files and environment variables whether
bubblewrap.py puts it in a sandbox or no_sandbox.py runs it directly.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from cgroups import dispositions, own_limits
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.sandbox import paths
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline_common.reporting.exit_codes import CommandError
from provision import system_programs
from provision.software.cache import PACKAGES

MODULE = "faultline.course.grader.sandbox"
CODE = Path(__file__).resolve().with_name("sandbox")
#: The other code that a run imports, to call solutions, partition hosts and word messages.
SHARED = (
    "provision",
    "cgroups",
    "faultline_common",
    "faultline/course/lab_contract.py",
    "faultline/cluster/faults/network/topology.py",
)
#: How long the process may keep running beyond the submission's time limit.
GRACE_SECONDS = 180.0
#: How many characters to report from the end of a failed process's error output.
MAX_ERROR_LENGTH = 1000


class SandboxUnavailable(CommandError):
    """Raised when a run cannot be started on this machine."""

    kind = "sandbox"


def code_files() -> dict[Path, Path]:
    """Map each file or directory of the grader's code to its path in a run."""
    files = {PACKAGES / path: paths.CODE / path for path in SHARED}
    files[CODE] = paths.CODE.joinpath(*MODULE.split("."))
    return files


def command(environment: Environment) -> list[str]:
    return [sys.executable, "-Pm", MODULE, environment.python, environment.server]


def variables(environment: Environment, root: str = "") -> dict[str, str]:
    """Return a run's environment variables. ``root`` is its directory, unless it has a sandbox."""
    search_path = [
        f"{root}{paths.STAND_INS}",
        str(Path(environment.python).parent),
        str(Path(environment.server).parent),
        *program_folders(),
        f"{root}{paths.RUN}",
    ]
    return {
        "HOME": f"{root}{paths.HOME}",
        "TMPDIR": f"{root}{paths.TMP}",
        "USER": "student",
        "PATH": ":".join(search_path),
        "PYTHONPATH": ":".join([f"{root}{paths.CODE}", *external_package_folders()]),
        "LANG": "C.UTF-8",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONNODEBUGRANGES": "1",  # shorter tracebacks
        "OPENBLAS_NUM_THREADS": "1",
    }


def program_folders() -> list[str]:
    """Return the directories in which a run finds this machine's programs."""
    return ["/usr/sbin", "/usr/bin", *system_programs.conda_path()]


def external_package_folders() -> list[str]:
    """Return the site-packages directories that are outside this Python's own directories.

    After `pip install --user` or `uv run --with`, the grader's dependencies are in one of them.
    """
    folders = []
    for folder in map(Path, sys.path):
        is_internal = folder.is_relative_to(sys.prefix) or folder.is_relative_to(sys.base_prefix)
        if folder.name == "site-packages" and folder.is_dir() and not is_internal:
            folders.append(str(folder.absolute()))
    return folders


def perform(
    arguments: Sequence[str], task: Task, environment_variables: Mapping[str, str] | None = None
) -> Outcome:
    """Start a run's process, give it the task, and return the outcome.

    Raises SandboxUnavailable if the process cannot begin the run.
    """
    if dispositions.reset_in_child():
        # A preexec_fn would require fork(), which can hang a NumPy call in another thread.
        arguments = [sys.executable, "-IS", dispositions.__file__, *arguments]

    kills_before = own_limits.out_of_memory_kills()
    seconds = task.seconds + GRACE_SECONDS
    with subprocess.Popen(
        arguments,
        env=environment_variables,
        umask=0o022,  # the submission must be able to read the run's files
        start_new_session=True,  # otherwise Ctrl-C could kill bwrap and orphan a starting sandbox
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            output, errors = process.communicate(json.dumps(vars(task)), seconds)
        except subprocess.TimeoutExpired:
            reason = f"The grader did not finish the run within {seconds:g} s."
            return Outcome(reason, seconds, grader_failed=True)
        finally:
            process.terminate()  # unlike SIGKILL, this lets the reaper end the run

    # The process prints one line when it has started, and a second one with the outcome.
    started_line, _, outcome_line = output.partition("\n")
    reason = errors.strip()[-MAX_ERROR_LENGTH:] or f"exit code {process.returncode}"
    if not started_line:
        raise SandboxUnavailable(f"Cannot start a run: {reason}")

    if outcome_line:
        outcome = Outcome(**json.loads(outcome_line))
    else:
        outcome = Outcome(f"The grader exited unexpectedly: {reason}", seconds, grader_failed=True)
    return replace(outcome, out_of_memory=own_limits.out_of_memory_kills() > kills_before)
