"""Run a submission in a bubblewrap sandbox with its own processes, network, users and files.

The sandbox has read-only access to this machine's programs and the input data. Anything it writes
goes to a tmpfs and is discarded afterwards.

An ordinary user's sandbox has two nested user namespaces. The outer one owns the mounts, and the
grader is root only in the inner one. A submission that took over the grader could therefore not
make a mount writable.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from cgroups import dispositions
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline_common.reporting.exit_codes import CommandError
from provision.own_namespaces import is_only_user
from provision.software.cache import DATA, PACKAGES

#: The code that runs inside the sandbox, and its location there relative to PYTHONPATH.
CODE, PACKAGE_PATH = (
    Path(__file__).resolve().with_name("sandbox"),
    "faultline/course/grader/sandbox",
)
#: The other code that the sandbox imports, to call solutions, partition hosts and word messages.
SHARED = (
    "provision",
    "cgroups",
    "faultline_common",
    "faultline/course/lab_contract.py",
    "faultline/cluster/faults/network/topology.py",
)
#: The capabilities that the sandbox's root user needs to chown files and manage processes.
CAPABILITIES = (
    "CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "NET_ADMIN", "SETGID", "SETUID", "SYS_PTRACE",
    "SYS_RESOURCE",
)  # fmt: skip
#: The additional capabilities that it needs to create and partition the hosts in lab 5.
HOST_CAPABILITIES = ("NET_RAW", "SYS_ADMIN")
#: The ID of bwrap's own process in a rootless sandbox, which must differ from the submission's.
NOBODY = "65534"
BYTECODE = "/bytecode"
#: The tmpfs mounts and their modes. multiprocessing needs /dev/shm for locks and queues.
FOLDERS = {
    "/home/student": "0755",
    "/var/lib/redis": "0755",
    "/tmp": "1777",  # noqa: S108 - inside the sandbox
    "/dev/shm": "1777",  # noqa: S108
}
#: How long the sandbox may keep running beyond the submission's time limit.
GRACE_SECONDS = 180.0


class SandboxUnavailable(CommandError):
    """Raised when a sandbox cannot be created on this machine."""

    kind = "sandbox"


def is_rootless() -> bool:
    """Return whether this process is unable to run submissions as separate users."""
    return os.geteuid() != 0 or is_only_user()


def run(submission: Path, data: Path, task: Task, environment: Environment) -> Outcome:
    """Run a submission in a new sandbox, on the files in ``data``.

    Raises CommandError if the sandbox cannot be set up.
    """
    seconds = task.seconds + GRACE_SECONDS
    command = _bwrap_command(submission, data, task, environment)
    if is_rootless():
        command += ["unshare", "--map-root-user", *(["--net"] if task.test.needs_hosts else [])]
    command += [sys.executable, "-m", "faultline.course.grader.sandbox"]
    command += [environment.python, environment.server]
    if dispositions.reset_in_child():
        # A preexec_fn would require fork(), which can hang a NumPy call in another thread.
        command = ["env", "--default-signal", *command]
    try:
        done = subprocess.run(
            command,
            input=json.dumps(vars(task)),
            umask=0o022,  # the submission must be able to read the sandbox's files
            process_group=0,  # otherwise Ctrl-C could kill bwrap and orphan a starting sandbox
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


def _bwrap_command(submission: Path, data: Path, task: Task, environment: Environment) -> list[str]:
    command = ["bwrap", "--die-with-parent", "--new-session", "--hostname", "lab", "--clearenv"]
    command += [f"--unshare-{what}" for what in ("pid", "net", "ipc", "uts")]
    command += ["--chdir", "/"]  # the working directory may be mounted too, such as /usr/src/app
    command += ["--cap-drop", "ALL"]
    if is_rootless():
        command += ["--unshare-user", "--uid", NOBODY, "--gid", NOBODY]
    else:
        for name in CAPABILITIES + (HOST_CAPABILITIES if task.test.needs_hosts else ()):
            command += ["--cap-add", f"CAP_{name}"]
    for folder in ("bin", "sbin", "lib", "lib64"):
        if (path := Path("/", folder)).is_symlink():
            command += ["--symlink", str(path.readlink()), str(path)]
        elif path.exists():
            command += ["--ro-bind", str(path), str(path)]
    command += ["--proc", "/proc", "--dev", "/dev", "--dir", "/run", "--dir", "/etc"]
    command += ["--ro-bind-try", "/etc/alternatives", "/etc/alternatives"]  # for iptables
    for folder, mode in FOLDERS.items():
        command += ["--perms", mode, "--size", str(task.disk), "--tmpfs", folder]
    # Mount both Python environments (the grader's and the submission's), Redis and the grader.
    paths = (sys.prefix, sys.base_prefix, *environment.paths)
    bound = {"/usr": "/usr"} | {path: path for path in paths if not path.startswith("/usr/")}
    bound |= {str(PACKAGES / path): f"/grader/{path}" for path in SHARED}
    bound[str(CODE)] = f"/grader/{PACKAGE_PATH}"
    bound[str(submission)] = "/submission"
    bound[str(data)] = "/data"
    bound |= {environment.greenlet: "/greenlet"} if environment.greenlet else {}
    cache = _bytecode()
    for source, target in (bound | cache).items():
        for parent in [*Path(target).parents][-2::-1]:
            command += ["--perms", "0755", "--dir", str(parent)]  # the default mode is root-only
        command += ["--ro-bind", source, target]
        for folder in _solutions(source, target):
            command += ["--tmpfs", folder, "--remount-ro", folder]
    programs = [Path(program).parent for program in (environment.python, environment.server)]
    variables = {
        "HOME": "/home/student",
        "PATH": f"/grader/{PACKAGE_PATH}/bin:{programs[0]}:{programs[1]}:/usr/sbin:/usr/bin:/run",
        "PYTHONPATH": "/grader",
        "LANG": "C.UTF-8",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONNODEBUGRANGES": "1",  # shorter tracebacks
        "OPENBLAS_NUM_THREADS": "1",
    }
    if cache:
        variables["PYTHONPYCACHEPREFIX"] = BYTECODE
    for name, value in variables.items():
        command += ["--setenv", name, value]
    return command


def _solutions(source: str, target: str) -> Iterator[str]:
    """Yield the paths at which mounting ``source`` would reveal the labs' reference solutions.

    An installed faultline keeps them in its Python environment, and a checkout may be under /usr.
    """
    mounted = Path(source).resolve()
    for prefix in {"", sys.pycache_prefix or ""}:  # bytecode can be imported too
        labs = Path(f"{prefix}{DATA}/labs").resolve()
        if labs.is_dir() and mounted in labs.parents:
            yield str(target / labs.relative_to(mounted))


def _bytecode() -> dict[str, str]:
    """Map any bytecode caches under PYTHONPYCACHEPREFIX to their paths in the sandbox.

    Without these caches, every sandbox would have to recompile the grader's dependencies.
    """
    return {
        cache: f"{BYTECODE}{folder}"
        for folder in {sys.prefix, sys.base_prefix}
        if sys.pycache_prefix and Path(cache := f"{sys.pycache_prefix}{folder}").is_dir()
    }
