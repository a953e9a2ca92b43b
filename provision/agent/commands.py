"""Run the system's programs, such as iptables and mount, without a shell."""

import os
import signal
import subprocess
from typing import Any

COMMAND_SECONDS = 20.0


def run(*words: object, stdin: str = "", limited: bool = True, **options: Any) -> str:
    """Return a program's output. Raises OSError with its message if it fails.

    If it is `limited`, it is killed after COMMAND_SECONDS together with everything that it started,
    and TimeoutError is raised. Other options go to `subprocess.Popen`.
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
    """Delete a folder's content as its user, who could have planted links for root to follow."""
    # A cluster's only user is not allowed to change its groups.
    user: dict[str, Any] = {"user": uid, "group": gid, "extra_groups": []}
    options = {} if uid == os.geteuid() else user
    run("find", ".", "-mindepth", "1", "-delete", cwd=folder, limited=False, **options)
