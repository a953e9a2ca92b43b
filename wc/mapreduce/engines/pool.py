"""The child processes that run one job's tasks on one worker.

Workers receive this module as source code, so it may only import the standard library. For the same
reason, requests and replies are plain tuples: the other side could not unpickle a class of ours.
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
Request = tuple[bytes, str, tuple["str | int", ...]]
Outcome = Literal["result", "app error", "damaged", "os error", "unusable", "exited"]
#: The worker's name, the outcome, and a pickled result, an error message or an exit status.
Reply = tuple[str, Outcome, Any]

#: Imports our code from the given directory, in preference to any version that is installed.
BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv.pop()); "
    "import faultline_common, faultline_migrations, wc; del sys.path[0]; "
    "from wc.mapreduce.engines.child import main; main(int(sys.argv.pop()))"
)


class Child:
    """A task process. It is killed, along with its subprocesses, if the current process dies."""

    def __init__(self, root: str) -> None:
        self.connection, child_connection = Pipe()
        # The lifeline is a pipe that carries no data. It closes when the current process dies.
        child_lifeline, self._lifeline = Pipe(duplex=False)

        environment = {**os.environ, "PYTHONHASHSEED": "0"}
        environment.pop("PYTHONSAFEPATH", None)  # It would also affect scripts that the app runs.

        with child_connection, child_lifeline:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", BOOTSTRAP, str(child_connection.fileno()), root],
                stdin=subprocess.DEVNULL,
                env=environment,
                pass_fds=(child_connection.fileno(), child_lifeline.fileno()),
                start_new_session=True,
            )
            _kill_group_on_close(child_lifeline.fileno(), process_group=self.process.pid)

    def call(self, request: Request, archive_directory: str) -> tuple[Outcome, bytes | str | int]:
        """Send a request to the process, and return the outcome and payload of its reply.

        If the process dies, the outcome is "exited" and the payload is the exit status.
        ``archive_directory`` is where the job's archive has been unpacked, or "" if it has none.
        """
        with suppress(EOFError, OSError):
            self.connection.send((request, archive_directory, sys.path))

            # Watch the process too, because a fork of the app may keep the connection open.
            while self.process.poll() is None:
                if self.connection.poll(timeout=1):
                    outcome, payload = self.connection.recv()
                    return outcome, payload
        return "exited", self.process.wait()

    def kill(self) -> None:
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._lifeline.close()


def _kill_group_on_close(pipe: int, process_group: int) -> None:
    """Have the kernel send a fatal SIGIO to a process group when a pipe's other end closes.

    Unlike a watchdog thread, this works even if the app holds the GIL.
    """
    fcntl.fcntl(pipe, fcntl.F_SETOWN, -process_group)  # A negative ID means a process group.
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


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
        # `_root` is the directory from which task processes import `wc`.
        if isinstance(code, bytes):  # The code is an archive, which we unpack into `_root` later.
            self._archive = code
            self._root = os.path.abspath(directory)
        else:  # The code is already in a directory on this machine.
            self._archive = b""
            self._root = code

        self._worker = worker
        self._attempts = attempts
        self._children: list[Child] = []
        self._idle: list[Child] = []
        self._lock = threading.Lock()
        self._closed = False

    def call(self, request: Request) -> Reply:
        """Run a request in a task process. Raises RuntimeError if the pool has been closed."""
        if sys.version_info < (3, 11):  # noqa: UP036 - workers have their own Python
            return self._worker, "unusable", f"{sys.executable} must be Python 3.11 or later."

        _, method, _ = request
        archive_directory = self._root if self._archive else ""
        for _ in range(self._attempts):
            try:
                child = self._acquire()
            except OSError as error:
                return self._worker, "unusable", f"Starting a task process failed: {error}"

            outcome, payload = child.call(request, archive_directory)
            self._release(child, method, outcome)
            if not _is_worth_retrying(method, outcome):
                break
        return self._worker, outcome, payload

    def _release(self, child: Child, method: str, outcome: Outcome) -> None:
        """Keep a process for later calls, unless this one may have left state behind in the app."""
        if outcome in ("result", "unusable") and method != "check_combiner":
            self._idle.append(child)
        else:
            with self._lock:
                child.kill()

    def close(self) -> None:
        """Kill the task processes and remove the unpacked files."""
        with self._lock:
            self._closed = True
            while self._children:
                self._children.pop().kill()
            if self._archive:
                shutil.rmtree(self._root, ignore_errors=True)

    def _acquire(self) -> Child:
        """Return an idle task process, or start a new one."""
        with self._lock:
            if self._closed:
                raise RuntimeError("The job has ended on this worker.")
            if self._idle:
                return self._idle.pop()

            if self._archive and not os.path.exists(self._root):
                self._unpack()
            child = Child(self._root)
            self._children.append(child)
            return child

    def _unpack(self) -> None:
        """Unpack the archive atomically, because other pools may be sharing the directory."""
        with (
            tempfile.TemporaryDirectory(dir=os.path.dirname(self._root)) as scratch,
            tarfile.open(fileobj=io.BytesIO(self._archive)) as archive,
        ):
            # The archive comes from the same sender as this code, so extract it unfiltered.
            archive.extraction_filter = lambda member, _: member
            archive.extractall(scratch)  # noqa: S202

            try:
                os.rename(scratch, self._root)
            except OSError:
                another_pool_was_first = os.path.exists(self._root)
                if not another_pool_was_first:
                    raise


def _is_worth_retrying(method: str, outcome: Outcome) -> bool:
    """Return True if a call has failed in a way that may be temporary."""
    # "damaged" is not among these, because the engine sends that task again with more data.
    return method != "check_combiner" and outcome in ("app error", "os error", "exited")
