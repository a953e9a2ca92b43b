"""Build the specification of a new job, choosing its split size, batch size and compression."""

from __future__ import annotations

import math
import time

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.inputs.file_rows import FilesByHost, all_rows, size_of
from faultline.cluster.jobs.inputs.plan_files import files_per_split
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline_common.free_memory import free_memory
from provision.inventory.schema import Inventory
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.spec import JobSpec, Stream

#: Commit methods that count a split twice if its worker dies at the wrong moment.
NON_ATOMIC_COMMITS = ("pipeline", "per-word")

#: The value of `JobSpec.publish` that sets no limit on the number of published words.
PUBLISH_EVERY_WORD = 0

MIB = 1 << 20

#: The size of "auto" splits is chosen to give each worker about this many splits.
SPLITS_PER_WORKER = 4
#: The limits for that size, in bytes.
SMALLEST_SPLIT = MIB // 4
LARGEST_SPLIT = 16 * MIB
#: Splits of at least this size are doubled, because a word that occurs in both halves is then
#: stored, replicated and added up only once.
DOUBLED_SPLIT = 12 * MIB

#: Workers claim small splits in batches of about this many bytes.
BATCH_BYTES = MIB
MAX_BATCH_FILES = 4096
MAX_BATCH_SPLITS = 256
#: Streams use smaller batches, because a batch is committed as a whole and per-file latency
#: matters.
MAX_STREAM_BATCH_SPLITS = 8

#: Deltas are compressed if the input has at least this many bytes.
COMPRESSION_THRESHOLD = 64 * MIB
#: On one machine, deltas stay uncompressed until the input size times the number of replicas
#: reaches this many bytes, or this share of the free memory. Deltas are about 1/4 of the input.
LOCAL_COMPRESSION_THRESHOLD = 2048 * MIB
LOCAL_MEMORY_SHARE = 0.25

#: The delay before a stream starts sending, in seconds: a fixed amount plus an amount per input.
START_DELAY = 2.0
START_DELAY_PER_INPUT = 20e-6


def build_spec(inventory: Inventory, request: JobRequest, files: FilesByHost) -> JobSpec:
    """Build a job's specification from a request and the files assigned to each host."""
    sizes = [size_of(row) for row in all_rows(files)]
    workers = _choose_workers(inventory, request["workers"])
    split_bytes = _split_size(request, sum(sizes), len(workers))
    stream = _with_start_time(request.stream, len(sizes)) if request.stream else None
    name = request.name or job_lookup.automatic_name("stream" if stream else "job")

    return JobSpec(
        name=name,
        created=time.time(),
        input=request.input,
        origins=tuple(sorted(files)),
        shared=request.shared,
        stream=stream,
        tasks=request.tasks,
        **JOB_OPTIONS.stored_fields(request.options),
        by_field=request.reading.by_field,
        # How the work is divided. A job that names no workers uses all of them.
        workers=tuple(workers) if request["workers"] else (),
        split_bytes=split_bytes,
        batch=_batch_size(request, files, sizes, split_bytes),
        speculate=_may_speculate(request),
        # How the counts are stored. A job without deltas publishes every word.
        publish=request["publish"] if request.has_deltas else PUBLISH_EVERY_WORD,
        compressed=_is_worth_compressing(inventory, request, sum(sizes)),
        manual_repair=request["repair"] == "manual",
    )


def _choose_workers(inventory: Inventory, limit: int) -> list[str]:
    """Pick ``limit`` workers round-robin across the hosts, and return their names.

    If ``limit`` is 0, the job uses all workers.
    """
    worker_counts = {host.name: inventory.workers_of(host).per_host for host in inventory.hosts}
    most_workers = max(worker_counts.values(), default=0)

    names = []
    for index in range(most_workers):
        for host, worker_count in worker_counts.items():
            if index < worker_count:
                names.append(f"{host}/worker-{index}")
    return names[:limit] if limit else names


def _split_size(request: JobRequest, input_bytes: int, worker_count: int) -> int:
    """Return the requested split size in bytes, or choose one if the request says "auto"."""
    requested_size = request["split_size"]
    if isinstance(requested_size, int):
        return requested_size

    split_count = worker_count * SPLITS_PER_WORKER
    ideal_size = math.ceil(input_bytes / split_count)
    size = max(SMALLEST_SPLIT, min(LARGEST_SPLIT, ideal_size))
    if request.tasks or request.stream:
        return size

    # Doubling a large split saves work, because a word in both halves is then stored only once.
    return 2 * size if size >= DOUBLED_SPLIT else size


def _batch_size(
    request: JobRequest, files: FilesByHost, file_sizes: list[int], split_bytes: int
) -> int:
    """Return the number of splits that a worker claims at once."""
    # Tasks can be slow, and splits without deltas are committed one at a time.
    if request.tasks or not request.has_deltas:
        return 1

    group_sizes = [files_per_split(rows, request.reading) for rows in files.values()]
    files_in_split = max(group_sizes, default=1)
    mean_split_bytes = _estimate_mean_split(file_sizes, files_in_split, split_bytes)

    batch_size = min(
        MAX_STREAM_BATCH_SPLITS if request.stream else MAX_BATCH_SPLITS,
        BATCH_BYTES // mean_split_bytes,
        MAX_BATCH_FILES // files_in_split,
    )
    return max(1, batch_size)


def _estimate_mean_split(file_sizes: list[int], files_in_split: int, split_bytes: int) -> int:
    """Estimate the mean size of a job's splits in bytes. The result is at least 1."""
    mean_file_bytes = sum(file_sizes) // max(1, len(file_sizes))

    # Small files are grouped, but a split with several files is at most SMALLEST_SPLIT bytes.
    group_bytes = min(SMALLEST_SPLIT, files_in_split * mean_file_bytes)
    undivided_bytes = max(1, mean_file_bytes, group_bytes)

    # Large files are divided into several splits.
    return min(split_bytes, undivided_bytes)


def _with_start_time(stream: Stream, input_count: int) -> Stream:
    """Schedule a stream to start sending once all hosts have had enough time to receive it."""
    begins = time.time() + START_DELAY + input_count * START_DELAY_PER_INPUT
    return stream.rescheduled(begins=begins)


def _may_speculate(request: JobRequest) -> bool:
    """Return True if idle workers may make a second attempt at slow splits."""
    if request["commit"] in NON_ATOMIC_COMMITS:  # A second attempt would count the split twice.
        return False
    return not request["no_speculation"]


def _is_worth_compressing(inventory: Inventory, request: JobRequest, input_bytes: int) -> bool:
    """Return True if a job needs to save memory or bandwidth, even though it will be slower.

    Compression halves the traffic and the size of every replica and archive, but can cost a sixth
    of the speed. Hosts that share a machine have no traffic to save, so their threshold is higher.
    """
    if request.tasks or request.stream or not request.has_deltas:
        return False
    if input_bytes < COMPRESSION_THRESHOLD:
        return False

    if inventory.cluster.connection == "ssh":
        return True
    has_memory_limit = isinstance(inventory.redis.max_memory, int)
    if has_memory_limit:
        return True

    threshold = min(LOCAL_COMPRESSION_THRESHOLD, LOCAL_MEMORY_SHARE * free_memory())
    return input_bytes * len(inventory.redis_hosts) >= threshold
