"""Run one of the user's commands within a time limit, such as a readiness check."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

#: How much of the end of a command's output is kept.
KEPT_BYTES = 1500


class Outcome(NamedTuple):
    """How a command failed, such as "timed out after 10 s" or "" on success, and its output."""

    failure: str
    output: str


def run(
    command: Sequence[str],
    seconds: float,
    *,
    environment: Mapping[str, str] | None = None,
    may_leave_processes: bool = False,
) -> Outcome:
    """Run a command, which is responsible for dropping root privileges.

    Its process group is killed afterwards, unless it succeeds and `may_leave_processes` is set.
    """
    with tempfile.TemporaryFile() as output:
        os.fchmod(output.fileno(), 0o666)  # so that the program's user can open /dev/stdout
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            start_new_session=True,
        )
        try:
            failure = _await_exit(process, seconds)
        finally:
            if process.returncode != 0 or not may_leave_processes:
                _kill_group(process)

        size = os.fstat(output.fileno()).st_size
        tail = os.pread(output.fileno(), KEPT_BYTES, max(0, size - KEPT_BYTES))
    return Outcome(failure, tail.decode(errors="replace").strip())


def _await_exit(process: subprocess.Popen[bytes], seconds: float) -> str:
    try:
        code = process.wait(seconds)
    except subprocess.TimeoutExpired:
        return f"timed out after {seconds:g} s"

    if code < 0:
        return f"was killed by signal {-code}"
    return f"failed with exit code {code}" if code else ""


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
