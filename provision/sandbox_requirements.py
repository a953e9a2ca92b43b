"""Check whether this machine can create the grader's sandbox, for `fab grade` and `fab doctor`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from faultline_common.wording import sentence
from provision import own_namespaces, system_programs
from provision.connect import placement

#: The first version that can limit the size of a tmpfs. Ubuntu 22.04 has 0.6.1.
OLDEST_BUBBLEWRAP = (0, 7)
APPARMOR_PROFILE = "/etc/apparmor.d/bwrap-userns-restrict"


class Obstacle(NamedTuple):
    """Why there can be no sandbox, and how to change that. The texts are whole sentences."""

    cause: str
    remedy: str
    is_solved_by_sudo: bool = False


def find_bubblewrap() -> str | None:
    """Return the path of the first bwrap that is recent enough, or None if there is none."""
    for folder in system_programs.search_path():
        path = shutil.which("bwrap", path=folder)
        if path and _version(path) >= OLDEST_BUBBLEWRAP:
            return path
    return None


def _version(bwrap: str) -> tuple[int, ...]:
    banner = _run([bwrap, "--version"]).stdout
    return tuple(int(number) for number in re.findall(r"\d+", banner))


def namespace_obstacle() -> Obstacle | None:
    """Say why this user cannot create the sandbox's namespaces, or return None if they can."""
    if os.geteuid() == 0:
        missing = placement.missing_capabilities()
        if not missing:
            return None
        flags = " ".join(f"--cap-add {name}" for name in missing)
        cause = "The sandbox requires namespaces, which this container does not allow."
        return Obstacle(cause, f"Start the container with {flags}.")

    reason = placement.permission_problem()
    if not reason:
        return None
    cause = f"Without root, the sandbox requires user namespaces. {sentence(reason)}"
    return Obstacle(cause, "To use the sandbox anyway, grade as root.", is_solved_by_sudo=True)


def system_mount_options() -> list[str]:
    """Return the options of bwrap that a sandbox needs, besides /usr, to run programs."""
    options = []
    for path in map(Path, ("/bin", "/sbin", "/lib", "/lib64")):
        if path.is_symlink():
            options += ["--symlink", str(path.readlink()), str(path)]
        elif path.exists():
            options += ["--ro-bind", str(path), str(path)]
    return [*options, "--proc", "/proc", "--dev", "/dev"]


def bubblewrap_obstacle(bwrap: str) -> Obstacle | None:
    """Try a minimal sandbox. Say why it does not work, or return None if it does.

    AppArmor leaves a process its capabilities and only refuses their use, so the trial uses one.
    """
    command = [bwrap, "--unshare-pid", "--unshare-net"]
    # Mounting all of / would fail if any file system below it were unmounted at that moment.
    command += [*system_mount_options(), "--ro-bind", "/usr", "/usr"]
    command += ["--setenv", "PATH", "/usr/bin", "--chdir", "/", "--cap-drop", "ALL"]
    if os.geteuid() == 0 and not own_namespaces.is_only_user():
        command += ["--cap-add", "CAP_SETUID"]
        privileged = ["setpriv", "--reuid=65534", "true"]
    else:
        command += ["--unshare-user", "--uid", "65534", "--gid", "65534"]
        privileged = ["unshare", "--map-root-user", "--net", "true"]

    ordinary = _run([*command, "true"])
    if ordinary.returncode:
        cause = f"{bwrap} cannot create a sandbox: {sentence(ordinary.stderr.strip())}"
        return Obstacle(cause, "In a container, use the flags that docs/how-to/hosts.md lists.")

    trial = _run([*command, *privileged])
    if not trial.returncode:
        return None
    return Obstacle(
        f"{bwrap} starts its programs without the capabilities that the grader needs "
        f"({trial.stderr.strip()}). On Ubuntu 25.04 and later, an AppArmor profile causes this, "
        "even for root.",
        f"An administrator can unload that profile with `sudo apparmor_parser -R "
        f"{APPARMOR_PROFILE}`, and restore it after grading with `-r` in place of `-R`. In the "
        "meantime, other users' programs that rely on bubblewrap, such as Flatpak, may not start.",
    )


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
