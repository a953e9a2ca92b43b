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
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from cgroups import dispositions
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline_common.reporting.exit_codes import CommandError, UsageError
from provision import system_programs
from provision.own_namespaces import is_only_user
from provision.software import conda_forge
from provision.software.cache import DATA, PACKAGES

#: The code that runs inside the sandbox, and its location there relative to PYTHONPATH.
CODE = Path(__file__).resolve().with_name("sandbox")
PACKAGE_PATH = "faultline/course/grader/sandbox"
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
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "KILL",
    "NET_ADMIN",
    "SETGID",
    "SETUID",
    "SYS_PTRACE",
    "SYS_RESOURCE",
)
#: The additional capabilities that it needs to create and partition the hosts in lab 5.
HOST_CAPABILITIES = ("NET_RAW", "SYS_ADMIN")
#: The ID of bwrap's own process in a rootless sandbox, which must differ from the submission's.
NOBODY = "65534"
#: Where the bytecode caches are mounted.
BYTECODE = "/bytecode"
#: The tmpfs mounts and their modes. multiprocessing needs /dev/shm for locks and queues.
WRITABLE_FOLDERS = {
    "/home/student": "0755",
    "/var/lib/redis": "0755",
    "/tmp": "1777",  # noqa: S108 - inside the sandbox
    "/dev/shm": "1777",  # noqa: S108
}
#: How long the sandbox may keep running beyond the submission's time limit.
GRACE_SECONDS = 180.0
#: How many characters to report from the end of a failed sandbox's error output.
MAX_ERROR_LENGTH = 1000


class SandboxUnavailable(CommandError):
    """Raised when a sandbox cannot be created on this machine."""

    kind = "sandbox"


def is_rootless() -> bool:
    """Return whether this process is unable to run submissions as separate users."""
    return os.geteuid() != 0 or is_only_user()


def install_programs(report: Callable[[str], None], *, needs_compiler: bool) -> None:
    """Install bubblewrap from conda-forge if it is missing, and likewise the search's compiler.

    Raises UsageError if bubblewrap cannot be installed. Only the search needs the compiler.
    """
    if not system_programs.find("bwrap"):
        conda_forge.install(["bwrap"], report)
    if not system_programs.find("bwrap"):
        raise UsageError(f"Grading requires bwrap. {system_programs.remedy_here(['bwrap'])}")

    if needs_compiler and not shutil.which("cc", path=":".join(_program_folders())):
        conda_forge.install(["cc"], report)


def _program_folders() -> list[str]:
    """Return the directories in which a sandbox finds this machine's programs."""
    return ["/usr/sbin", "/usr/bin", *system_programs.conda_path()]


