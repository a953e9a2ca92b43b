"""Rootless mode, which lets an unprivileged user create hosts.

The user acts as root inside a private set of namespaces. These share the machine's network and
files, except that /run and /var/lib are private directories with symlinks to the original contents.
This hides other users' clusters and lets the hosts use the same paths as they would under root. The
hosts' files are stored in `folder()`.

A background process, called the holder, keeps the namespaces alive so that each command can join
them. If no clusters remain, the last command stops the holder as it exits.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import cache
from pathlib import Path
from socket import gethostname
from typing import IO, NamedTuple

from cgroups import dispositions, scopes
from faultline_common.files import file_locks
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.output import sudo_command
from faultline_common.waiting import attempts
from faultline_common.wording import sentence

#: How long to wait for the holder to start, in seconds.
HOLDER_SECONDS = 60.0
POLL_SECONDS = 0.01
#: The subdirectory of the private /run and /var/lib where the original is mounted.
MACHINE = ".machine"
#: The file that iptables-legacy locks while it runs.
IPTABLES_LOCK = Path("/run/xtables.lock")
#: The holder's script, which runs in the user's data directory. $1 is its PID outside the
#: namespace. It runs as PID 1 and ignores SIGCHLD, so that the kernel reaps orphaned processes.
HOLD = f"""
set -e
own() {{ # FOLDER, then the options to mount another in its place
    folder=$1
    shift
    mount -n --rbind "$folder" mount
    mount -n "$@" "$folder"
    mkdir -p "$folder/{MACHINE}"
    mount -n --move mount "$folder/{MACHINE}"
    for path in "$folder"/{MACHINE}/*; do
        case $path in */netns | */lock | */faultline*) ;; *) ln -sfn "$path" "$folder" ;; esac
    done
}}
own /run -t tmpfs -o mode=755 tmpfs
mkdir /run/netns /run/lock
own /var/lib --bind lib
trap '' CHLD
echo "$1" >holder
cd /
exec sleep infinity 2>/dev/null
"""
UNSHARE = "unshare --user --map-root-user --mount --propagation slave --pid --fork --kill-child"
#: Waits until its input is closed, and then runs the script in $1 in new namespaces. That script
#: gets this shell's PID as its own $1.
LAUNCH = f'read -r _; exec {UNSHARE} --mount-proc bash -c "$1" bash $$'
#: Options of prctl(2).
PR_SET_PDEATHSIG = 1
PR_SET_DUMPABLE = 4
#: A shell adds this to the number of the signal that killed a command, to get its exit code.
KILLED_BY_SIGNAL = 128


class Sysctl(NamedTuple):
    """A kernel setting, with a value that forbids user namespaces and one that allows them."""

    name: str
    forbids: str
    allows: str


SETTINGS = (
    Sysctl("kernel.apparmor_restrict_unprivileged_userns", forbids="1", allows="0"),  # Ubuntu 24.04
    Sysctl("kernel.unprivileged_userns_clone", forbids="0", allows="1"),  # older Debian
    Sysctl("user.max_user_namespaces", forbids="0", allows="10000"),
)


class NoNamespaces(CommandError):
    """User namespaces cannot be created or joined on this machine."""

    kind = "namespaces"


@cache
def is_only_user() -> bool:
    """Return True if this process is root in a user namespace that maps only one user."""
    try:
        lines = Path("/proc/self/uid_map").read_text().splitlines()
    except FileNotFoundError:  # this system has no user namespaces
        return False

    # Each line maps a range of user IDs: its start inside, its start outside, and its length.
    lengths = [length for _inside, _outside, length in map(str.split, lines)]
    return os.geteuid() == 0 and lengths == ["1"]


def hides(name: str) -> bool:
    """Return True if `name` exists in the machine's /var/lib but is hidden by rootless mode."""
    return is_only_user() and Path("/var/lib", MACHINE, name).exists()


def on_machine(path: str) -> str:
    """Return the location of one of the machine's paths under /var/lib, which we may be hiding."""
    original = Path("/var/lib", MACHINE)
    if is_only_user() and original.exists():
        return str(original / Path(path).relative_to("/var/lib"))
    return path


def folder() -> Path:
    """Return the directory that stores this user's hosts.

    The path includes the hostname, because a home directory may be shared between machines.
    """
    if data := os.environ.get("XDG_DATA_HOME"):
        return Path(data) / "faultline" / gethostname()
    return default_folder(Path.home())


def default_folder(home: Path) -> Path:
    """Return the `folder()` of the user with this home directory, unless XDG_DATA_HOME is set."""
    return home / ".local/share/faultline" / gethostname()


