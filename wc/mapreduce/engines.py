"""Engines, which run a job's tasks. All run the same tasks, so all outputs are the same bytes.

sequential  runs tasks in this process, one after the other
processes   in one process for each processor
dask        on Dask's workers: those of a scheduler, or processes on this machine
spark       on Spark's executors
ray         on Ray's workers

The last three are optional. Their workers need this package and a shared file system.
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

#: Runs a task for each name or number, and yields the answers as they arrive, in any order.
Run = Callable[[Callable[[Any], Any], Sequence[Any]], Iterator[Any]]


@contextmanager
def sequential(_: str) -> Iterator[Run]:
    yield map


@contextmanager
def processes(_: str) -> Iterator[Run]:
    # Not "fork": the clients of object stores, which are open already, do not survive it.
    try:
        with ProcessPoolExecutor(
            os.cpu_count(),
            get_context("forkserver"),
            signal.signal,
            (signal.SIGINT, signal.SIG_DFL),  # Ctrl-C ends a task without a traceback
        ) as pool:
            yield pool.map
    except BrokenProcessPool:
        raise AppError(
            "A task process exited unexpectedly. Either the app terminated it or it ran out of "
            "memory. Run again with --engine sequential for more details."
        ) from None


@contextmanager
def dask(address: str) -> Iterator[Run]:
    """``address``: the scheduler's; "" starts one here."""
    config: Any = import_module("dask.config")  # optional
    distributed: Any = import_module("distributed")
    here = {"processes": True, "threads_per_worker": 1, "dashboard_address": None}
    with (
        TemporaryDirectory() as scratch,  # else Dask would leave a folder behind
        config.set({"temporary-directory": scratch, "scheduler-address": None}),
        distributed.Client(**({"address": address} if address else here)) as client,
    ):

        def run(task: Callable[[Any], Any], names: Sequence[Any]) -> Iterator[Any]:
            for future in distributed.as_completed(client.map(task, names, pure=False)):
                yield future.result()

        yield run


@contextmanager
def spark(address: str) -> Iterator[Run]:
    """``address``: the master's; "" uses all processors here."""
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
    """``address``: the cluster's; "" starts one here."""
    client: Any = import_module("ray")  # optional
    # Without an address, Ray would join any cluster that it finds.
    client.init(address or "local", log_to_driver=False, logging_level=logging.ERROR)
    try:

        def run(task: Callable[[Any], Any], names: Sequence[Any]) -> Iterator[Any]:
            def call(name: Any) -> Any:  # Ray accepts functions only, no other callables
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
