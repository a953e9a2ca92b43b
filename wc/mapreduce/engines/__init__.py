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
