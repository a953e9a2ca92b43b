"""Start an engine. The local engines are defined here, and the others build on PoolEngine."""

from __future__ import annotations

import logging
import os
import pickle
import signal
import sys
import time
import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from importlib import import_module
from typing import Any, cast

from wc.errors import AppError, CannotRunJob
from wc.mapreduce.base_job import Job
from wc.mapreduce.engines.pool import Pool, Reply, Request
from wc.mapreduce.engines.remote_code import ROOT

ENGINES = ("sequential", "processes", "dask", "spark", "ray")
TIMEOUT_VARIABLE = "FAULTLINE_WORKER_TIMEOUT"
#: How many seconds to wait for a worker. This is long enough for an autoscaling cluster to start
#: a machine.
DEFAULT_TIMEOUT = 600


class UnusableWorker(CannotRunJob):
    """A worker lacks something that it needs to run any task."""


def start_engine(name: str, address: str, job: Job) -> AbstractContextManager[Engine]:
    """Start an engine. Raises ModuleNotFoundError if it needs a package that is not installed."""
    if name == "sequential":
        return nullcontext(Engine())
    if name == "processes":
        return closing(Processes())
    module = import_module(f"{__package__}.{name}")
    return cast(AbstractContextManager[Engine], module.start(address, job))


class Engine:
    """The sequential engine, which has no workers. The other engines override both methods."""

    def run(self, job: Job, method: str, names: Sequence[Any]) -> Iterator[Any]:
        """Call a method of the job once for each task name, and yield the results in any order."""
        return map(getattr(job, method), names)

    def ask_workers(self, job: Job, method: str) -> dict[str, Any]:  # noqa: ARG002
        """Call a method of the job on every worker, and return the results by worker name."""
        return {}


class PoolEngine(Engine, ABC):
    """An engine that runs tasks in its workers' pools.

    Its methods raise AppError or OSError if a task fails, and CannotRunJob if the cluster does.
    """

    @abstractmethod
    def distribute(self, requests: list[Request]) -> Iterable[tuple[int, Reply]]:
        """Send each request to any worker, and yield its index and reply as they arrive."""

    @abstractmethod
    def broadcast(self, request: Request) -> Iterable[Reply]:
        """Send a request to every worker, and return their replies."""

    def run(self, job: Job, method: str, names: Sequence[Any]) -> Iterator[Any]:
        if method == "map":
            jobs = [pickle.dumps(job.replace(splits={name: job.splits[name]})) for name in names]
        elif method == "reduce":  # The splits may list millions of files, and are rarely needed.
            jobs = [pickle.dumps(job.replace(splits=dict.fromkeys(job.splits)))] * len(names)
        else:
            jobs = [pickle.dumps(job)] * len(names)
        again = []
        for name, reply in self._send(jobs, method, names):
            if reply[1] == "damaged":
                again.append(name)
            else:
                yield _result(job, reply, _activity(job, method, name))
        if again:  # These reduce tasks need the splits, to rerun a map task.
            for name, reply in self._send([pickle.dumps(job)] * len(again), method, again):
                yield _result(job, reply, _activity(job, method, name))

    def _send(
        self, jobs: list[bytes], method: str, names: Sequence[Any]
    ) -> Iterator[tuple[Any, Reply]]:
        requests = [(pickled, method, (name,)) for pickled, name in zip(jobs, names, strict=True)]
        for index, reply in self.distribute(requests) if requests else ():
            yield names[index], reply

    def ask_workers(self, job: Job, method: str) -> dict[str, Any]:
        replies = self.broadcast((pickle.dumps(job), method, ()))
        return {reply[0]: _result(job, reply, "loading the job") for reply in replies}


def _activity(job: Job, method: str, name: Any) -> str:
    if method == "check_combiner":
        return "trying the app on a sample of the input"
    task = f"running {method} task {name}"
    return f"{task} ({job.splits[name].describe()})" if method == "map" else task


def _result(job: Job, reply: Reply, activity: str) -> Any:
    """Return the result in a reply, or raise the error that it describes."""
    worker, outcome, value = reply
    where = f" on worker {worker}" if worker else ""
    if outcome == "result":
        return pickle.loads(value)  # noqa: S301 - from our own task process
    if outcome in ("app error", "damaged"):
        raise AppError(value)
    if outcome == "os error":
        raise OSError(f"A task failed{where}: {value}" if worker else value)
    if outcome == "unusable":
        raise UnusableWorker(f"Cannot run tasks{where}. {value}")
    cause = f"exit code {value}" if value >= 0 else f"signal {-value} ({signal.strsignal(-value)})"
    raise AppError(
        f"A task process{where} exited unexpectedly with {cause} while {activity}. "
        f"{job.crash_advice}"
    )


class Processes(PoolEngine):
    """Runs tasks on this machine, in one process per core."""

    def __init__(self) -> None:
        self._pool, self._threads = Pool(ROOT, attempts=1), ThreadPoolExecutor(os.cpu_count())

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        indexes = {
            self._threads.submit(self._pool.call, request): index
            for index, request in enumerate(requests)
        }
        for future in as_completed(indexes):
            yield indexes[future], future.result()

    def broadcast(self, _request: Request) -> list[Reply]:
        return []

    def close(self) -> None:
        self._pool.close()
        self._threads.shutdown(cancel_futures=True)


class WorkerWatch:
    """Limits how long a job waits for a cluster that has no workers.

    Prints ``problem`` once the cluster has had none for ``quiet_seconds``.
    """

    def __init__(self, problem: str, quiet_seconds: float = 0) -> None:
        timeout = os.environ.get(TIMEOUT_VARIABLE) or str(DEFAULT_TIMEOUT)
        if not timeout.isdecimal():
            raise CannotRunJob(
                f"{TIMEOUT_VARIABLE} must be a whole number of seconds, got {timeout!r}."
            )
        self._problem, self._quiet_seconds, self._timeout = problem, quiet_seconds, int(timeout)
        self._since: float | None = None
        self._reported = False

    def update(self, workers: int) -> None:
        """Record the number of workers. Raises CannotRunJob if it has been zero for too long."""
        if workers:
            self._since, self._reported = None, False
            return
        self._since = self._since or time.monotonic()
        waited = time.monotonic() - self._since
        if waited >= self._timeout:
            raise CannotRunJob(
                f"{self._problem} after {self._timeout} s. "
                f"Start a worker, or set {TIMEOUT_VARIABLE} to the number of seconds to wait."
            )
        if waited >= self._quiet_seconds and not self._reported:
            self._reported = True
            start = "\r" if sys.stderr.isatty() else ""  # Overwrite the progress line.
            message = f"{start}{self._problem}. Waiting up to {self._timeout} s for one to start."
            print(message, file=sys.stderr, flush=True)


@contextmanager
def quiet() -> Iterator[None]:
    """Silence the client libraries, which log tracebacks for the same failures that we report.

    This disables all logging and warnings in this process. Apps run elsewhere and are unaffected.
    """
    previous = logging.root.manager.disable
    logging.disable()
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        logging.disable(previous)
