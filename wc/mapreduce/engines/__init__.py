"""Engines for running map and reduce tasks. They all produce byte-for-byte identical output.

sequential  Run tasks one at a time in the current process.
processes   Run tasks in one process per core.
dask        Run tasks on a local or remote Dask cluster.
spark       Run tasks on Spark executors.
ray         Run tasks on Ray workers.

An app needs its own working directory, imports and hash seed, so it never runs inside a worker,
which other jobs may share. Instead, the engine (base.py) sends each task to a pool on the worker
(pool.py), and the pool passes it to a child process (child.py). Remote workers receive the app's
files and a copy of this package with the job (remote_code.py).
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from wc.mapreduce.engines.base import Engine
    from wc.mapreduce.job import MapReduceJob


def _start(
    module: str, function: str, address: str, job: MapReduceJob
) -> AbstractContextManager[Engine]:
    """Start an engine. Raises ModuleNotFoundError if it needs a package that is not installed."""
    start = getattr(import_module(f"{__name__}.{module}"), function)
    engine: AbstractContextManager[Engine] = start(address, job)
    return engine


ENGINES = {
    "sequential": partial(_start, "local", "start_sequential"),
    "processes": partial(_start, "local", "start_processes"),
    **{name: partial(_start, name, "start") for name in ("dask", "spark", "ray")},
}
