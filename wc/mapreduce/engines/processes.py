"""Run tasks in one process per core."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing

from wc.mapreduce.engines.base import PoolEngine
from wc.mapreduce.engines.pool import Pool, Reply, Request
from wc.mapreduce.engines.shipping import ROOT
from wc.mapreduce.job import MapReduceJob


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


def start(_address: str, _job: MapReduceJob) -> closing[Processes]:
    return closing(Processes())