def owner() -> str:
    """Return a prefix that identifies the real user, such as "1000/", or "" for root."""
    if os.geteuid() != 0:
        return f"{os.geteuid()}/"
    if not is_only_user():
        return ""

    _inside, real_uid, *_ = Path("/proc/self/uid_map").read_text().split()
    return f"{real_uid}/"


def enter_unless_root(cluster: str = "rootless") -> None:
    if os.geteuid() != 0:
        enter(cluster)


def require() -> None:
    """Create the namespaces for rootless mode, unless running as root.

    Raises NoNamespaces if the namespaces cannot be created on this machine.
    """
    if os.geteuid() != 0:
        with _in_use(folder()):
            _holder(folder())


def enter(cluster: str = "rootless") -> None:
    """Enter the namespaces for rootless mode and become root inside them.

    This forks and returns only in the child. The parent forwards signals, waits for the child and
    exits with the same code. The child's systemd scope, if any, is named after `cluster`.

    Raises NoNamespaces if the namespaces cannot be created or joined.
    """
    data = folder()
    with _in_use(data) as lock:
        holder = _holder(data)

        sys.stdout.flush()  # or the child would inherit the buffered output
        sys.stderr.flush()
        # The parent stays outside the namespaces, to clean up after the command.
        if child := _fork_without_debugger():
            exit_code = _wait(child)
            _stop_holder_if_unused(data, lock)
            os._exit(exit_code)

        # Leave the login session now, so that the daemons we start survive a logout. They cannot do
        # it themselves, because systemd does not know the PIDs in the namespace.
        scopes.leave_login(os.getpid(), cluster, "command")
        _join(holder)
        _act_as_root()


def _fork_without_debugger() -> int:
    """Like `os.fork`, but keep debugpy from starting its threads in the child.

    A process with several threads cannot join a user namespace. debugpy gets here if a test that is
    being debugged runs the `faultline` command.
    """
    unfollowed = getattr(sys.modules.get("pydevd"), "skip_subprocess_arg_patch", nullcontext)
    with unfollowed():
        child = os.fork()

    if child == 0 and "pydevd" in sys.modules:
        sys.settrace(None)  # without those threads, the child could stop but never resume
    return child


def _act_as_root() -> None:
    """Adjust this process, which has just joined the namespaces, to being their root user."""
    is_only_user.cache_clear()
    # Only root can open the machine's lock file. Without the link, iptables creates a new one.
    if IPTABLES_LOCK.is_symlink():
        IPTABLES_LOCK.unlink(missing_ok=True)
    # A regular user's PATH may not include `ip` and `iptables`.
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"


@contextmanager
def _in_use(data: Path) -> Iterator[int]:
    """Hold a shared lock that marks the namespaces as in use. Forked children inherit it."""
    lock = _lock_data_folder(data)
    try:
        yield lock
    finally:
        os.close(lock)


def _lock_data_folder(data: Path) -> int:
    """Create the data directory if necessary, and return a descriptor with a shared lock on it."""
    while True:
        _create_data_folder(data)
        lock = os.open(data, os.O_RDONLY)
        file_locks.lock(lock, shared=True)

        # While we waited for the lock, another command may have removed the directory.
        with suppress(FileNotFoundError):
            if os.path.samestat(os.fstat(lock), data.stat()):
                return lock
        os.close(lock)


def _create_data_folder(data: Path) -> None:
    try:
        (data / "lib").mkdir(parents=True, exist_ok=True)
        (data / "mount").mkdir(exist_ok=True)
    except OSError as error:
        raise NoNamespaces(
            f"Cannot create the data directory {data}: {error.strerror}. Set XDG_DATA_HOME to a"
            " writable directory."
        ) from None

    data.chmod(0o700)
    # Override the umask, because provisioning rejects directories that others can write to.
    (data / "lib").chmod(0o755)


def _holder(data: Path) -> int:
    """Return the PID of the holder, the process that keeps the namespaces alive.

    A new holder is started if none is running. A holder keeps its PID file locked for as long as it
    lives, but only writes its PID there once it is ready.
    """
    new_holder: subprocess.Popen[str] | None = None
    with (data / "holder").open("a+") as pid_file:
        for _ in attempts(HOLDER_SECONDS, POLL_SECONDS):
            # If the lock is free, no holder is running or starting.
            if new_holder is None and file_locks.try_lock(pid_file.fileno()):
                pid_file.truncate(0)
                new_holder = _start_holder(data, pid_file.fileno())

            if pid := _running_pid(pid_file):
                return pid

            if new_holder and new_holder.poll() is not None:  # it exited before it was ready
                _, errors = new_holder.communicate()
                raise _creation_error(errors.strip())
    raise _creation_error(f"Timed out after {HOLDER_SECONDS:g} s.")