def run(submission: Path, data: Path, task: Task, environment: Environment) -> Outcome:
    """Run a submission in a new sandbox, on the files in ``data``.

    Raises CommandError if the sandbox cannot be set up.
    """
    seconds = task.seconds + GRACE_SECONDS
    try:
        finished = subprocess.run(
            _command(submission, data, task, environment),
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

    # The sandbox prints one line when it has started, and a second one with the outcome.
    started_line, _, outcome_line = finished.stdout.partition("\n")
    errors = finished.stderr.strip()[-MAX_ERROR_LENGTH:]
    if not started_line:
        raise SandboxUnavailable(f"Cannot create a sandbox for {submission}: {errors}")
    if not outcome_line:
        reason = errors or f"exit code {finished.returncode}"
        return Outcome(f"The sandbox exited unexpectedly: {reason}", seconds, grader_failed=True)
    return Outcome(**json.loads(outcome_line))


def _command(submission: Path, data: Path, task: Task, environment: Environment) -> list[str]:
    """Return the command that creates a sandbox, and runs the grader's code inside it."""
    command = []
    if dispositions.reset_in_child():
        # A preexec_fn would require fork(), which can hang a NumPy call in another thread.
        command += ["env", "--default-signal"]

    bwrap = system_programs.find("bwrap") or "bwrap"
    command += [bwrap, *_isolation_options(task), *_system_folder_options(task)]
    for source, target in _read_only_mounts(submission, data, environment).items():
        command += _mount_options(source, target)
    for name, value in _variables(environment).items():
        command += ["--setenv", name, value]

    if is_rootless():
        command += ["unshare", "--map-root-user"]
        if task.test.needs_hosts:
            command.append("--net")

    command += [sys.executable, "-m", "faultline.course.grader.sandbox"]
    return [*command, environment.python, environment.server]


def _isolation_options(task: Task) -> list[str]:
    """Return the options that give the sandbox its namespaces and privileges."""
    options = ["--die-with-parent", "--new-session", "--hostname", "lab", "--clearenv"]
    options += [f"--unshare-{namespace}" for namespace in ("pid", "net", "ipc", "uts")]
    options += ["--chdir", "/"]  # the working directory may be mounted too, such as /usr/src/app
    options += ["--cap-drop", "ALL"]
    if is_rootless():
        return [*options, "--unshare-user", "--uid", NOBODY, "--gid", NOBODY]

    capabilities = CAPABILITIES + (HOST_CAPABILITIES if task.test.needs_hosts else ())
    for name in capabilities:
        options += ["--cap-add", f"CAP_{name}"]
    return options


def _system_folder_options(task: Task) -> list[str]:
    """Return the options that create the system's directories, and the writable ones."""
    options = []
    for path in (Path("/bin"), Path("/sbin"), Path("/lib"), Path("/lib64")):
        if path.is_symlink():
            options += ["--symlink", str(path.readlink()), str(path)]
        elif path.exists():
            options += ["--ro-bind", str(path), str(path)]

    options += ["--proc", "/proc", "--dev", "/dev", "--dir", "/run", "--dir", "/etc"]
    options += ["--ro-bind-try", "/etc/alternatives", "/etc/alternatives"]  # for iptables
    for folder, mode in WRITABLE_FOLDERS.items():
        options += ["--perms", mode, "--size", str(task.disk), "--tmpfs", folder]
    return options


def _read_only_mounts(submission: Path, data: Path, environment: Environment) -> dict[str, str]:
    """Map each file or directory that the sandbox can read to its path there."""
    mounts = {"/usr": "/usr"}

    # The grader's Python, the submission's Python and the other programs keep their paths.
    paths = [sys.prefix, sys.base_prefix, *_external_package_folders(), *environment.paths]
    if system_programs.conda_path():
        paths.append(system_programs.conda_folder())
    for path in paths:
        if not path.startswith("/usr/"):
            mounts[path] = path

    for path in SHARED:
        mounts[str(PACKAGES / path)] = f"/grader/{path}"
    mounts[str(CODE)] = f"/grader/{PACKAGE_PATH}"
    mounts[str(submission)] = "/submission"
    mounts[str(data)] = "/data"
    if environment.greenlet:
        mounts[environment.greenlet] = "/greenlet"
    return mounts | _bytecode_caches()


def _external_package_folders() -> list[str]:
    """Return the site-packages directories that are outside this Python's own directories.

    After `pip install --user` or `uv run --with`, the grader's dependencies are in one of them.
    """
    folders = []
    for folder in map(Path, sys.path):
        is_internal = folder.is_relative_to(sys.prefix) or folder.is_relative_to(sys.base_prefix)
        if folder.name == "site-packages" and folder.is_dir() and not is_internal:
            folders.append(str(folder.absolute()))
    return folders


def _mount_options(source: str, target: str) -> list[str]:
    """Return the options that mount ``source`` read-only, without any reference solutions."""
    options = []
    parents = Path(target).parents[:-1]  # all but /
    for parent in reversed(parents):
        options += ["--perms", "0755", "--dir", str(parent)]  # the default mode is root-only

    options += ["--ro-bind", source, target]
    for folder in _reference_solutions(source, target):
        options += ["--tmpfs", folder, "--remount-ro", folder]
    return options


def _reference_solutions(source: str, target: str) -> Iterator[str]:
    """Yield the paths at which mounting ``source`` would reveal the labs' reference solutions.

    An installed faultline keeps them in its Python environment, and a checkout may be under /usr.
    """
    mounted = Path(source).resolve()
    for prefix in {"", sys.pycache_prefix or ""}:  # bytecode can be imported too
        labs = Path(f"{prefix}{DATA}/labs").resolve()
        if labs.is_dir() and mounted in labs.parents:
            yield str(target / labs.relative_to(mounted))


def _variables(environment: Environment) -> dict[str, str]:
    """Return the sandbox's environment variables."""
    search_path = [
        f"/grader/{PACKAGE_PATH}/bin",
        str(Path(environment.python).parent),
        str(Path(environment.server).parent),
        *_program_folders(),
        "/run",
    ]
    variables = {
        "HOME": "/home/student",
        "PATH": ":".join(search_path),
        "PYTHONPATH": ":".join(["/grader", *_external_package_folders()]),
        "LANG": "C.UTF-8",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONNODEBUGRANGES": "1",  # shorter tracebacks
        "OPENBLAS_NUM_THREADS": "1",
    }
    if _bytecode_caches():
        variables["PYTHONPYCACHEPREFIX"] = BYTECODE
    return variables


def _bytecode_caches() -> dict[str, str]:
    """Map any bytecode caches under PYTHONPYCACHEPREFIX to their paths in the sandbox.

    Without these caches, every sandbox would have to recompile the grader's dependencies.
    """
    if not sys.pycache_prefix:
        return {}

    caches = {}
    for folder in (sys.prefix, sys.base_prefix):
        cache = f"{sys.pycache_prefix}{folder}"
        if Path(cache).is_dir():
            caches[cache] = f"{BYTECODE}{folder}"
    return caches
