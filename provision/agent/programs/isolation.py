"""Run a command in namespaces that make its host look like a separate machine.

    python -m provision.agent.programs.isolation SETTING... -- COMMAND...

    name=NAME           Set the hostname.
    host=NAME:ADDRESS   Add a line to /etc/hosts. Repeat this for each host.
    sockets=DIR         Mount DIR over /run/postgresql, so that servers can use the same port.
    memory              Use private System V IPC and /dev/shm, freed when the last process exits.
    user=NAME           Prepare for a program that runs as NAME. If root is mapped to an ordinary
                        user, run as that user instead.
    home=DIR            Make DIR that user's home directory in /etc/passwd.

These changes are invisible to other processes, and all other files are still shared with the
machine. If the kernel rejects a step, a warning goes to standard error and the command runs anyway.

This file is also run as a script with `python -I -S`, so it may only import the standard library.
"""

import ctypes
import os
import pwd
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, NoReturn

LIBC = ctypes.CDLL(None, use_errno=True)

# The flags of unshare(2).
CLONE_NEWNS = 1 << 17
CLONE_NEWUTS = 1 << 26
CLONE_NEWIPC = 1 << 27
CLONE_NEWUSER = 1 << 28

# The flags of mount(2) and umount2(2).
MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_BIND = 1 << 12
MS_REC = 1 << 14
MS_SLAVE = 1 << 19
MNT_DETACH = 2

SHARED_MEMORY = "/dev/shm"  # noqa: S108
SOCKETS = "/run/postgresql"
SCRATCH = "/tmp"  # noqa: S108
NSSWITCH = "/etc/nsswitch.conf"
NSCD = "/var/run/nscd"
#: The sources of users and groups that work in a host's network without help from nscd.
LOCAL_SOURCES = {"files", "systemd", "sss"}
#: The UID and GID of the user nobody, which has no rights.
NOBODY = 65534
#: Each network namespace has its own copy of this setting.
FIRST_UNPRIVILEGED_PORT = "/proc/sys/net/ipv4/ip_unprivileged_port_start"
NO_LOW_PORTS = "cannot listen on ports below 1024"
#: The start of each warning. `fab provision` looks for it.
WARNING = "faultline: this program "


class Settings(NamedTuple):
    """The settings from the command line. `addresses` has each host's address by name."""

    hostname: str | None
    addresses: dict[str, str]
    sockets_directory: str | None
    private_memory: bool
    user: str | None
    home: str


class User(NamedTuple):
    uid: int
    gid: int


def main(words: list[str]) -> NoReturn:
    settings, command = parse(words)
    if os.geteuid() == 0:
        isolate(settings)

    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # the command would inherit SIG_IGN from Python
        signal.signal(number, signal.SIG_DFL)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def parse(words: list[str]) -> tuple[Settings, list[str]]:
    """Return the settings and the command in a command line."""
    separator = words.index("--")
    values = {}
    addresses = {}
    for word in words[:separator]:
        key, _, value = word.partition("=")
        if key == "host":
            name, address = value.split(":")
            addresses[name] = address
        else:
            values[key] = value

    settings = Settings(
        hostname=values.get("name"),
        addresses=addresses,
        sockets_directory=values.get("sockets"),
        private_memory="memory" in values,
        user=values.get("user"),
        home=values.get("home", "/"),
    )
    return settings, words[separator + 1 :]


def isolate(settings: Settings) -> None:
    """Move this process into new namespaces, as far as the kernel allows. Requires root."""
    is_program = settings.user is not None
    real_user = _real_user() if is_program else None

    with warn_on_failure("will use the machine's hostname and shared memory"):
        call_libc("unshare", CLONE_NEWNS)
        # Without this, our mounts could propagate to the machine.
        _mount("none", "/", MS_REC | MS_SLAVE)
        _make_private_mounts(settings, real_user or _look_up(settings.user))

    has_own_network = settings.hostname is not None
    if is_program and has_own_network:
        # The setting is read-only in most containers. With real root, launch.py has another way.
        with warn_on_failure(NO_LOW_PORTS) if real_user else suppress(OSError):
            _write(FIRST_UNPRIVILEGED_PORT, "0")

    if real_user:
        with warn_on_failure("will appear to run as root"):
            _become(real_user.uid, real_user.gid)


def _make_private_mounts(settings: Settings, user: User | None) -> None:
    """Apply the settings that need a mount namespace. Each one may fail on its own."""
    if settings.hostname is not None:
        with warn_on_failure("will use the machine's hostname"):
            _set_names(settings.hostname, settings.addresses)
        with warn_on_failure("may be unable to resolve the hosts' names"):
            _prefer_hosts_file()

    if settings.private_memory:
        with warn_on_failure("may leave shared memory behind"):
            call_libc("unshare", CLONE_NEWIPC)
            _mount("tmpfs", SHARED_MEMORY, MS_NOSUID | MS_NODEV, "tmpfs")

    if settings.sockets_directory is not None and os.path.isdir(SOCKETS):
        with warn_on_failure(f"will share {SOCKETS} with other hosts"):
            _mount_sockets(settings.sockets_directory)

    if user:
        with warn_on_failure("will not find its home directory in /etc/passwd"):
            _replace_passwd_entry(user, settings.home)


