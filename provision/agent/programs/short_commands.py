"""Run one of the user's commands within a time limit, such as a readiness check."""

import os
import select
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from faultline_common.waiting import Deadline
from provision.agent.programs.capture import PIPE_BYTES
from provision.agent.programs.process_tree import POLL_SECONDS

#: How much of the end of a command's output is kept.
KEPT_BYTES = 1500


class Outcome(NamedTuple):
    """How a command failed, such as "timed out after 10 s" or "" on success, and its output."""

    failure: str
    output: str


class Command:
    """A command that runs in its own session, and is responsible for dropping root privileges.

    Its output goes to a pipe, because a file would be truncated if the command opened /dev/stderr.
    """

    def __init__(self, words: Sequence[str], seconds: float) -> None:
        self._seconds = seconds
        self._deadline = Deadline(seconds)
        self._tail = b""
        # We keep the write end open too, so that `read_output` waits even if the command closes it.
        self._read_end, self._write_end = os.pipe()
        try:
            self.process = subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=self._write_end,
                stderr=self._write_end,
                start_new_session=True,
            )
        except OSError:
            self._close_pipe()
            raise

    def is_over(self) -> bool:
        """Return True once the command has exited or run out of time."""
        return self.process.poll() is not None or self._deadline.has_passed

    def read_output(self, seconds: float = POLL_SECONDS) -> None:
        """Wait up to `seconds` for output, and empty the pipe so that no writer is blocked."""
        poller = select.poll()
        poller.register(self._read_end, select.POLLIN)
        if poller.poll(seconds * 1000):
            output = self._tail + os.read(self._read_end, PIPE_BYTES)
            self._tail = output[-KEPT_BYTES:]

    def outcome(self) -> Outcome:
        """Return the result of a command that is over."""
        self.read_output(0)
        return Outcome(self._failure(), self._tail.decode(errors="replace").strip())

    def _failure(self) -> str:
        code = self.process.returncode
        if code is None:
            return f"timed out after {self._seconds:g} s"
        if code < 0:
            return f"was killed by signal {-code}"
        return f"failed with exit code {code}" if code else ""

    def close(self) -> None:
        """Kill the command's process group, and close its pipe."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._close_pipe()

    def _close_pipe(self) -> None:
        os.close(self._read_end)
        os.close(self._write_end)


def run(words: Sequence[str], seconds: float) -> Outcome:
    """Run a command for up to `seconds`, and then kill its process group."""
    command = Command(words, seconds)
    try:
        while not command.is_over():
            command.read_output()
        return command.outcome()
    finally:
        command.close()
