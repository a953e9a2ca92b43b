"""Run tasks on a local or remote Dask cluster."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Iterator
from concurrent.futures import CancelledError, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from queue import Empty, SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any

from distributed import KilledWorker, SchedulerPlugin, WorkerPlugin

from wc.errors import AppError, CannotRunJob
from wc.mapreduce.base_job import Job
from wc.mapreduce.engines.base import PoolEngine, WorkerWatch, quiet
from wc.mapreduce.engines.pool import Reply, Request
from wc.mapreduce.engines.remote_code import ROOT, Remote, archive

PLUGINS = "dask_plugins.py"
#: The body of a task. The scheduler unpickles tasks, so they cannot refer to our functions.
TASK = "__import__('distributed').get_worker().plugins[name].pool.call(request)"
#: How many times to retry a call that failed because its worker was shutting down.
RETRIES = 3
#: How often to check that the cluster has workers while waiting for a reply.
POLL_SECONDS = 0.5
#: Tasks run in child processes, so a local cluster only needs one worker with a thread per core.
LOCAL = {
    "processes": False, "n_workers": 1, "memory_limit": None, "dashboard_address": None,
    "protocol": "tcp://", "host": "127.0.0.1",
    "scheduler_kwargs": {"dashboard": False, "dashboard_address": "127.0.0.1:0"},
}  # fmt: skip


class RemoteWorkerPlugin(Remote, WorkerPlugin):
    """Dask uses a plugin's base class to decide where to install it."""

    idempotent = False


class RemoteSchedulerPlugin(Remote, SchedulerPlugin):
    idempotent = False


class Dask(PoolEngine):
    def __init__(self, client: Any) -> None:
        self._client, self._name = client, f"faultline-{secrets.token_hex(8)}"
        self._address = client.scheduler.address
        self._watch = WorkerWatch(f"The Dask scheduler at {self._address} has no workers")
        self._futures: list[Any] = []

    def install(self, code: str | bytes) -> None:
        name, client, pool = self._name, self._client, Remote("pool.py", "Pool")
        cleanup = RemoteSchedulerPlugin(PLUGINS, "Cleanup(*args)", args=(name, client.id))
        plugin = RemoteWorkerPlugin(PLUGINS, "JobPlugin(*args)", args=(name, pool, code))
        with self._translate_errors():
            client.register_plugin(cleanup, name=name)
            with suppress(OSError):  # A worker has just died. The others still get the plugin.
                client.register_plugin(plugin, name=name)

    def uninstall(self) -> None:
        """Stop the job's tasks now, before the caller removes the directory that they write to."""
        if self._client.status == "running":
            with suppress(Exception):  # The scheduler also cleans up when we disconnect.
                self._client.cancel(self._futures)
                self._client.unregister_worker_plugin(self._name)

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        return self._evaluate(TASK, [{"name": self._name, "request": each} for each in requests])

    def broadcast(self, request: Request) -> list[Reply]:
        with self._translate_errors():
            for _ in range(RETRIES):
                if not self._client.nthreads():
                    # An autoscaling cluster only starts workers when it has a task to run.
                    list(self._evaluate("None", [{}]))
                ask = Remote(PLUGINS, "ask")
                replies = self._client.run(ask, self._name, request, on_error="ignore")
                if replies:
                    return list(replies.values())
        raise CannotRunJob(
            f"No worker of the Dask scheduler at {self._address} responded. Check their logs."
        )

    def _evaluate(self, expression: str, scopes: list[dict[str, Any]]) -> Iterator[tuple[int, Any]]:
        """Run a task for each scope, and yield its index and the value of the expression."""
        prefix = f"faultline-{secrets.token_hex(8)}"
        indexes = {f"{prefix}-{index}": index for index in range(len(scopes))}
        finished: SimpleQueue[Any] = SimpleQueue()
        with self._translate_errors():
            task = partial(eval, expression, {})
            self._futures = self._client.map(task, scopes, key=list(indexes), retries=RETRIES)
            for future in self._futures:
                future.add_done_callback(finished.put)
            while indexes:
                try:
                    future = finished.get(timeout=POLL_SECONDS)
                except Empty:
                    self._watch.update(len(self._client.nthreads()))
                    continue
                value = self._fetch(future)
                self._watch.update(1)
                future.release()
                yield indexes.pop(future.key), value

    def _fetch(self, future: Any) -> Any:
        """Return a finished task's value, however long the transfer takes.

        If the value is lost with its worker, Dask runs the task again, which needs another worker.
        """
        loop = self._client.loop.asyncio_loop
        transfer = asyncio.run_coroutine_threadsafe(self._gather(future), loop)
        try:
            while not wait([transfer], timeout=POLL_SECONDS).done:
                self._watch.update(len(self._client.nthreads()))
            return transfer.result()
        finally:
            transfer.cancel()

    async def _gather(self, future: Any) -> Any:
        return await self._client.gather(future, asynchronous=True)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (AppError, CannotRunJob):
            raise
        except KilledWorker as error:
            raise AppError(
                "Several Dask workers died while running the same task, most recently "
                f"{error.last_worker.address}. Check whether they ran out of memory."
            ) from None
        except Exception as error:
            if isinstance(error, OSError | CancelledError) or self._client.status != "running":
                raise CannotRunJob(
                    f"The Dask scheduler at {self._address} disconnected or cancelled the job. "
                    "Check that it is running, and run the job again."
                ) from None
            raise CannotRunJob(
                f"The Dask cluster at {self._address} failed with {error!r}. "
                "Check its logs, and that it has the same version of Dask as this machine."
            ) from None


@contextmanager
def start(address: str, job: Job) -> Iterator[Dask]:
    """Connect to the Dask scheduler at ``address``, or start a local one if it is empty."""
    # A closed client can leave timeouts behind, which asyncio logs whenever they are collected.
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    with quiet(), ExitStack() as stack:
        scratch = stack.enter_context(TemporaryDirectory())  # Dask leaves a directory behind.
        settings = {"temporary-directory": scratch, "scheduler-address": None}
        stack.enter_context(import_module("dask.config").set(settings))
        try:
            options = {"address": address} if address else LOCAL
            client = import_module("distributed").Client(**options)
        except Exception as error:
            if not address:
                raise CannotRunJob(f"Cannot start a local Dask cluster: {error}") from None
            raise CannotRunJob(
                f"Cannot connect to the Dask scheduler at {address}: {str(error).rstrip('.')}. "
                "Check that it is running, and that --address has the form tcp://HOST:PORT."
            ) from None
        stack.callback(_disconnect, client)
        engine = Dask(client)
        stack.callback(engine.uninstall)
        engine.install(archive(job) if address else ROOT)
        yield engine


def _disconnect(client: Any) -> None:
    with suppress(Exception):  # This must not hide the job's result or error.
        client.close()