def _mount_sockets(directory: str) -> None:
    with suppress(FileExistsError):
        os.mkdir(directory)
    os.chmod(directory, 0o1777)  # noqa: S103 - like /tmp
    _mount(directory, SOCKETS, MS_BIND)


def _set_names(hostname: str, addresses: dict[str, str]) -> None:
    """Set the hostname, and make each host's name resolve only to its cluster address."""
    call_libc("unshare", CLONE_NEWUTS)
    call_libc("sethostname", hostname.encode(), ctypes.c_size_t(len(hostname)))

    _mount_over("/etc/hosts", _hosts_file(addresses))
    with suppress(FileNotFoundError):
        _mount_over("/etc/hostname", f"{hostname}\n")


def _hosts_file(addresses: dict[str, str]) -> str:
    """Return the machine's /etc/hosts, with our addresses instead of any others for our hosts."""
    lines = [f"{address} {host}\n" for host, address in addresses.items()]
    for line in _read("/etc/hosts").splitlines():
        entry, _, _comment = line.partition("#")
        words = [word for word in entry.split() if word.lower() not in addresses]
        if len(words) > 1:  # an address and at least one name
            lines.append(" ".join(words) + "\n")
    return "".join(lines)


def _prefer_hosts_file() -> None:
    """Make host name lookups use our private /etc/hosts first.

    Daemons such as nscd, the name service cache, only see the machine's /etc/hosts.
    """
    # If LOCALDOMAIN is set, glibc bypasses nscd for host names, even if nscd starts later.
    os.environ.setdefault("LOCALDOMAIN", "")

    config = _read(NSSWITCH) if os.path.exists(NSSWITCH) else ""
    reordered = _with_hosts_file_first(config)
    if reordered != config:
        _mount_over(NSSWITCH, reordered)

    # Programs such as sudo unset LOCALDOMAIN, so also hide nscd behind an empty directory. This is
    # only safe if users and groups can be looked up without nscd.
    are_accounts_local = _account_sources(config).issubset(LOCAL_SOURCES)
    if os.path.isdir(NSCD) and are_accounts_local:
        _mount("tmpfs", NSCD, MS_RDONLY, "tmpfs")


def _with_hosts_file_first(config: str) -> str:
    """Make "files" the first source on the "hosts:" line of an nsswitch.conf, if it is not."""
    return re.sub(r"(?m)^[ \t]*hosts[ \t]*:(?![ \t]*files\b)", "hosts: files ", config)


def _account_sources(config: str) -> set[str]:
    """Return the sources of users and groups in an nsswitch.conf, such as "files" or "ldap"."""
    entries = re.findall(r"(?m)^\s*(?:passwd|group)\s*:([^#\n]*)", config)
    without_actions = re.sub(r"\[.*?]", " ", " ".join(entries))  # such as [NOTFOUND=return]
    return set(without_actions.split())


def _real_user() -> User | None:
    """Return the real user that root is mapped to in this user namespace.

    Return None unless the namespace maps exactly one user.
    """
    try:
        uid_map = _read("/proc/self/uid_map").split()
        gid_map = _read("/proc/self/gid_map").split()
    except FileNotFoundError:  # this kernel has no user namespaces
        return None

    # Each line of a map has the first ID inside, the first ID outside, and the number of IDs.
    maps_one_user = len(uid_map) == 3 and uid_map[2] == "1"
    if not maps_one_user:
        return None

    _, outside_uid, _ = uid_map
    _, outside_gid, *_ = gid_map
    return User(_nobody_if_root(int(outside_uid)), _nobody_if_root(int(outside_gid)))


def _nobody_if_root(account_id: int) -> int:
    return NOBODY if account_id == 0 else account_id


def _look_up(name: str | None) -> User | None:
    if not name:
        return None
    entry = pwd.getpwnam(name)
    return User(entry.pw_uid, entry.pw_gid)


def _replace_passwd_entry(user: User, home: str) -> None:
    """Give the user an entry with this home directory, because Java and others ignore $HOME."""
    try:
        name = pwd.getpwuid(user.uid).pw_name
    except KeyError:  # a container was started with a numeric UID
        name = f"user{user.uid}"

    entry = f"{name}:x:{user.uid}:{user.gid}::{home}:/bin/sh\n"
    lines = _read("/etc/passwd").splitlines(keepends=True)
    other_entries = [line for line in lines if not line.startswith(f"{name}:")]
    _mount_over("/etc/passwd", "".join([entry, *other_entries]))


def _become(uid: int, gid: int) -> None:
    """Enter a user namespace that maps root to the given UID and GID.

    The underlying kernel IDs do not change, so files keep their owner and root can still signal the
    process from outside.
    """
    call_libc("unshare", CLONE_NEWUSER)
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
        call_libc("umount2", SCRATCH.encode(), MNT_DETACH)


@contextmanager
def warn_on_failure(consequence: str) -> Iterator[None]:
    """Catch an OSError and print a warning instead. `consequence` describes the impact."""
    try:
        yield
    except OSError as error:
        print(f"{WARNING}{consequence}: {error}", file=sys.stderr, flush=True)


def _mount(source: str, target: str, flags: int, kind: str = "none") -> None:
    call_libc("mount", *map(os.fsencode, (source, target, kind)), ctypes.c_ulong(flags), None)


def call_libc(function: str, *arguments: object) -> None:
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
