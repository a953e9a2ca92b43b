"""An ordinary user's own namespaces, in which the user is root and can make hosts.

They have this machine's network and files. Only /run and /var/lib are the user's own, with links to
all else that is there: so no other cluster is in sight, and paths are the same as for root. One
process, the holder, keeps the namespaces. Each command joins them, and the last one ends the holder
if no cluster is left. Hosts' files are in `folder()`.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, flock
from functools import cache
from pathlib import Path
from socket import gethostname

from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import sentence
from provision.reporting.output import sudo_command

#: Seconds to wait for the holder's begin.
HOLDER_SECONDS = 60.0
POLL_SECONDS = 0.01
#: Where this machine's own /run and /var/lib are, inside the user's.
MACHINE = ".machine"
#: The holder's program, in the user's folder; $1 is its process id outside. It runs as the first
#: process of the process namespace, and ignores SIGCHLD, so that the kernel removes orphans that
#: end.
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
NEW = "unshare --user --map-root-user --mount --propagation slave --pid --fork --kill-child"
#: What forbids namespaces: a kernel setting, its value, and the one that allows them.
SETTINGS = (
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),  # Ubuntu 24.04
    ("kernel.unprivileged_userns_clone", "0", "1"),  # older Debian
    ("user.max_user_namespaces", "0", "10000"),
)
PR_SET_PDEATHSIG, PR_SET_DUMPABLE = 1, 4


class NoNamespaces(CommandError):
    """This machine does not let the user make namespaces; the message says what to do."""

    kind = "namespaces"


@cache
def is_only_user() -> bool:
    """Return True if this process is root where no other user exists, as in these namespaces."""
    try:
        lines = Path("/proc/self/uid_map").read_text().splitlines()
    except FileNotFoundError:  # this system has no user namespaces
        return False
    return os.geteuid() == 0 and [line.split()[2] for line in lines] == ["1"]


def hides(name: str) -> bool:
    """Return True if the machine's own /var/lib has this path, which is not the user's."""
    return is_only_user() and Path("/var/lib", MACHINE, name).exists()


def folder() -> Path:
    """Return the folder of the user's hosts on this machine, which a home folder may share with
    others."""
    data = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share"
    return Path(data) / "faultline" / gethostname()


def owner() -> str:
    """Return this user's number on the machine, and a slash; "" for the machine's root."""
    if os.geteuid() != 0:
        return f"{os.geteuid()}/"
    return f"{Path('/proc/self/uid_map').read_text().split()[1]}/" if is_only_user() else ""


def enter_unless_root() -> None:
    if os.geteuid() != 0:
        enter()


def require() -> None:
    """Make the namespaces that `enter_unless_root` needs, if it does. Raises NoNamespaces."""
    if os.geteuid() != 0:
        with _in_use(folder()):
            _holder(folder())


def enter() -> None:
    """Continue this program in the user's own namespaces, as root. Raises NoNamespaces.

    A child continues. This process waits for its end, passes signals on, and exits with its code.
    """
    own = folder()
    with _in_use(own) as lock:
        holder = _holder(own)
        sys.stdout.flush()
        sys.stderr.flush()
        if child := os.fork():
            code = _wait(child)
            _stop_holder_if_unused(own, lock)
            os._exit(code)
        _join(holder)
        is_only_user.cache_clear()
        # An ordinary user's PATH may lack the folders of `ip` and `iptables`.
        os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"


@contextmanager
def _in_use(own: Path) -> Iterator[int]:
    """Mark the namespaces as in use, until the last process that continues from here has ended."""
    while True:
        try:
            (own / "lib").mkdir(parents=True, exist_ok=True)
            (own / "mount").mkdir(exist_ok=True)
        except OSError as error:
            raise NoNamespaces(
                f"Cannot create the data directory {own}: {error.strerror}. Set XDG_DATA_HOME to a"
                " writable directory."
            ) from None
        own.chmod(0o700)
        (own / "lib").chmod(0o755)  # whatever the umask: provision refuses what others may change
        lock = os.open(own, os.O_RDONLY)
        flock(lock, LOCK_SH)
        with suppress(FileNotFoundError):  # the last user has just removed it
            if os.path.samestat(os.fstat(lock), own.stat()):
                break
        os.close(lock)
    try:
        yield lock
    finally:
        os.close(lock)


def _holder(own: Path) -> int:
    """Return the process id of the holder, which is started if there is none."""
    deadline = time.monotonic() + HOLDER_SECONDS
    process: subprocess.Popen[str] | None = None
    with (own / "holder").open("a+") as file:  # the holder has it locked while it lives
        while True:
            if process is None and _try_lock(file.fileno()):
                file.truncate(0)
                process = subprocess.Popen(
                    ["sh", "-c", f'exec {NEW} --mount-proc bash -c "$1" bash $$', "sh", HOLD],
                    cwd=own,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                    text=True,
                    pass_fds=[file.fileno()],
                    start_new_session=True,
                )
            file.seek(0)
            if (written := file.read().strip()) and Path("/proc", written).exists():
                return int(written)
            if process and process.poll() is not None:
                raise _creation_error(process.communicate()[1].strip())
            if time.monotonic() > deadline:
                raise _creation_error(f"Timed out after {HOLDER_SECONDS:g} s.")
            time.sleep(POLL_SECONDS)


def _creation_error(reason: str) -> NoNamespaces:
    return NoNamespaces(
        "Cannot create the user namespace that hosts need to run without root."
        f' {sentence(reason)} {remedy()} Alternatively, set connection = "auto", use SSH hosts,'
        f" or run:\n{sudo_command()}"
    )


def remedy() -> str:
    """Return what lets ordinary users make namespaces on this machine."""
    engine = "Containers often block namespaces. See docs/hosts.md for the flags that allow them."
    return forbidding_setting() or engine


def forbidding_setting() -> str:
    """Return a sentence about a setting that forbids user namespaces; "" if there is none."""
    for name, forbids, allows in SETTINGS:
        with suppress(OSError):
            if Path("/proc/sys", *name.split(".")).read_text().strip() == forbids:
                return (
                    "This machine does not let unprivileged users create namespaces. An"
                    f" administrator can allow it with `sudo sysctl -w {name}={allows}`."
                )
    return ""


def _join(holder: int) -> None:
    """Continue in a child inside the holder's namespaces; this process waits for it and exits."""
    here = os.getcwd()
    libc = ctypes.CDLL(None, use_errno=True)
    names = ("user", "mnt", "pid_for_children")
    for namespace in [os.open(f"/proc/{holder}/ns/{name}", os.O_RDONLY) for name in names]:
        if libc.setns(namespace, 0) != 0:
            reason = os.strerror(ctypes.get_errno())
            raise NoNamespaces(f"Cannot join the namespaces of process {holder}: {reason}")
        os.close(namespace)
    os.chdir(here)
    if child := os.fork():
        os._exit(_wait(child))
    libc.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    libc.prctl(PR_SET_DUMPABLE, 1)  # else the process' own files in /proc are another's


def _wait(child: int) -> int:
    """Wait for a child's end, pass signals on to it, and return its exit code as a shell does."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: os.kill(child, received))
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the child itself
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return code if code >= 0 else 128 - code


def _stop_holder_if_unused(own: Path, lock: int) -> None:
    """End the holder, and remove its files, if no cluster and no other command is left."""
    if (own / "lib/faultline").exists() or not _try_lock(lock):
        return
    with (own / "holder").open("a+") as file:
        if not _try_lock(file.fileno()):
            file.seek(0)
            os.kill(int(file.read()), signal.SIGKILL)
            flock(file, LOCK_EX)
    for path in (own / "lib").iterdir():
        if path.is_symlink():
            path.unlink()
    (own / "holder").unlink()
    for path in (own / "lib" / MACHINE, own / "lib", own / "mount", own, own.parent):
        with suppress(OSError):  # texts that quickstart has unpacked stay
            path.rmdir()


def _try_lock(file: int) -> bool:
    """Lock a file; return False while another process has it locked."""
    try:
        flock(file, LOCK_EX | LOCK_NB)
    except BlockingIOError:
        return False
    return True
