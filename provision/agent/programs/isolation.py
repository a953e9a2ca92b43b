"""Run a command in namespaces that make its host look like a separate machine.

    python -m provision.agent.programs.isolation SETTING... -- COMMAND...

    name=NAME           Set the hostname.
    host=NAME:ADDRESS   Add a line to /etc/hosts. Repeat this for each host.
    sockets=DIR         Mount DIR over /run/postgresql, so that servers can use the same port.
    memory              Use private System V IPC and /dev/shm, freed when the last process exits.
    user                If root is mapped to an ordinary user, run as that user instead.

These changes are invisible to other processes, and all other files are still shared with the
machine. If the kernel rejects a step, a warning goes to standard error and the command runs anyway.
"""

import ctypes
import os
import pwd
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC, CLONE_NEWUSER = 1 << 17, 1 << 26, 1 << 27, 1 << 28
MS_NOSUID, MS_NODEV, MS_BIND, MS_REC, MS_SLAVE = 2, 4, 1 << 12, 1 << 14, 1 << 19
MS_RDONLY, MNT_DETACH = 1, 2
SHARED_MEMORY, SOCKETS, SCRATCH = "/dev/shm", "/run/postgresql", "/tmp"  # noqa: S108
NSSWITCH, NSCD = "/etc/nsswitch.conf", "/var/run/nscd"
#: The sources of users and groups that work in a host's network without help from nscd.
LOCAL_SOURCES = {"files", "systemd", "sss"}
#: The UID and GID to use if the namespace's root is mapped to the real root.
NOBODY = 65534
#: The start of each warning. `fab provision` looks for it.
WARNING = "faultline: this program "


def main(words: list[str]) -> NoReturn:
    end = words.index("--")
    pairs = [word.partition("=")[::2] for word in words[:end]]
    settings, command = dict(pairs), words[end + 1 :]
    hosts = dict(value.split(":") for key, value in pairs if key == "host")
    if os.geteuid() == 0:
        _isolate(settings, hosts)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # the command would inherit SIG_IGN from Python
        signal.signal(number, signal.SIG_DFL)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def _isolate(settings: dict[str, str], hosts: dict[str, str]) -> None:
    user = _real_user() if "user" in settings else None
    with _warn_on_failure("will use the machine's hostname and shared memory"):
        _call("unshare", CLONE_NEWNS)
        # Without this, our mounts could propagate to the machine.
        _mount("none", "/", MS_REC | MS_SLAVE)
        if "name" in settings:
            with _warn_on_failure("will use the machine's hostname"):
                _set_names(settings["name"], hosts)
            with _warn_on_failure("may be unable to resolve the hosts' names"):
                _prefer_hosts_file()
        if "memory" in settings:
            with _warn_on_failure("may leave shared memory behind"):
                _call("unshare", CLONE_NEWIPC)
                _mount("tmpfs", SHARED_MEMORY, MS_NOSUID | MS_NODEV, "tmpfs")
        if "sockets" in settings and os.path.isdir(SOCKETS):
            with _warn_on_failure(f"will share {SOCKETS} with other hosts"):
                with suppress(FileExistsError):
                    os.mkdir(settings["sockets"])
                os.chmod(settings["sockets"], 0o1777)  # noqa: S103 - like /tmp
                _mount(settings["sockets"], SOCKETS, MS_BIND)
        if user:
            with _warn_on_failure("has no entry in /etc/passwd"):
                _add_to_passwd(*user)
    if user:
        if "name" in settings:  # implies that the host has its own network namespace
            with _warn_on_failure("cannot listen on ports below 1024"):
                _write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")
        with _warn_on_failure("will appear to run as root"):
            _become(*user)


def _set_names(name: str, hosts: dict[str, str]) -> None:
    """Set the hostname, and make each host's name resolve only to its cluster address."""
    _call("unshare", CLONE_NEWUTS)
    _call("sethostname", name.encode(), ctypes.c_size_t(len(name)))
    lines = [f"{address} {host}" for host, address in hosts.items()]
    for line in _read("/etc/hosts").splitlines():
        kept = [word for word in line.partition("#")[0].split() if word.lower() not in hosts]
        if len(kept) > 1:
            lines.append(" ".join(kept))
    _mount_over("/etc/hosts", "\n".join([*lines, ""]))
    with suppress(FileNotFoundError):
        _mount_over("/etc/hostname", f"{name}\n")


