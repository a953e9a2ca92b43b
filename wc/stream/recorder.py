"""The recording of a job: one line of measurements per second, in the job's folder on each host.

Timelines are drawn from it (faultline/runs/). Every job is recorded, also when nobody
watches it, and while its Redis does not answer.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

from wc.backends.api import Unavailable
from wc.backends.redis.replica import Replica
from wc.core import work_log, worker_files
from wc.core.files import atomic_file, json_lines
from wc.jobs.folder import JobFolder

log = logging.getLogger(__name__)

NAME = "samples.jsonl"
#: Seconds between two lines.
SECONDS = 1.0
#: Size in bytes at which the file is halved, after about 17 hours.
MAX_FILE_BYTES = 64 << 20
#: The statistics of a job that are recorded.
STATS = ("takeovers", "speculations", "duplicates", "failures")

Row = dict[str, Any]


class Recorder(threading.Thread):
    """Records a job on its host until ``end`` is called.

    ``figures`` returns the driver's part of a line, cumulative since the job began:
    due, injected, committed, shed   inputs of a stream, else splits
    bytes, in_flight, waited (s), trouble

    The recorder adds:
    at         seconds since the epoch
    host
    oldest     age of the oldest split in flight (s)
    workers    {name: process id}
    work       {worker: [bytes, seconds of counting]} since the job began
    memory     {driver, workers} in bytes
    redis      {id, memory}, or null
    stats      see STATS
    latency    of a stream's inputs committed since the last line (wc.backends.api.Latencies)
    replica    {digest, applied {origin: dots}} of the host's own replica, when it last answered
    """

    def __init__(
        self,
        folder: JobFolder,
        own: Replica,
        origins: Sequence[str],
        figures: Callable[[], Row],
    ) -> None:
        super().__init__(name=f"record-{folder.name}", daemon=True)
        self._folder, self._own, self._origins = folder, own, origins
        self._figures = figures
        self._replica: Row = {}
        self._ended = threading.Event()
        self._lock = threading.Lock()
        #: The last line that was recorded.
        self.latest: Row = {}

    def run(self) -> None:
        due = time.monotonic()
        while not self._ended.wait(max(0.0, due - time.monotonic())):
            self.record()
            due += SECONDS

    def end(self) -> None:
        self._ended.set()

    def record(self) -> None:
        """Record a line."""
        with self._lock:
            row = {"at": time.time(), "host": self._own.name, **self._figures()}
            workers = worker_files.live_workers(self._folder.path.parent)
            row["workers"] = workers
            work = work_log.of_job(self._folder.path.parent, self._folder.name)
            row["work"] = {name: [w.bytes, round(w.seconds, 4)] for name, w in work.items()}
            row["memory"] = {
                "driver": worker_files.resident_bytes(os.getpid()),
                "workers": sum(map(worker_files.resident_bytes, workers.values())),
            }
            try:
                row |= self._ask_redis()
            except Unavailable:
                row["redis"] = None
            row["replica"] = self._replica
            self.latest = row
            path = self._folder.path / NAME
            try:
                json_lines.append(path, [row], durable=False)
                if path.stat().st_size >= MAX_FILE_BYTES:
                    halve(path)
            except OSError as error:  # counting goes on with a full disk
                log.warning("%s: %s", self._folder.name, error)

    def _ask_redis(self) -> Row:
        name, info = self._own.name, self._own.server()
        queue = self._own.queue(self._folder.name)
        status = self._own.job(self._folder.name).status(self._origins)
        applied = {name: origin.applied for name, origin in status.origins.items()}
        self._replica = {"digest": status.digest, "applied": applied}
        return {
            "redis": {"id": info["run_id"][:8], "memory": info["used_memory"]},
            "oldest": queue.oldest(name),
            "stats": {name: status.stats.get(name, 0) for name in STATS},
            "latency": queue.take_latencies(),
        }


def halve(path: Path) -> None:
    """Keep every second line of a recording, and the last, with the latencies of those left out.
    So it has the whole stream, whose earlier hours are coarser."""
    recorded = json_lines.read(path)
    with atomic_file.replacing(path) as kept:
        while rows := list(islice(recorded, 2)):
            latency: dict[str, Counter[str]] = defaultdict(Counter)
            for row in rows:
                for stage, histogram in row.get("latency", {}).items():
                    latency[stage].update(histogram)
            kept.write(json.dumps(rows[-1] | {"latency": latency}).encode() + b"\n")
