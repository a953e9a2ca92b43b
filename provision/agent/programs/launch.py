"""Run a command as one of the user's programs, under the same conditions on every kind of host.

    python -m provision.agent.programs.launch SETTING... -- COMMAND...

The settings are those of isolation.py. A program, its `init` command, its readiness check and the
commands of its faults all start here, so that they do not depend on who started supervisord or how
they logged in.
"""

import ctypes
import os
import pwd
import resource
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from cgroups import dispositions
from cgroups.privileges import drop_root
from provision.agent.programs import isolation

#: The variables that a program inherits. provision/connect/contract.py sets these three, and
#: terminate.py recognizes a host's processes by supervisord's.
INHERITED_VARIABLES = ("PATH", "LANG", "FAULTLINE_TIMEOUT_SCALE")
SUPERVISORD_PREFIX = "SUPERVISOR_"
UMASK = 0o022
#: What servers commonly ask for. The usual soft limit of 1,024 is too low for many databases.
OPEN_FILES = 65536

# See prctl(2) and capset(2).
PR_SET_KEEPCAPS = 8
PR_CAP_AMBIENT = 47
PR_CAP_AMBIENT_RAISE = 2
CAP_NET_BIND_SERVICE = 10
CAPABILITY_VERSION = 0x20080522


def main(words: list[str]) -> NoReturn:
    settings, command = isolation.parse(words)
    enter(settings)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def enter(settings: isolation.Settings) -> None:
    """Give this process a program's namespaces, limits and user."""
    _forget_login_variables()
    os.umask(UMASK)
    _raise_open_file_limit()
    _allow_reopening_pipes()

    if os.geteuid() == 0:
        isolation.isolate(settings)
    if os.geteuid() == 0:  # without root, isolating has already switched to the real user
        _switch_user(settings.user or "root")
    _export_user_name()
    dispositions.reset()


def _forget_login_variables() -> None:
    """Remove what an SSH login, sudo or systemd has added, such as a proxy or root's name."""
    for name in list(os.environ):
        if name not in INHERITED_VARIABLES and not name.startswith(SUPERVISORD_PREFIX):
            del os.environ[name]


def _raise_open_file_limit() -> None:
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft_limit < OPEN_FILES:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(OPEN_FILES, hard_limit), hard_limit))


def _allow_reopening_pipes() -> None:
    """Let the program's user open root's pipes again, by names such as /dev/stderr.

    Other users still cannot reach such a pipe, because it has no path of its own.
    """
    for descriptor in (0, 1, 2):
        with suppress(OSError):  # it is closed, or belongs to another user
            if os.readlink(f"/proc/self/fd/{descriptor}").startswith("pipe:"):
                os.fchmod(descriptor, 0o666)


def _switch_user(user: str) -> None:
    """Give up root's privileges, apart from listening on ports below 1024.

    A host with its own network namespace has no privileged ports, so it needs no exception.
    """
    needs_capability = user != "root" and first_unprivileged_port() > 0
    if needs_capability:
        _prctl(PR_SET_KEEPCAPS, 1)  # only lasts until exec
    drop_root(user, spare_gid=isolation.NOBODY)  # see copied_files.py for the reason

    if needs_capability:
        with isolation.warn_on_failure(isolation.NO_LOW_PORTS):
            _keep_only(CAP_NET_BIND_SERVICE)


def first_unprivileged_port() -> int:
    """Return the lowest port on which any user can listen, in this network namespace."""
    try:
        return int(Path(isolation.FIRST_UNPRIVILEGED_PORT).read_text())
    except OSError:  # this kernel does not have the setting
        return 1024


def _keep_only(capability: int) -> None:
    """Drop all other capabilities, and make this one ambient so that it survives exec."""
    mask = 1 << capability
    header = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, os.getpid())
    # The effective, permitted and inheritable sets, first for capabilities 0 to 31, then the rest.
    sets = (ctypes.c_uint32 * 6)(mask, mask, mask, 0, 0, 0)
    isolation.call_libc("capset", header, sets)
    _prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, capability)


def _prctl(option: int, first: int, second: int = 0) -> None:
    arguments = [ctypes.c_ulong(value) for value in (first, second, 0, 0)]
    isolation.call_libc("prctl", option, *arguments)


def _export_user_name() -> None:
    try:
        name = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # a container was started with a numeric UID
        return
    os.environ["USER"] = name
    os.environ["LOGNAME"] = name


if __name__ == "__main__":
    main(sys.argv[1:])
