"""Engines for running map and reduce tasks. They all produce byte-for-byte identical output.

sequential  Run tasks one at a time in the current process.
processes   Run tasks in one process per core.
dask        Run tasks on a local or remote Dask cluster.
spark       Run tasks on Spark executors.
ray         Run tasks on Ray workers.

An app needs its own working directory, imports and hash seed, so it never runs inside a worker,
which other jobs may share. Instead, the engine (base.py) sends each task to a pool on the worker
(pool.py), and the pool passes it to a child process (child.py). Remote workers receive the app's
files and a copy of this package with the job (shipping.py).
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from wc.mapreduce.engines.base import Engine
    from wc.mapreduce.job import MapReduceJob


def _start(name: str, address: str, job: MapReduceJob) -> AbstractContextManager[Engine]:
    """Start an engine. Raises ModuleNotFoundError if it needs a package that is not installed."""
    engine: AbstractContextManager[Engine] = import_module(f"{__name__}.{name}").start(address, job)
    return engine


ENGINES = {
    name: partial(_start, name) for name in ("sequential", "processes", "dask", "spark", "ray")
}
