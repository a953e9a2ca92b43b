"""The child processes that run one job's tasks on one worker.

Workers receive this module as source code, so it may only import the standard library.
"""

from __future__ import annotations

import fcntl
import io
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
from contextlib import suppress
from multiprocessing.connection import Pipe
from typing import Any, Literal

#: A pickled job, the name of one of its methods, and the arguments.
Request = tuple[bytes, str, tuple[Any, ...]]
Outcome = Literal["result", "app error", "damaged", "os error", "unusable", "exited"]
#: The worker's name, the outcome, and a pickled result, an error message or an exit status.
Reply = tuple[str, Outcome, Any]

#: Imports our code from the given directory, in preference to any version that is installed.
BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv.pop()); import faultline_common, wc; del sys.path[0]; "
    "from wc.mapreduce.engines.child import main; main(int(sys.argv.pop()))"
)


class Child:
    """A task process. It is killed, along with its subprocesses, if the current process dies."""

    def __init__(self, root: str) -> None:
        self.connection, other_end = Pipe()
        watched, self._lifeline = Pipe(duplex=False)
        environment = {**os.environ, "PYTHONHASHSEED": "0"}
        environment.pop("PYTHONSAFEPATH", None)  # It would also affect scripts that the app runs.
        with other_end, watched:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", BOOTSTRAP, str(other_end.fileno()), root],
                stdin=subprocess.DEVNULL,
                env=environment,
                pass_fds=(other_end.fileno(), watched.fileno()),
                start_new_session=True,
            )
            # The kernel sends SIGIO, which is fatal, to the process group when the lifeline closes.
            # Unlike a watchdog thread, this works even if the app never releases the GIL.
            fcntl.fcntl(watched, fcntl.F_SETOWN, -self.process.pid)
            fcntl.fcntl(watched, fcntl.F_SETFL, os.O_ASYNC)

    def call(self, message: object) -> tuple[Outcome, Any]:
        with suppress(EOFError, OSError):
            self.connection.send(message)
            while self.process.poll() is None:  # A fork of the app may keep the connection open.
                if self.connection.poll(1):
                    outcome, value = self.connection.recv()
                    return outcome, value
        return "exited", self.process.wait()

    def kill(self) -> None:
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._lifeline.close()


class Pool:
    """Starts a task process for each concurrent call, and reuses it for later calls.

    - ``code``: the directory that contains `wc`, or a remote worker's archive (remote_code.py).
    - ``directory``: where to unpack the archive. Several pools can share it.
    - ``worker``: the worker's name, for use in messages.
    - ``attempts``: how many times to try a failing task, in case the cause is temporary.
    """

    def __init__(
        self, code: str | bytes, directory: str = "", worker: str = "", attempts: int = 3
    ) -> None:
        self._archive = code if isinstance(code, bytes) else b""
        self._root = code if isinstance(code, str) else os.path.abspath(directory)
        self._worker, self._attempts = worker, attempts
        self._children: list[Child] = []
        self._idle: list[Child] = []
        self._lock, self._closed = threading.Lock(), False

    def call(self, request: Request) -> Reply:
        """Run a request in a task process. Raises RuntimeError if the pool has been closed."""
        if sys.version_info < (3, 11):  # noqa: UP036 - workers have their own Python
            return self._worker, "unusable", f"{sys.executable} must be Python 3.11 or later."
        for _ in range(self._attempts):
            try:
                child = self._acquire()
            except OSError as error:
                return self._worker, "unusable", f"Starting a task process failed: {error}"
            outcome, value = child.call((request, self._root if self._archive else "", sys.path))
            is_check = request[1] == "check_combiner"
            if outcome in ("result", "unusable") and not is_check:
                self._idle.append(child)
                break
            with self._lock:
                child.kill()  # A failed attempt or a check may have left state behind in the app.
            if is_check or outcome == "damaged":  # The engine sends that task again.
                break
        return self._worker, outcome, value

    def close(self) -> None:
        """Kill the task processes and remove the unpacked files."""
        with self._lock:
            self._closed = True
            while self._children:
                self._children.pop().kill()
            if self._archive:
                shutil.rmtree(self._root, ignore_errors=True)

    def _acquire(self) -> Child:
        with self._lock:
            if self._closed:
                raise RuntimeError("The job has ended on this worker.")
            if self._idle:
                return self._idle.pop()
            if self._archive and not os.path.exists(self._root):
                self._unpack()
            self._children.append(Child(self._root))
            return self._children[-1]

    def _unpack(self) -> None:
        with (
            tempfile.TemporaryDirectory(dir=os.path.dirname(self._root)) as scratch,
            tarfile.open(fileobj=io.BytesIO(self._archive)) as archive,
        ):
            archive.extraction_filter = lambda member, _: member
            archive.extractall(scratch)  # noqa: S202 - it comes from the same sender as this code
            try:
                os.rename(scratch, self._root)
            except OSError:
                if not os.path.exists(self._root):  # Otherwise, another pool finished first.
                    raise
