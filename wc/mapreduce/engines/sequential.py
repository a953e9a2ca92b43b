"""Run tasks one at a time in the current process."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from typing import Any

from wc.mapreduce.job import MapReduceJob


class Sequential:
    def run(self, job: MapReduceJob, method: str, names: Sequence[Any]) -> Iterator[Any]:
        return map(getattr(job, method), names)

    def ask_workers(self, _job: MapReduceJob, _method: str) -> dict[str, Any]:
        return {}


def start(_address: str, _job: MapReduceJob) -> nullcontext[Sequential]:
    return nullcontext(Sequential())
