"""A host for a submission: its own processes, network, users and files, by bubblewrap.

It can read this machine's programs and the data, but not change them. What it writes is in memory,
within limits, and disappears with the host.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

from faultline.grader.sandbox.task import Outcome, Task
from faultline.grader.surroundings import Surroundings, prepare
from provision import system_programs
from provision.reporting.exit_codes import CommandError

#: The code that runs in the sandbox, and its folder there, relative to Python's search path.
CODE, PLACE = Path(__file__).resolve().with_name("sandbox"), "faultline/grader/sandbox"
#: Capabilities of root in the host: to change owners, and to start, end and inspect processes.
CAPABILITIES = (
    "CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "NET_ADMIN", "SETGID", "SETUID", "SYS_PTRACE",
    "SYS_RESOURCE",
)  # fmt: skip
BYTECODE = "/bytecode"
#: Folders in memory, with their modes. Locks and queues of multiprocessing are in /dev/shm.
FOLDERS = {
    "/home/student": "0755",
    "/var/lib/redis": "0755",
    "/tmp": "1777",  # noqa: S108 - the host's own
    "/dev/shm": "1777",  # noqa: S108
}
#: Seconds that a host may take in addition to its submission.
GRACE_SECONDS = 180.0


class SandboxUnavailable(CommandError):
    """This machine cannot make such hosts; the message says why."""

    kind = "sandbox"


def run(
    submission: Path, data: Path, task: Task, surroundings: Surroundings | None = None
) -> Outcome:
    """Run a submission in a host of its own; ``data`` is a folder. Raises CommandError."""
    if not shutil.which("bwrap"):
        remedy = system_programs.remedy_here(["bwrap"])
        raise SandboxUnavailable(f"The sandbox requires bwrap, which is not installed. {remedy}")
    surroundings = surroundings or prepare()
    seconds = task.seconds + GRACE_SECONDS
    command = _host(submission, data, task, surroundings)
    command += [sys.executable, "-m", "faultline.grader.sandbox"]
    command += [surroundings.python, surroundings.server]
    try:
        done = subprocess.run(
            command,
            input=json.dumps(vars(task)),
            umask=0o022,  # the submission must be able to read the files of its host
            process_group=0,  # Ctrl-C would end bwrap, and leave a host that is just starting
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        reason = f"The sandbox did not respond within {seconds:g} s."
        return Outcome(reason, seconds, grader_failed=True)
    began, _, outcome = done.stdout.partition("\n")
    if not began:
        reason = done.stderr.strip()[-1000:]
        raise SandboxUnavailable(f"Cannot create a sandbox for {submission}: {reason}")
    if not outcome:
        reason = done.stderr.strip()[-1000:] or f"exit code {done.returncode}"
        return Outcome(f"The sandbox exited unexpectedly: {reason}", seconds, grader_failed=True)
    return Outcome(**json.loads(outcome))


def _host(submission: Path, data: Path, task: Task, surroundings: Surroundings) -> list[str]:
    command = ["bwrap", "--die-with-parent", "--new-session", "--hostname", "lab", "--clearenv"]
    command += [f"--unshare-{what}" for what in ("pid", "net", "ipc", "uts")]
    command += ["--cap-drop", "ALL"]
    for name in CAPABILITIES:
        command += ["--cap-add", f"CAP_{name}"]
    for folder in ("bin", "sbin", "lib", "lib64"):
        if (path := Path("/", folder)).is_symlink():
            command += ["--symlink", str(path.readlink()), str(path)]
        elif path.exists():
            command += ["--ro-bind", str(path), str(path)]
    command += ["--proc", "/proc", "--dev", "/dev", "--dir", "/run", "--dir", "/etc"]
    for folder, mode in FOLDERS.items():
        command += ["--perms", mode, "--size", str(task.disk), "--tmpfs", folder]
    # The grader's Python and the submission's, each with its packages; Redis; the grader.
    paths = (sys.prefix, sys.base_prefix, *surroundings.paths)
    bound = {"/usr": "/usr"} | {path: path for path in paths if not path.startswith("/usr/")}
    bound |= {str(CODE): f"/grader/{PLACE}", str(submission): "/submission", str(data): "/data"}
    kept = _bytecode()
    for source, target in (bound | kept).items():
        for parent in [*Path(target).parents][-2::-1]:
            command += ["--perms", "0755", "--dir", str(parent)]  # the default is for root alone
        command += ["--ro-bind", source, target]
    programs = [Path(program).parent for program in (surroundings.python, surroundings.server)]
    environment = {
        "HOME": "/home/student",
        "PATH": f"/grader/{PLACE}/bin:{programs[0]}:{programs[1]}:/usr/sbin:/usr/bin:/run",
        "PYTHONPATH": "/grader",
        "LANG": "C.UTF-8",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONNODEBUGRANGES": "1",  # shorter tracebacks
        "OPENBLAS_NUM_THREADS": "1",
    }
    if kept:
        environment["PYTHONPYCACHEPREFIX"] = BYTECODE
    for name, value in environment.items():
        command += ["--setenv", name, value]
    return command


def _bytecode() -> dict[str, str]:
    """Return Python's separate bytecode folders, if it has any, with their paths in hosts.

    Without them each host would compile the grader's packages again.
    """
    return {
        kept: f"{BYTECODE}{folder}"
        for folder in {sys.prefix, sys.base_prefix}
        if sys.pycache_prefix and Path(kept := f"{sys.pycache_prefix}{folder}").is_dir()
    }
