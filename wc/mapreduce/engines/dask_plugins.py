"""The plugins that give each Dask worker a pool for the duration of a job.

The scheduler and the workers receive this module as source code, so it must not import `wc`.
"""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING

from distributed import SchedulerPlugin, WorkerPlugin

if TYPE_CHECKING:
    from distributed import Scheduler, Worker

    from wc.mapreduce.engines.pool import Pool, Request


class JobPlugin(WorkerPlugin):
    """Holds a job's pool. Dask also installs it on workers that join or restart later."""

    def __init__(self, name: str, pool_class: type[Pool], code: str | bytes) -> None:
        self.name = name
        self._pool_class = pool_class
        self._code = code

    def setup(self, worker: Worker) -> None:
        directory = os.path.join(worker.local_directory, self.name)
        self.pool = self._pool_class(self._code, directory, worker.address)

    async def teardown(self, worker: Worker) -> None:  # noqa: ARG002 - Dask passes it by name
        await asyncio.to_thread(self.pool.close)


class Cleanup(SchedulerPlugin):
    """Removes a job's plugins when its client disconnects, even if the client was killed."""

    def __init__(self, name: str, client: str) -> None:
        self.name = name
        self._client = client

    def remove_client(self, scheduler: Scheduler, client: str) -> None:
        if client == self._client:
            scheduler.remove_plugin(self.name)
            if self.name in scheduler.worker_plugins:
                scheduler.loop.add_callback(scheduler.unregister_worker_plugin, None, self.name)


async def ask(name: str, request: Request, dask_worker: Worker) -> object:
    """Run a request immediately, even if other jobs are using all of the worker's threads."""
    return await asyncio.to_thread(dask_worker.plugins[name].pool.call, request)
