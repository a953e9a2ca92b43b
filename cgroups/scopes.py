"""Move a process into its own systemd scope, so that it and its future children survive a logout.

logind tracks a login session by its cgroup, so `setsid` and `nohup` do not escape it. Root gets a
system scope. Other users get a scope from their own service manager, which stops after their last
logout unless lingering is enabled. systemd removes a scope when its last process exits.

This makes the same D-Bus call as `systemd-run --scope`, which cannot move a running process.
"""

import os
import pwd
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from faultline_common.waiting import wait_until

SYSTEMD = (
    "org.freedesktop.systemd1",
    "/org/freedesktop/systemd1",
    "org.freedesktop.systemd1.Manager",
)
#: The method of SYSTEMD that creates a unit, and the D-Bus types of its four arguments.
START_UNIT = ("StartTransientUnit", "ssa(sv)a(sa(sv))")
LOGIND = ("org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager")
PROC = Path("/proc")
LINGERING = Path("/var/lib/systemd/linger")
#: Matches systemd's line in /proc/PID/cgroup, with cgroup v1 or v2.
USER_SLICE = (
    r"(?m)^\d+:(?:name=systemd)?:/user\.slice/user-(?P<uid>\d+)\.slice/(?P<session>session-)?"
)
INITIAL_PID_NAMESPACE = "pid:[4026531836]"
ANSWER_SECONDS = 10.0
POLL_SECONDS = 0.002


class Login(NamedTuple):
    """The login that a process belongs to, through a session or the user's service manager."""

    user: str
    is_session: bool

    def lingers(self) -> bool:
        return (LINGERING / self.user).exists()

    def kills_at_logout(self) -> bool:
        """Return True if logging out ends the process. Raises OSError if logind does not answer."""
        if not self.is_session:
            return not self.lingers()

        settings = ("KillUserProcesses", "KillOnlyUsers", "KillExcludeUsers")
        reply = _busctl("get-property", *LOGIND, *settings)
        kill_line, only_line, exclude_line = reply.splitlines()

        # These rules, and the default of sparing root, are from logind.conf(5).
        excluded_users = _parse_strings(exclude_line) or ["root"]
        if self.user in excluded_users:
            return False
        if only_users := _parse_strings(only_line):
            return self.user in only_users
        return _parse_boolean(kill_line)


def _parse_strings(line: str) -> list[str]:
    """Parse an array in busctl's output, such as `as 2 "ann" "bob"`."""
    _signature, _length, *strings = shlex.split(line)
    return strings


def _parse_boolean(line: str) -> bool:
    """Parse a boolean in busctl's output, such as `b true`."""
    _signature, value = shlex.split(line)
    return value == "true"


def login_of(pid: int) -> Login | None:
    """Return a process's login, or None if it has none, as in a system service or a container."""
    match = re.search(USER_SLICE, _cgroups(pid))
    if not match:
        return None

    try:
        user = pwd.getpwuid(int(match["uid"])).pw_name
    except KeyError:  # the user has no name
        user = match["uid"]
    return Login(user, is_session=bool(match["session"]))


def leave_login(pid: int, *names: str) -> None:
    """Move a process from its login to a new scope, `faultline-NAMES-RANDOM.scope`, if possible.

    If systemd refuses, the process stays where it is. `fab doctor` reports that.
    """
    with suppress(OSError):
        login = login_of(pid)
        if login is None or not shares_pids_with_systemd():
            return

        unit = "-".join(("faultline", *names, os.urandom(4).hex())) + ".scope"
        if os.geteuid() == 0:
            _start_scope("--system", unit, pid)
        elif _is_safer_in_user_scope(login):
            _start_scope("--user", unit, pid)


def _is_safer_in_user_scope(login: Login) -> bool:
    if not login.is_session:  # the process is already under the user's service manager
        return False
    # Without lingering, a session that logind leaves alone outlives the user's manager.
    return login.lingers() or login.kills_at_logout()


def shares_pids_with_systemd() -> bool:
    """Return False in a nested PID namespace, where systemd would move an unrelated process."""
    if os.readlink(PROC / "self/ns/pid") == INITIAL_PID_NAMESPACE:
        return True
    is_our_proc = os.readlink(PROC / "self") == str(os.getpid())
    return is_our_proc and (PROC / "1/comm").read_bytes() == b"systemd\n"


def _start_scope(manager: str, unit: str, pid: int) -> None:
    """Ask the "--system" or "--user" service manager for a new scope that contains a process."""
    # busctl expects an array's length before its elements, and a value's type before the value.
    pids = ["PIDs", "au", "1", str(pid)]  # an array of one unsigned integer
    collect_mode = ["CollectMode", "s", "inactive-or-failed"]  # a string
    properties = ["2", *pids, *collect_mode]
    auxiliary_units = ["0"]

    on_conflict = "fail"
    arguments = [unit, on_conflict, *properties, *auxiliary_units]
    _busctl(manager, "call", *SYSTEMD, *START_UNIT, *arguments)

    # systemd replies before it moves the process.
    wait_until(lambda: unit in _cgroups(pid), ANSWER_SECONDS, POLL_SECONDS)


def _cgroups(pid: int) -> str:
    try:
        return (PROC / f"{pid}/cgroup").read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return ""


def _busctl(*words: str) -> str:
    """Run systemd's D-Bus client and return its output. Raises OSError if it fails."""
    path = os.environ.get("PATH", os.defpath)
    try:
        done = subprocess.run(
            ["busctl", *words],
            env={"PATH": path, "XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=ANSWER_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"busctl timed out after {ANSWER_SECONDS:g} s.") from None
    if done.returncode:
        raise OSError(done.stderr.strip() or f"busctl exited with status {done.returncode}.")
    return done.stdout
