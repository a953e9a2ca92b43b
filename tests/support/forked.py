"""Run `fab`, drivers and workers by forking a process that has already imported them.

The tests start thousands of these processes, and most finish in less time than Python needs to
start. Use `subprocess` instead if a test is about how a program starts or exits.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing import get_context
from pathlib import Path
from runpy import run_module
from tempfile import TemporaryDirectory

_context = get_context("forkserver")
_context.set_forkserver_preload([__name__, "tests.support.forked_preload"])


class Daemon:
    """A `Popen`-like process that runs `python -m MODULE ARGUMENTS...` and logs to a file."""

    def __init__(self, module: str, arguments: Sequence[str], log: Path) -> None:
        command = [module, *arguments]
        self._process = _context.Process(target=_daemon, args=(command, dict(os.environ), str(log)))
        self._process.start()
        assert self._process.pid
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if (code := self._process.exitcode) is None:
            raise subprocess.TimeoutExpired(str(self.pid), timeout or 0.0)
        return code

    def send_signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _daemon(command: list[str], environment: dict[str, str], log: str) -> None:
    _write_to(log, log)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = command
    run_module(command[0], run_name="__main__", alter_sys=True)


def run(command: Sequence[str], folder: Path, seconds: float) -> subprocess.CompletedProcess[str]:
    """Run a `fab` command in ``folder`` and capture its output, as `subprocess.run` would."""
    with TemporaryDirectory() as name:
        out, err = Path(name, "out"), Path(name, "err")
        work = (list(command), str(folder), dict(os.environ), str(out), str(err))
        process = _context.Process(target=_fab, args=work)
        process.start()
        try:
            process.join(seconds)
            is_late = process.exitcode is None
        finally:  # if the test times out, the command must not keep holding its cluster's lock
            process.kill()
            process.join()
        if is_late:
            raise subprocess.TimeoutExpired(command, seconds, out.read_text(), err.read_text())
        return subprocess.CompletedProcess(
            command, process.exitcode, out.read_text(), err.read_text()
        )


def _fab(command: list[str], folder: str, environment: dict[str, str], *outputs: str) -> None:
    _write_to(*outputs)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    sys.argv = command
    from fabric.main import program  # noqa: PLC0415 - only the child needs Fabric

    program.run()


def _write_to(out: str, err: str) -> None:
    """Redirect standard output and standard error to files."""
    for number, path in enumerate((out, err), 1):
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND), number)
