"""Run each map or reduce task in its own process.

This protects the worker from apps that hang, crash or leak memory. The process runs
wc/worker/task_process.py as the worker user. It is started by the `multiprocessing` fork server,
which preloads the modules that tasks need.
"""

from __future__ import annotations

import logging
import math
import os
import re
import signal
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any, cast

from faultline_common.files.redaction import printable
from faultline_common.waiting import Deadline
from wc.backends.backend_types import Claim
from wc.backends.replica_set import ReplicaSet
from wc.counts import delta
from wc.host.config import Config
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.spec import JobSpec
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.on_cluster import job_of, map_task, splits_of
from wc.worker import task_process
from wc.worker.count_split import TaskFailed

log = logging.getLogger(__name__)

#: How often to check the lease while a task is running.
POLL_SECONDS = 0.05

_context = get_context("forkserver")
_context.set_forkserver_preload([task_process.__name__])


class Task:
    """Wraps a map or reduce task in the ``Pieces`` interface, so a worker can treat it as a split.

    Iterating over this object runs the task and yields empty chunks until it is done. A failed task
    is retried immediately on this host and then on each of the other hosts, for a total of about
    ``max_deliveries`` attempts.
    """

    def __init__(self, spec: JobSpec, claim: Claim, replicas: ReplicaSet, config: Config) -> None:
        assert spec.tasks is not None  # noqa: S101
        self._tasks = spec.tasks
        self._replicas = replicas
        self._split = claim.split
        self._name = map_task(claim.origin, claim.seq)
        # A failed task moves on to the other hosts, so each gets an equal share of the attempts.
        self._attempts = math.ceil(config.max_deliveries / len(spec.origins))
        self._log = config.jobs / spec.name / f"task-{self._name}.log"
        self.path = claim.split.path if isinstance(claim.split, FileSplit) else ""
        self._counters: dict[str, int] = {}
        self._pieces = self._run()

    def __iter__(self) -> Iterator[bytes]:
        return self._pieces

    def place(self, offset: int) -> tuple[str, int]:
        return self.path, offset

    def close(self) -> None:
        """Kill the task's process if it is still running."""
        self._pieces.close()

    def counters(self, pieces: Iterable[bytes]) -> bytes:
        """Run the task to completion and return its encoded counters.

        The task is run by consuming ``pieces``, which lets the caller interrupt it if the worker
        loses its lease.
        """
        for _ in pieces:
            pass
        return delta.pack(self._counters)

    def _job_and_task(self) -> tuple[MapReduceJob, str | int]:
        """Return (job, task), where ``task`` is a map task's name or a reduce task's number."""
        if self._tasks.kind == "map":
            return job_of(self._tasks, {self._name: self._split}), self._name

        # A reduce task's split is named after its part, such as part-00003.
        number = int(re.sub(r".*\D", "", self.path))
        map_splits = splits_of(self._tasks.maps, self._replicas)
        return job_of(self._tasks, map_splits), number

    def is_obsolete(self) -> bool:
        """Return True if the job has already finished and its intermediate files have been removed.

        If Redis loses data after a job finishes, a completed task may be queued again. The job's
        output is unaffected, so the task does not have to be rerun.
        """
        if os.path.exists(self._tasks.folder):
            return False

        folder = JobFolder(self._log.parent)
        outcome = folder.outcome() or folder.earlier_outcome(revision=0)
        return bool(outcome and outcome.complete)

    def _run(self) -> Generator[bytes, None, None]:
        """Run the task, retrying on failure.

        Raises TaskFailed if every attempt fails, or LookupError if the data needed to set up the
        task cannot be found.
        """
        self._log.parent.mkdir(exist_ok=True)  # a host without a driver has no job directory
        if self.is_obsolete():
            return

        job, task = self._job_and_task()
        for attempt in range(1, self._attempts + 1):
            try:
                yield from self._run_once(job, task)
                return
            except TaskFailed as error:
                if attempt == self._attempts:
                    raise
                log.warning("task failed, retrying: %s", error)

    def _run_once(self, job: MapReduceJob, task: str | int) -> Generator[bytes, None, None]:
        """Run the task in a new process, yielding empty chunks until it ends.

        Raises TaskFailed if it fails.
        """
        receiver, sender = _context.Pipe(duplex=False)
        process = _context.Process(
            target=task_process.run, args=(job, task, str(self._log), sender)
        )
        # The first task starts the fork server, whose hash seed all tasks then share.
        os.environ.update(PYTHONHASHSEED="0")
        process.start()
        sender.close()

        deadline = Deadline(self._tasks.seconds)
        try:
            yield b""
            yield from self._wait_for_result(process, receiver, deadline)
        finally:
            _kill_with_subprocesses(process)
            receiver.close()
            self._remove_log_if_empty()

    def _wait_for_result(
        self, process: BaseProcess, receiver: Connection, deadline: Deadline
    ) -> Iterator[bytes]:
        """Wait for the process to send its counters. Raises TaskFailed if the task fails.

        Yields an empty chunk after each poll, so that the caller can check its lease.
        """
        while True:
            while not receiver.poll(POLL_SECONDS):
                self._check_deadline(deadline)
                yield b""

            match self._receive(process, receiver):
                case str(current_file):  # The task has moved on to another of its files.
                    self.path = current_file
                case [counters]:  # It has succeeded.
                    self._counters = counters
                    return
                case [_, reason]:  # It has failed.
                    raise TaskFailed(reason)

    def _check_deadline(self, deadline: Deadline) -> None:
        if deadline.has_passed:
            raise TaskFailed(
                f"{printable(self._tasks.app)}: The task timed out after "
                f"{self._tasks.seconds:g} s. Increase --task-timeout if it needs more time."
            )

    def _receive(self, process: BaseProcess, receiver: Connection) -> Any:
        """Return the next message from `task_process.run`. Raises TaskFailed if it has died."""
        try:
            return receiver.recv()
        except EOFError:
            process.join()
            reason = _exit_reason(process.exitcode)
            raise TaskFailed(f"{printable(self._tasks.app)}: {reason}") from None

    def _remove_log_if_empty(self) -> None:
        if self._log.exists() and self._log.stat().st_size == 0:
            self._log.unlink()


def _kill_with_subprocesses(process: BaseProcess) -> None:
    with suppress(ProcessLookupError):  # They have all exited already.
        os.killpg(cast(int, process.pid), signal.SIGKILL)
    process.kill()  # It may not have created its process group yet.
    process.join()


def _exit_reason(code: int | None) -> str:
    """Explain why a task's process ended without sending a result."""
    if code is None or code >= 0:
        return f"The task process exited unexpectedly with exit code {code}."

    killer = signal.Signals(-code)
    hint = " It may have run out of memory." if killer == signal.SIGKILL else ""
    return f"The task process was killed by {killer.name}.{hint}"