def _running_pid(pid_file: IO[str]) -> int | None:
    """Return the PID in a file, or None if the file is empty or that process has exited."""
    pid_file.seek(0)
    pid = pid_file.read().strip()
    if pid and Path("/proc", pid).exists():
        return int(pid)
    return None


def _start_holder(data: Path, lock: int) -> subprocess.Popen[str]:
    """Start the holder in new namespaces, outside our login session. It inherits `lock`."""
    process = subprocess.Popen(
        ["sh", "-c", LAUNCH, "sh", HOLD],
        cwd=data,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        pass_fds=[lock],
        start_new_session=True,
        preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
    )

    # The shell waits until its input is closed, so we can move it before it has any children.
    assert process.stdin  # noqa: S101 - narrows the type
    with process.stdin:
        scopes.leave_login(process.pid, "namespaces")
    process.stdin = None  # or communicate() would try to flush it
    return process


def _creation_error(reason: str) -> NoNamespaces:
    return NoNamespaces(
        "Cannot create the user namespace that is required to run without root."
        f' {sentence(reason)} {remedy()} Alternatively, set connection = "auto", use SSH hosts,'
        f" or run:\n{sudo_command()}"
    )


def remedy() -> str:
    """Return advice on enabling unprivileged user namespaces on this machine."""
    if advice := forbidding_setting():
        return advice
    return "Containers often block namespaces. See docs/how-to/hosts.md for the required flags."


def forbidding_setting() -> str:
    """Describe the sysctl that blocks user namespaces, or return "" if there is none."""
    for name, forbids, allows in SETTINGS:
        path = Path("/proc/sys", name.replace(".", "/"))
        with suppress(OSError):  # this kernel does not have the setting
            if path.read_text().strip() == forbids:
                return (
                    "This machine does not let unprivileged users create namespaces. An"
                    f" administrator can allow it with `sudo sysctl -w {name}={allows}`."
                )
    return ""


def _join(holder: int) -> None:
    """Join the namespaces of the process `holder`, then fork. Only the child returns."""
    working_directory = os.getcwd()
    libc = ctypes.CDLL(None, use_errno=True)

    # Open all of them first, because joining the mount namespace gives us another /proc.
    names = ("user", "mnt", "pid_for_children")
    namespaces = [os.open(f"/proc/{holder}/ns/{name}", os.O_RDONLY) for name in names]
    for namespace in namespaces:
        if libc.setns(namespace, 0) != 0:
            reason = os.strerror(ctypes.get_errno())
            raise NoNamespaces(f"Cannot join the namespaces of process {holder}: {reason}")
        os.close(namespace)
    os.chdir(working_directory)

    # A process stays in its PID namespace. Only its children enter the one that it has joined.
    if child := _fork_without_debugger():
        os._exit(_wait(child))

    libc.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)  # do not outlive the parent
    libc.prctl(PR_SET_DUMPABLE, 1)  # otherwise we would not own our files in /proc


def _wait(child: int) -> int:
    """Wait for a child while forwarding signals to it, and return a shell-style exit code."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: os.kill(child, received))
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the child receives Ctrl-C directly

    _, status = os.waitpid(child, 0)
    if os.WIFSIGNALED(status):
        return KILLED_BY_SIGNAL + os.WTERMSIG(status)
    return os.WEXITSTATUS(status)


def _stop_holder_if_unused(data: Path, lock: int) -> None:
    """Stop the process that keeps the user's namespaces alive, and remove its files.

    Do nothing if a cluster or another command is still using the namespaces.
    """
    has_clusters = (data / "lib/faultline").exists()
    if has_clusters or not file_locks.try_lock(lock):
        return

    _kill_holder(data)
    _remove_holder_files(data)


def _kill_holder(data: Path) -> None:
    with (data / "holder").open("a+") as pid_file:
        is_alive = not file_locks.try_lock(pid_file.fileno())
        if is_alive:
            pid_file.seek(0)
            os.kill(int(pid_file.read()), signal.SIGKILL)
            file_locks.lock(pid_file.fileno())  # wait for it to exit


def _remove_holder_files(data: Path) -> None:
    for path in (data / "lib").iterdir():
        if path.is_symlink():
            path.unlink()
    (data / "holder").unlink()

    for path in (data / "lib" / MACHINE, data / "lib", data / "mount", data, data.parent):
        with suppress(OSError):  # keep any sample data that quickstart unpacked
            path.rmdir()
