"""Run a submission in a bubblewrap sandbox with its own processes, network, users and files.

The sandbox has read-only access to this machine's programs and the input data. Anything it writes
goes to a tmpfs and is discarded afterwards.

An ordinary user's sandbox has two nested user namespaces. The outer one owns the mounts, and the
grader is root only in the inner one. A submission that took over the grader could therefore not
make a mount writable.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from faultline.course.grader import run_process
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.sandbox import paths
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from faultline.course.grader.sandbox.user_processes import is_rootless
from provision import sandbox_requirements, system_programs
from provision.sandbox_requirements import Obstacle
from provision.software import conda_forge
from provision.software.cache import DATA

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
    str(paths.HOME): "0755",
    str(paths.REDIS): "0755",
    str(paths.TMP): "1777",
    "/dev/shm": "1777",  # noqa: S108 - inside the sandbox
}


def set_up(report: Callable[[str], None]) -> Obstacle | None:
    """Install bubblewrap if it is missing or too old, and say why there can be no sandbox, if so.

    ``report`` receives each line of progress.
    """
    if obstacle := sandbox_requirements.namespace_obstacle():
        return obstacle

    if not sandbox_requirements.find_bubblewrap():
        conda_forge.install(["bwrap"], report)
    if bwrap := sandbox_requirements.find_bubblewrap():
        return sandbox_requirements.bubblewrap_obstacle(bwrap)

    return Obstacle(
        "The sandbox requires bubblewrap 0.7 or later, which could not be installed.",
        "Put a recent bwrap on your PATH.",
    )


def run(submission: Path, data: Path, task: Task, environment: Environment) -> Outcome:
    """Run a submission in a new sandbox, on the files in ``data``.

    Raises CommandError if the sandbox cannot be set up.
    """
    bwrap = sandbox_requirements.find_bubblewrap() or "bwrap"
    command = [bwrap, *_isolation_options(task), *_system_folder_options(task)]
    for source, target in _read_only_mounts(submission, data, environment).items():
        command += _mount_options(source, target)

    variables = run_process.variables(environment)
    if _bytecode_caches():
        variables["PYTHONPYCACHEPREFIX"] = BYTECODE
    for name, value in variables.items():
        command += ["--setenv", name, value]

    if is_rootless():
        command += ["unshare", "--map-root-user"]
        if task.test.needs_hosts:
            command.append("--net")
    return run_process.perform([*command, *run_process.command(environment)], task)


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
    options = [*sandbox_requirements.system_mount_options(), "--dir", "/run", "--dir", "/etc"]
    options += ["--ro-bind-try", "/etc/alternatives", "/etc/alternatives"]  # for iptables
    for folder, mode in WRITABLE_FOLDERS.items():
        options += ["--perms", mode, "--size", str(task.disk), "--tmpfs", folder]
    return options


def _read_only_mounts(submission: Path, data: Path, environment: Environment) -> dict[str, str]:
    """Map each file or directory that the sandbox can read to its path there."""
    mounts = {"/usr": "/usr"}

    # The grader's Python, the submission's Python and the other programs keep their paths.
    programs = [sys.prefix, sys.base_prefix, *run_process.external_package_folders()]
    programs += environment.paths
    if system_programs.conda_path():
        programs.append(system_programs.conda_folder())
    for path in programs:
        if not path.startswith("/usr/"):
            mounts[path] = path

    for source, target in run_process.code_files().items():
        mounts[str(source)] = str(target)
    mounts[str(submission)] = str(paths.SUBMISSION)
    mounts[str(data)] = str(paths.DATA)
    if environment.greenlet:
        mounts[environment.greenlet] = str(paths.GREENLET)
    return mounts | _bytecode_caches()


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
