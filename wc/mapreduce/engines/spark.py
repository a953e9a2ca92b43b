"""Run tasks on Spark executors."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from importlib import import_module
from typing import Any

from wc.mapreduce.engines import spark_driver
from wc.mapreduce.engines.base import PoolEngine, UnusableWorker, WorkerWatch, quiet
from wc.mapreduce.engines.pool import Reply, Request
from wc.mapreduce.engines.remote_code import ROOT, Remote, archive
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.job_errors import AppError, CannotRunJob

#: Spark starts executors for each application, so even a healthy cluster has none at first.
STARTUP_SECONDS = 10
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
#: Spark has no exception types for a Python that is missing, mismatched or unable to start.
PYTHON_FAILURES = ("Cannot run program", "has different version", "pyspark.daemon")


class UnusablePython(CannotRunJob):
    """Spark cannot start the chosen Python on an executor."""


class Spark(PoolEngine):
    def __init__(self, context: Any, job: MapReduceJob) -> None:
        self._context, self._is_local = context, spark_driver.is_local(context.master)
        code = ROOT if self._is_local else archive(job)
        # Unlike files from addFile(), a broadcast is deleted from the workers after the job.
        self._shared = context.broadcast({"class": Remote("pool.py", "Pool"), "code": code})
        problem = f"The Spark master at {context.master} has provided no workers"
        self._watch = WorkerWatch(problem, STARTUP_SECONDS)

    def choose_python(self, job: MapReduceJob) -> None:
        """Use the Python that the user configured, or else find one that can run the job."""
        context = self._context
        chosen = context.getConf().get("spark.pyspark.python") or os.environ.get("PYSPARK_PYTHON")
        if chosen or self._is_local:
            context.pythonExec = chosen or sys.executable
            return
        # The last candidate is for clusters that have the same virtual environment everywhere.
        candidates = ["python3", f"python{VERSION}", sys.executable]
        started, incomplete = [], []
        for python in candidates:
            context.pythonExec = python
            try:
                if not any(self.ask_workers(job, "problem").values()):
                    return
                started.append(python)
            except UnusablePython:
                continue
            except UnusableWorker:
                incomplete.append(python)
        # None of them works. The caller's checks will explain what the closest one is missing.
        context.pythonExec = (started or incomplete or candidates)[0]

    def broadcast(self, request: Request) -> list[Reply]:
        # Spark cannot address an executor, but one task per core reaches all of them. Repeat this
        # if more executors have registered in the meantime.
        with self._translate_errors():
            while True:
                executors, cores = self._executors(), self._context.defaultParallelism
                replies = list(self.distribute([request] * max(executors, cores)))
                if self._executors() <= executors:
                    return [reply for _, reply in replies]

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        with self._translate_errors():
            # An accumulator delivers each reply as soon as its task ends, unlike collect().
            adding = import_module("pyspark.accumulators").AddingAccumulatorParam([])
            arrived = self._context.accumulator([], adding)
            tasks = self._context.parallelize(list(enumerate(requests)), len(requests))
            thread = ThreadPoolExecutor(1)
            collected = thread.submit(tasks.map(_task(self._shared, arrived)).collect)
            thread.shutdown(wait=False)
            pending = set(range(len(requests)))
            while pending:
                is_done = wait([collected], timeout=0.2).done
                for index, reply in collected.result() if is_done else list(arrived.value):
                    if index in pending:
                        pending.remove(index)
                        yield index, reply
                self._watch.update(self._executors())

    def _executors(self) -> int:
        if self._is_local:
            return 1
        processes = self._context._jsc.sc().statusTracker().getExecutorInfos()
        return max(0, len(processes) - 1)  # One of them is the driver.

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (AppError, CannotRunJob):
            raise
        except Exception as error:
            text, reason = str(error), spark_driver.reason(error)
            if any(failure in text for failure in PYTHON_FAILURES):
                raise UnusablePython(
                    f"Spark's workers cannot use `{self._context.pythonExec}`: {reason} "
                    f"Set PYSPARK_PYTHON to the path of Python {VERSION} on the workers."
                ) from None
            kind = AppError if "stage failure" in text else CannotRunJob
            raise kind(
                f"The Spark job on {self._context.master} failed: {reason} "
                "Check the cluster's logs, and run the job again."
            ) from None


def _task(shared: Any, arrived: Any) -> Callable[[tuple[int, Request]], tuple[int, Reply]]:
    """Return the function that executors run. It is pickled by value, and must not use `wc`."""

    def task(numbered: tuple[int, Request]) -> tuple[int, Reply]:
        state = shared.value  # Each of Spark's Python processes keeps this between tasks.
        if "pool" not in state:
            scratch = os.environ["SPARK_LOCAL_DIRS"].split(",")[0]  # Spark removes it afterwards.
            name = f"{socket.gethostname()} (process {os.getppid()})"  # unique to the executor
            state["pool"] = state["class"](state["code"], f"{scratch}/faultline", name)
        reply = numbered[0], state["pool"].call(numbered[1])
        arrived.add([reply])
        return reply

    return task


@contextmanager
def start(address: str, job: MapReduceJob) -> Iterator[Spark]:
    """Connect to the Spark master at ``address``, or use all local cores if it is empty."""
    with quiet(), spark_driver.connect(address or "local[*]") as context:
        engine = Spark(context, job)
        engine.choose_python(job)
        yield engine
