"""Sample a job's metrics once per second and save them in the host's job directory.

The samples are used to draw timelines (faultline/runs/). Recording is always on, and continues even
while Redis is down. A power cut loses the last few seconds of samples.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

from faultline_common.files import atomic_file, json_lines
from wc.driver.job_context import JobContext
from wc.errors import Unavailable
from wc.host import work_log, worker_files

log = logging.getLogger(__name__)

NAME = "samples.jsonl"
#: The sampling interval.
SECONDS = 1.0
#: The file is downsampled by half when it reaches this size, which takes about 17 hours.
MAX_FILE_BYTES = 64 << 20
#: The job statistics to record.
STATS = ("takeovers", "speculations", "duplicates", "failures")

Row = dict[str, Any]


class Recorder(threading.Thread):
    """A thread that samples a job's metrics until ``end`` is called.

    ``figures`` supplies the driver's metrics: bytes, in_flight, waited (in seconds), trouble, and
    the running totals due, injected, committed and shed. The totals count inputs for a stream and
    splits for other jobs. The recorder adds:

    - at, host: the Unix time and the host name.
    - oldest: the age of the oldest in-flight split, in seconds.
    - workers: {name: PID}.
    - work: {worker: [bytes, seconds spent counting]} since the job started.
    - memory: {driver, workers}, in bytes.
    - redis: {id, memory}, or null if Redis is unreachable.
    - stats: see STATS.
    - latency: stream latencies since the previous sample (wc.backends.backend_types.Latencies).
    - replica: the last known {digest, applied: {origin: count}} for the local replica.
    """

    def __init__(self, job: JobContext, figures: Callable[[], Row]) -> None:
        super().__init__(name=f"record-{job.name}", daemon=True)
        self._job = job
        self._figures = figures
        self._replica: Row = {}
        self._ended = threading.Event()
        self._lock = threading.Lock()
        #: The most recent sample.
        self.latest: Row = {}

    def run(self) -> None:
        due = time.monotonic()
        while not self._ended.wait(max(0.0, due - time.monotonic())):
            self.record()
            # Skip missed samples. Catching up would only add to the load that delayed them.
            due += SECONDS * (1 + max(0.0, time.monotonic() - due) // SECONDS)

    def end(self) -> None:
        self._ended.set()

    def record(self) -> None:
        """Take a sample and append it to the file."""
        with self._lock:
            row = {"at": time.time(), "host": self._job.host, **self._figures()}
            workers = worker_files.live_workers(self._job.config.jobs)
            row["workers"] = workers
            work = work_log.of_job(self._job.config.jobs, self._job.name)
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
            path = self._job.folder.path / NAME
            try:
                json_lines.append(path, [row], durable=False)
                if path.stat().st_size >= MAX_FILE_BYTES:
                    halve(path)
            except OSError as error:  # a full disk must not stop the job
                log.warning("%s: %s", self._job.name, error)

    def _ask_redis(self) -> Row:
        name, info = self._job.host, self._job.own.server()
        queue = self._job.own.queue(self._job.name)
        status = self._job.store.status(self._job.origins)
        applied = {name: origin.applied for name, origin in status.origins.items()}
        self._replica = {"digest": status.digest, "applied": applied}
        return {
            "redis": {"id": info.run_id[:8], "memory": info.used_memory},
            "oldest": queue.oldest(name),
            "stats": {name: status.stats.get(name, 0) for name in STATS},
            "latency": queue.take_latencies(),
        }


def halve(path: Path) -> None:
    """Halve the size of a recording by merging each pair of samples.

    The later sample is kept and the latency histograms are combined. The file still covers the
    whole stream, with older data at a lower resolution.
    """
    recorded = json_lines.read(path)
    with atomic_file.replacing(path) as kept:
        while rows := list(islice(recorded, 2)):
            latency: dict[str, Counter[str]] = defaultdict(Counter)
            for row in rows:
                for stage, histogram in row.get("latency", {}).items():
                    latency[stage].update(histogram)
            kept.write(json.dumps(rows[-1] | {"latency": latency}).encode() + b"\n")
