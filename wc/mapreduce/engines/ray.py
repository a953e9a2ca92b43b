"""Run tasks on Ray workers."""

from __future__ import annotations

import atexit
import logging
import secrets
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from types import ModuleType
from typing import Any

from wc.errors import AppError
from wc.mapreduce.base_job import Job
from wc.mapreduce.engines.base import PoolEngine
from wc.mapreduce.engines.pool import Reply, Request
from wc.mapreduce.engines.remote_code import ROOT, Remote, archive


class Ray(PoolEngine):
    def __init__(self, ray: Any, code: str | bytes) -> None:
        shared, name = ray.put((Remote("pool.py", "Pool"), code)), f"job_{secrets.token_hex(8)}"

        def task(request: Request) -> Any:  # This is pickled by value, and must not use `wc`.
            state = vars(sys.modules.setdefault(name, ModuleType(name)))  # kept between tasks
            if "pool" not in state:
                pool_class, code = ray.get(shared)
                directory = f"{tempfile.gettempdir()}/faultline-{secrets.token_hex(8)}"
                state["pool"] = pool_class(code, directory, ray.get_runtime_context().get_node_id())
                atexit.register(state["pool"].close)
            return state["pool"].call(request)

        self._ray, self._task = ray, ray.remote(task)

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        indexes = {self._task.remote(request): index for index, request in enumerate(requests)}
        while indexes:
            (done,), _ = self._ray.wait(list(indexes))
            yield indexes.pop(done), self._ray.get(done)

    def broadcast(self, request: Request) -> list[Reply]:
        on_node = import_module("ray.util.scheduling_strategies").NodeAffinitySchedulingStrategy
        tasks = [
            self._task.options(num_cpus=0, scheduling_strategy=on_node(node["NodeID"], soft=True))
            for node in self._ray.nodes()
            if node["Alive"] and node["Resources"].get("CPU")
        ]
        return list(self._ray.get([task.remote(request) for task in tasks or [self._task]]))


@contextmanager
def start(address: str, job: Job) -> Iterator[Ray]:
    """Connect to the Ray cluster at ``address``, or start a local one if it is empty."""
    ray = import_module("ray")
    # Without an address, Ray would join any cluster that it finds.
    ray.init(address or "local", log_to_driver=False, logging_level=logging.ERROR)
    try:
        yield Ray(ray, archive(job) if address else ROOT)
    except ray.exceptions.RayError as error:
        raise AppError(f"The Ray job failed: {error}") from None
    finally:
        ray.shutdown()
