"""Engines for running map and reduce tasks. They all produce byte-for-byte identical output.

sequential  Run tasks one at a time in the current process.
processes   Run tasks in a pool with one process per core.
dask        Run tasks on a local or remote Dask cluster.
spark       Run tasks on Spark executors.
ray         Run tasks on Ray workers.

Dask, Spark and Ray are optional. Their workers need this package and a shared file system.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from importlib import import_module
from multiprocessing import get_context
from tempfile import TemporaryDirectory
from typing import Any

from wc.mapreduce.app import AppError

#: A function that runs a task for each name or number and yields the results in any order.
Run = Callable[[Callable[[Any], Any], Sequence[Any]], Iterator[Any]]


@contextmanager
def sequential(_: str) -> Iterator[Run]:
    yield map


@contextmanager
def processes(_: str) -> Iterator[Run]:
    # Avoid "fork", because any object store clients that are already open are not fork-safe.
    try:
        with ProcessPoolExecutor(
            os.cpu_count(),
            get_context("forkserver"),
            signal.signal,
            (signal.SIGINT, signal.SIG_DFL),  # Exit on Ctrl-C without a traceback.
        ) as pool:
            yield pool.map
    except BrokenProcessPool:
        raise AppError(
            "A task process exited unexpectedly. Either the app terminated it or it ran out of "
            "memory. Run again with --engine sequential for more details."
        ) from None


@contextmanager
def dask(address: str) -> Iterator[Run]:
    """Run tasks on the Dask scheduler at ``address``, or on a local one if it is empty."""
    config: Any = import_module("dask.config")  # optional
    distributed: Any = import_module("distributed")
    here = {"processes": True, "threads_per_worker": 1, "dashboard_address": None}
    with (
        TemporaryDirectory() as scratch,  # Otherwise Dask leaves a directory behind.
        config.set({"temporary-directory": scratch, "scheduler-address": None}),
        distributed.Client(**({"address": address} if address else here)) as client,
    ):

        def run(task: Callable[[Any], Any], names: Sequence[Any]) -> Iterator[Any]:
            for future in distributed.as_completed(client.map(task, names, pure=False)):
                yield future.result()

        yield run


@contextmanager
def spark(address: str) -> Iterator[Run]:
    """Run tasks on the Spark master at ``address``, or on all local cores if it is empty."""
    sql: Any = import_module("pyspark.sql")  # optional
    # The driver and the executors need the same Python.
    os.environ.setdefault("PYSPARK_PYTHON", sys.executable)
    builder = sql.SparkSession.builder.master(address or "local[*]").appName("faultline")
    session = builder.config("spark.ui.showConsoleProgress", "false").getOrCreate()
    try:
        context = session.sparkContext
        context.setLogLevel("ERROR")

        def run(task: Callable[[Any], Any], names: Sequence[Any]) -> Iterator[Any]:
            yield from context.parallelize(names, len(names)).map(task).collect()

        yield run
    finally:
        session.stop()


@contextmanager
def ray(address: str) -> Iterator[Run]:
    """Run tasks on the Ray cluster at ``address``, or on a local one if it is empty."""
    client: Any = import_module("ray")  # optional
    # Without an address, Ray would join any cluster that it finds.
    client.init(address or "local", log_to_driver=False, logging_level=logging.ERROR)
    try:

        def run(task: Callable[[Any], Any], names: Sequence[Any]) -> Iterator[Any]:
            def call(name: Any) -> Any:  # Ray only accepts plain functions.
                return task(name)

            remote_call = client.remote(call)
            running = [remote_call.remote(name) for name in names]
            while running:
                (done,), running = client.wait(running)
                yield client.get(done)

        yield run
    finally:
        client.shutdown()


ENGINES: dict[str, Callable[[str], Any]] = {
    "sequential": sequential,
    "processes": processes,
    "dask": dask,
    "spark": spark,
    "ray": ray,
}
