"""Run system commands, such as iptables and mount, without a shell."""

import os
import signal
import stat
import subprocess
from contextlib import suppress
from functools import partial
from typing import Any, TypedDict

COMMAND_SECONDS = 20.0
#: How much of the end of a failed command's output to include in the error.
ERROR_CHARACTERS = 600
#: Arguments for `find` that give the owner full access to every directory. An unreadable directory
#: must be changed before `find` can enter it, while the rest can be changed in batches. Files are
#: left alone, because they may have hard links elsewhere.
UNLOCK_DIRECTORIES = (
    *("-type", "d", "!", "-perm", "-500", "-exec", "chmod", "u+rwx", "{}", ";", "-o"),
    *("-type", "d", "!", "-perm", "-200", "-exec", "chmod", "u+rwx", "{}", "+"),
)


class UserOptions(TypedDict, total=False):
    """The options with which `subprocess.Popen` runs a command as another user."""

    user: int
    group: int
    extra_groups: list[int]


def run(*words: object, stdin: str = "", limited: bool = True, **options: Any) -> str:
    """Run a command and return its output. Raises OSError if the command fails.

    If `limited` is set, the command and its children are killed after COMMAND_SECONDS, and
    TimeoutError is raised. Other options are passed to `subprocess.Popen`.
    """
    command = [str(word) for word in words]
    try:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            errors="replace",
            start_new_session=limited,  # so that we can kill its children too
            **options,
        )
    except FileNotFoundError as error:
        if error.filename != command[0]:  # something else is missing, such as the directory
            raise
        raise OSError(f"{command[0]} is not installed. Run `fab doctor` for advice.") from None

    return _await_output(process, command[0], stdin, COMMAND_SECONDS if limited else None)


def _await_output(
    process: subprocess.Popen[str], program: str, stdin: str, seconds: float | None
) -> str:
    """Give a process its input, and return its output. Raises OSError if it fails or times out."""
    with process:
        try:
            output, errors = process.communicate(stdin, seconds)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise TimeoutError(f"{program} timed out after {seconds:g} s.") from None

    if process.returncode == 0:
        return output
    if explanation := errors.strip() or output.strip():
        raise OSError(explanation[-ERROR_CHARACTERS:])
    raise OSError(f"{program} exited with status {process.returncode}.")


def empty_folder(folder: str, uid: int, gid: int) -> None:
    """Delete a directory's contents as the given user, including any read-only directories.

    Doing this as root would risk following a malicious symlink.
    """
    as_user = UserOptions()
    if uid != os.geteuid():  # a single-user cluster may not change its supplementary groups
        as_user = UserOptions(user=uid, group=gid, extra_groups=[])

    environment = {"PATH": os.defpath}  # a program may have a PATH of its own
    find = partial(run, "find", folder, cwd="/", env=environment, limited=False, **as_user)
    delete = partial(find, "-mindepth", "1", "-delete")
    with suppress(OSError):  # usually, no directory has to be unlocked
        if os.stat(folder).st_mode & stat.S_IRWXU == stat.S_IRWXU:
            delete()
            return

    with suppress(OSError):  # if this matters, the deletion fails and reports it
        find(*UNLOCK_DIRECTORIES)
    delete()
