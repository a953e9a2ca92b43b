"""The interface of an engine, and the messages that it exchanges with task processes."""

from __future__ import annotations

import pickle
import signal
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Protocol

from wc.mapreduce.engines.pool import Reply, Request
from wc.mapreduce.errors import AppError, UsageError
from wc.mapreduce.job import MapReduceJob


class UnusableWorker(UsageError):
    """A worker lacks something that it needs to run any task."""


class Engine(Protocol):
    def run(self, job: MapReduceJob, method: str, names: Sequence[Any]) -> Iterator[Any]:
        """Call a method of the job once for each task name, and yield the results in any order."""

    def ask_workers(self, job: MapReduceJob, method: str) -> dict[str, Any]:
        """Call a method of the job on every worker, and return the results by worker name."""


class PoolEngine(ABC):
    """An engine that runs tasks in its workers' pools.

    Its methods raise AppError or OSError if a task fails, and UsageError if the cluster does.
    """

    @abstractmethod
    def distribute(self, requests: list[Request]) -> Iterable[tuple[int, Reply]]:
        """Send each request to any worker, and yield its index and reply as they arrive."""

    @abstractmethod
    def broadcast(self, request: Request) -> Iterable[Reply]:
        """Send a request to every worker, and return their replies."""

    def run(self, job: MapReduceJob, method: str, names: Sequence[Any]) -> Iterator[Any]:
        if not names:
            return
        if method == "map":
            jobs = [pickle.dumps(replace(job, splits={name: job.splits[name]})) for name in names]
        else:  # A reduce task needs all the splits, in case it has to rerun a map task.
            jobs = [pickle.dumps(job)] * len(names)
        requests = [(pickled, method, (name,)) for pickled, name in zip(jobs, names, strict=True)]
        for index, reply in self.distribute(requests):
            task = f"running {method} task {names[index]}"
            if method == "check_combiner":
                task = "trying the app on a sample of the input"
            if method == "map":
                task += f" ({job.splits[names[index]].describe()})"
            yield _result(reply, task)

    def ask_workers(self, job: MapReduceJob, method: str) -> dict[str, Any]:
        replies = self.broadcast((pickle.dumps(job), method, ()))
        return {reply[0]: _result(reply, "loading the app") for reply in replies}


def _result(reply: Reply, activity: str) -> Any:
    """Return the result in a reply, or raise the error that it describes."""
    worker, outcome, value = reply
    where = f" on worker {worker}" if worker else ""
    if outcome == "result":
        return pickle.loads(value)  # noqa: S301 - from our own task process
    if outcome == "app error":
        raise AppError(value)
    if outcome == "os error":
        raise OSError(f"A task failed{where}: {value}" if worker else value)
    if outcome == "unusable":
        raise UnusableWorker(f"Cannot run tasks{where}. {value}")
    cause = f"exit code {value}" if value >= 0 else f"signal {-value} ({signal.strsignal(-value)})"
    raise AppError(
        f"A task process{where} exited unexpectedly with {cause} while {activity}. "
        "Check whether the app exits, crashes or runs out of memory."
    )
