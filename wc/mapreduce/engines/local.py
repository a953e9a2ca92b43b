"""Run tasks on this machine, either one at a time in this process or in one process per core."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing, nullcontext
from typing import Any

from wc.mapreduce.engines.base import PoolEngine
from wc.mapreduce.engines.pool import Pool, Reply, Request
from wc.mapreduce.engines.remote_code import ROOT
from wc.mapreduce.job import MapReduceJob


class Sequential:
    def run(self, job: MapReduceJob, method: str, names: Sequence[Any]) -> Iterator[Any]:
        return map(getattr(job, method), names)

    def ask_workers(self, _job: MapReduceJob, _method: str) -> dict[str, Any]:
        return {}


def start_sequential(_address: str, _job: MapReduceJob) -> nullcontext[Sequential]:
    return nullcontext(Sequential())


class Processes(PoolEngine):
    def __init__(self) -> None:
        self._pool, self._threads = Pool(ROOT, attempts=1), ThreadPoolExecutor(os.cpu_count())

    def distribute(self, requests: list[Request]) -> Iterator[tuple[int, Reply]]:
        indexes = {
            self._threads.submit(self._pool.call, request): index
            for index, request in enumerate(requests)
        }
        for future in as_completed(indexes):
            yield indexes[future], future.result()

    def broadcast(self, _request: Request) -> list[Reply]:
        return []

    def close(self) -> None:
        self._pool.close()
        self._threads.shutdown(cancel_futures=True)


def start_processes(_address: str, _job: MapReduceJob) -> closing[Processes]:
    return closing(Processes())