def _prefer_hosts_file() -> None:
    """Look up names in our /etc/hosts before asking daemons, which only see the machine's file."""
    # If this variable is set, glibc bypasses nscd for host names, even if nscd starts later.
    os.environ.setdefault("LOCALDOMAIN", "")
    config = _read(NSSWITCH) if os.path.exists(NSSWITCH) else ""
    reordered = re.sub(r"(?m)^[ \t]*hosts[ \t]*:(?![ \t]*files\b)", "hosts: files ", config)
    if reordered != config:
        _mount_over(NSSWITCH, reordered)
    # Programs such as sudo drop the variable, so also hide nscd unless user lookups may need it.
    sources = " ".join(re.findall(r"(?m)^\s*(?:passwd|group)\s*:([^#\n]*)", config))
    if os.path.isdir(NSCD) and LOCAL_SOURCES.issuperset(re.sub(r"\[.*?]", " ", sources).split()):
        _mount("tmpfs", NSCD, MS_RDONLY, "tmpfs")


def _real_user() -> tuple[int, int] | None:
    """Return the real UID and GID that root is mapped to in this user namespace.

    Return None unless the namespace maps exactly one user.
    """
    try:
        users, groups = (_read(f"/proc/self/{kind}_map").split() for kind in ("uid", "gid"))
    except FileNotFoundError:  # this kernel has no user namespaces
        return None
    return (int(users[1]) or NOBODY, int(groups[1]) or NOBODY) if users[2:] == ["1"] else None


def _add_to_passwd(uid: int, gid: int) -> None:
    """Add an entry for the user to /etc/passwd if there is none.

    The entry can be missing in a container that was started with a numeric UID.
    """
    try:
        pwd.getpwuid(uid)
    except KeyError:
        _mount_over("/etc/passwd", f"user{uid}:x:{uid}:{gid}::/:/bin/sh\n{_read('/etc/passwd')}")


def _become(uid: int, gid: int) -> None:
    """Enter a user namespace that maps root to the given UID and GID.

    The underlying kernel IDs do not change, so files keep their owner and root can still signal the
    process from outside.
    """
    _call("unshare", CLONE_NEWUSER)
    _write("/proc/self/setgroups", "deny")
    _write("/proc/self/uid_map", f"{uid} 0 1")
    _write("/proc/self/gid_map", f"{gid} 0 1")


def _mount_over(path: str, text: str) -> None:
    """Bind-mount a file containing `text` over `path`.

    The file lives in a tmpfs that is freed when the mount goes away.
    """
    _mount("tmpfs", SCRATCH, 0, "tmpfs")
    try:
        _write(f"{SCRATCH}/file", text)
        os.chmod(f"{SCRATCH}/file", 0o644)
        _mount(f"{SCRATCH}/file", path, MS_BIND)
    finally:
        _call("umount2", SCRATCH.encode(), MNT_DETACH)


@contextmanager
def _warn_on_failure(consequence: str) -> Iterator[None]:
    """Catch an OSError and print a warning instead. `consequence` describes the impact."""
    try:
        yield
    except OSError as error:
        print(f"{WARNING}{consequence}: {error}", file=sys.stderr, flush=True)


def _mount(source: str, target: str, flags: int, kind: str = "none") -> None:
    _call("mount", *map(os.fsencode, (source, target, kind)), ctypes.c_ulong(flags), None)


def _call(function: str, *arguments: object) -> None:
    """Call a libc function. Raises OSError if it fails."""
    if getattr(LIBC, function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), function)


def _read(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.read())


def _write(path: str, text: str) -> None:
    with open(path, "wb") as file:
        file.write(os.fsencode(text))


if __name__ == "__main__":
    main(sys.argv[1:])
