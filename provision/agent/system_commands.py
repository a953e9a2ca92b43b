"""Run system commands, such as iptables and mount, without a shell."""

import os
import signal
import subprocess
from contextlib import suppress
from typing import Any

COMMAND_SECONDS = 20.0
#: Arguments for `find` that give the owner full access to every directory. An unreadable directory
#: must be changed before `find` can enter it, while the rest can be changed in batches. Files are
#: left alone, because they may have hard links elsewhere.
UNLOCK_DIRECTORIES = (
    *("-type", "d", "!", "-perm", "-500", "-exec", "chmod", "u+rwx", "{}", ";", "-o"),
    *("-type", "d", "!", "-perm", "-200", "-exec", "chmod", "u+rwx", "{}", "+"),
)


def run(*words: object, stdin: str = "", limited: bool = True, **options: Any) -> str:
    """Run a command and return its output. Raises OSError if the command fails.

    If `limited` is set, the command and its children are killed after COMMAND_SECONDS, and
    TimeoutError is raised. Other options are passed to `subprocess.Popen`.
    """
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    options |= pipes | {"errors": "replace", "start_new_session": limited}
    try:
        process = subprocess.Popen([str(word) for word in words], **options)
    except FileNotFoundError as error:
        if error.filename != words[0]:
            raise
        raise OSError(f"{words[0]} is not installed. Run `fab doctor` for advice.") from None
    with process:
        try:
            output, errors = process.communicate(stdin, COMMAND_SECONDS if limited else None)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise TimeoutError(f"{words[0]} timed out after {COMMAND_SECONDS:g} s.") from None
    if process.returncode:
        message = (errors.strip() or output.strip())[-600:]
        raise OSError(message or f"{words[0]} exited with status {process.returncode}.")
    return str(output)


def empty_folder(folder: str, uid: int, gid: int) -> None:
    """Delete a directory's contents as the given user, including any read-only directories.

    Doing this as root would risk following a malicious symlink.
    """
    # In a single-user cluster, changing the supplementary groups is not permitted.
    user: dict[str, Any] = {"user": uid, "group": gid, "extra_groups": []}
    options = {} if uid == os.geteuid() else user
    with suppress(OSError):  # if this matters, the deletion fails and reports it
        run("find", folder, *UNLOCK_DIRECTORIES, cwd="/", limited=False, **options)
    run("find", folder, "-mindepth", "1", "-delete", cwd="/", limited=False, **options)
