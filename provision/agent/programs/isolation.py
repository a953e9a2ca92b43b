"""Run a command in namespaces that give it its host's view of this machine.

    python -m provision.agent.programs.isolation SETTING... -- COMMAND...

    name=NAME           its hostname
    host=NAME:ADDRESS   a line of its /etc/hosts; once for each host
    sockets=FOLDER      replaces /run/postgresql, where servers with the same port would collide
    memory              its own System V IPC and /dev/shm, which end with its last process
    user                where root is an ordinary user of the machine, it is that user again

No other process sees these changes, and all other files stay the machine's. If the kernel refuses a
step, a line on standard error says so, and the command runs all the same.
"""

import ctypes
import os
import pwd
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC, CLONE_NEWUSER = 1 << 17, 1 << 26, 1 << 27, 1 << 28
MS_NOSUID, MS_NODEV, MS_BIND, MS_REC, MS_SLAVE = 2, 4, 1 << 12, 1 << 14, 1 << 19
MNT_DETACH = 2
SHARED_MEMORY, SOCKETS, SCRATCH = "/dev/shm", "/run/postgresql", "/tmp"  # noqa: S108
#: The user and group of a program whose root stands for the machine's root.
NOBODY = 65534


def main(words: list[str]) -> NoReturn:
    end = words.index("--")
    pairs = [word.partition("=")[::2] for word in words[:end]]
    settings, command = dict(pairs), words[end + 1 :]
    hosts = dict(value.split(":") for key, value in pairs if key == "host")
    if os.geteuid() == 0:
        _change_view(settings, hosts)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and so would the command
        signal.signal(number, signal.SIG_DFL)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def _change_view(settings: dict[str, str], hosts: dict[str, str]) -> None:
    user = _real_user() if "user" in settings else None
    with _otherwise("will use the machine's hostname and shared memory"):
        _call("unshare", CLONE_NEWNS)
        # Without this, our mounts could propagate to the machine.
        _mount("none", "/", MS_REC | MS_SLAVE)
        if "name" in settings:
            with _otherwise("will use the machine's hostname"):
                _set_names(settings["name"], hosts)
        if "memory" in settings:
            with _otherwise("may leave shared memory behind"):
                _call("unshare", CLONE_NEWIPC)
                _mount("tmpfs", SHARED_MEMORY, MS_NOSUID | MS_NODEV, "tmpfs")
        if "sockets" in settings and os.path.isdir(SOCKETS):
            with _otherwise(f"will share {SOCKETS} with other hosts"):
                with suppress(FileExistsError):
                    os.mkdir(settings["sockets"])
                os.chmod(settings["sockets"], 0o1777)  # noqa: S103 - as /tmp
                _mount(settings["sockets"], SOCKETS, MS_BIND)
        if user:
            with _otherwise("has no entry in /etc/passwd"):
                _add_to_passwd(*user)
    if user:
        if "name" in settings:  # then the network is the host's own
            with _otherwise("cannot listen on ports below 1024"):
                _write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")
        with _otherwise("will appear to run as root"):
            _become(*user)


def _set_names(name: str, hosts: dict[str, str]) -> None:
    """Set the hostname, and have each host's name resolve to its address and to no other."""
    _call("unshare", CLONE_NEWUTS)
    _call("sethostname", name.encode(), ctypes.c_size_t(len(name)))
    lines = [f"{address} {host}" for host, address in hosts.items()]
    for line in _read("/etc/hosts").splitlines():
        kept = [word for word in line.partition("#")[0].split() if word.lower() not in hosts]
        if len(kept) > 1:
            lines.append(" ".join(kept))
    _cover("/etc/hosts", "\n".join([*lines, ""]))
    with suppress(FileNotFoundError):
        _cover("/etc/hostname", f"{name}\n")


def _real_user() -> tuple[int, int] | None:
    """Return the user and group that root stands for, if no other user exists in this namespace."""
    try:
        users, groups = (_read(f"/proc/self/{kind}_map").split() for kind in ("uid", "gid"))
    except FileNotFoundError:  # this kernel has no user namespaces
        return None
    return (int(users[1]) or NOBODY, int(groups[1]) or NOBODY) if users[2:] == ["1"] else None


def _add_to_passwd(uid: int, gid: int) -> None:
    """Give a user an entry who has none, as in a container that was started with a number."""
    try:
        pwd.getpwuid(uid)
    except KeyError:
        _cover("/etc/passwd", f"user{uid}:x:{uid}:{gid}::/:/bin/sh\n{_read('/etc/passwd')}")


def _become(uid: int, gid: int) -> None:
    """Enter a user namespace in which root has these ids. The kernel's own ids stay the same, so
    files keep their owner, and root outside can still send signals."""
    _call("unshare", CLONE_NEWUSER)
    _write("/proc/self/setgroups", "deny")
    _write("/proc/self/uid_map", f"{uid} 0 1")
    _write("/proc/self/gid_map", f"{gid} 0 1")


def _cover(path: str, text: str) -> None:
    """Mount a file with this text over another. It is in a tmpfs that only this mount keeps."""
    _mount("tmpfs", SCRATCH, 0, "tmpfs")
    try:
        _write(f"{SCRATCH}/file", text)
        os.chmod(f"{SCRATCH}/file", 0o644)
        _mount(f"{SCRATCH}/file", path, MS_BIND)
    finally:
        _call("umount2", SCRATCH.encode(), MNT_DETACH)


@contextmanager
def _otherwise(consequence: str) -> Iterator[None]:
    """Leave the block at a step that the kernel refuses, and print the consequence."""
    try:
        yield
    except OSError as error:
        print(f"faultline: this program {consequence}: {error}", file=sys.stderr, flush=True)


def _mount(source: str, target: str, flags: int, kind: str = "none") -> None:
    _call("mount", *map(os.fsencode, (source, target, kind)), ctypes.c_ulong(flags), None)


def _call(function: str, *arguments: object) -> None:
    """Call a function of the C library. Raises OSError."""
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
