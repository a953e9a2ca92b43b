"""Sample a job's metrics once per second and save them in the host's job directory.

The samples are used to draw timelines (faultline/cluster/runs/). Recording is always on, and
continues even while Redis is down. A power cut loses the last few seconds of samples.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import islice
from pathlib import Path

from faultline_common.files import atomic_file, checked_json
from wc.driver.job_context import JobContext
from wc.driver.redis_clock import RedisClock
from wc.errors import Unavailable
from wc.host import work_log, worker_files
from wc.protocol.job_progress import ReplicaProgress, Sample

log = logging.getLogger(__name__)

NAME = "samples.jsonl"
#: The sampling interval.
SECONDS = 1.0
#: The file is downsampled by half when it reaches this size, which takes about 17 hours.
MAX_FILE_BYTES = 64 << 20
#: The job statistics to record.
STATS = ("takeovers", "speculations", "duplicates", "failures")
#: How many characters of Redis's run ID to record.
ID_LENGTH = 8


class Recorder(threading.Thread):
    """A thread that samples a job's metrics until ``end`` is called.

    ``figures`` supplies the part of each `Sample` that only the job loop knows. The recorder adds
    the state of the host's processes and of its Redis.
    """

    def __init__(self, job: JobContext, figures: Callable[[], Sample]) -> None:
        super().__init__(name=f"record-{job.name}", daemon=True)
        self._job = job
        self._figures = figures
        self._redis_clock = RedisClock(job)
        self._replica: ReplicaProgress = {}
        self._ended = threading.Event()
        self._lock = threading.Lock()
        #: The most recent sample.
        self.latest: Sample = {}

    def run(self) -> None:
        due = time.monotonic()
        while not self._ended.wait(max(0.0, due - time.monotonic())):
            self.record()
            # Skip missed samples. Catching up would only add to the load that delayed them.
            missed = max(0.0, time.monotonic() - due) // SECONDS
            due += SECONDS * (1 + missed)

    def end(self) -> None:
        self._ended.set()

    def record(self) -> None:
        """Take a sample and append it to the file."""
        with self._lock:
            sample: Sample = {"at": self._job.now(), "host": self._job.host, **self._figures()}
            sample |= self._measure_processes()
            try:
                sample |= self._measure_redis()
            except Unavailable:
                sample["redis"] = None
            sample["replica"] = self._replica

            self.latest = sample
            self._append(sample)

    def _measure_processes(self) -> Sample:
        """Return the workers' PIDs, the work that they have done, and the memory in use."""
        jobs = self._job.config.jobs
        pids = worker_files.live_workers(jobs)
        totals = work_log.of_job(jobs, self._job.name)
        return {
            "workers": pids,
            "work": {name: (work.bytes, round(work.seconds, 4)) for name, work in totals.items()},
            "memory": {
                "driver": worker_files.resident_bytes(os.getpid()),
                "workers": sum(worker_files.resident_bytes(pid) for pid in pids.values()),
            },
        }

    def _measure_redis(self) -> Sample:
        """Return the measurements of the local Redis, and remember the state of its replica."""
        job = self._job
        server = job.own.server()
        status = job.store.status(job.origins)

        applied = {name: origin.applied for name, origin in status.origins.items()}
        # Samples repeat this for as long as Redis is down.
        self._replica = {"digest": status.digest, "applied": applied}
        latencies, oldest = self._redis_clock.take_figures()
        return {
            "redis": {"id": server.run_id[:ID_LENGTH], "memory": server.used_memory},
            "oldest": oldest,
            "stats": {name: status.stats.get(name, 0) for name in STATS},
            "latency": latencies,
        }

    def _append(self, sample: Sample) -> None:
        path = self._job.folder.path / NAME
        try:
            checked_json.append(path, [sample])
            if path.stat().st_size >= MAX_FILE_BYTES:
                halve(path)
        except OSError as error:  # a full disk must not stop the job
            log.warning("%s: %s", self._job.name, error)


def halve(path: Path) -> None:
    """Halve the size of a recording by merging each pair of samples.

    The later sample is kept and the latency histograms are combined. The file still covers the
    whole stream, with older data at a lower resolution.
    """
    samples = checked_json.read_rows(path)
    with atomic_file.replacing(path) as halved:
        while pair := list(islice(samples, 2)):
            merged = pair[-1] | {"latency": _combined_latencies(pair)}
            halved.write(checked_json.encode(merged) + b"\n")


def _combined_latencies(samples: list[Sample]) -> dict[str, Counter[int]]:
    """Add up the samples' latency histograms for each stage."""
    combined: dict[str, Counter[int]] = defaultdict(Counter)
    for sample in samples:
        for stage, histogram in sample.get("latency", {}).items():
            combined[stage].update(histogram)
    return combined
