"""Turn a job's options into the specification that the hosts store."""

from __future__ import annotations

import dataclasses
import math
import shlex
import time
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from faultline.jobs import option_values
from faultline.jobs.planning import commit_variants, input_patterns
from faultline.jobs.planning.deal_files import COMPRESSION, files_per_split, size_of
from faultline.jobs.state import job_names
from faultline.jobs.state.job_names import JobError
from provision.inventory.model import Inventory
from wc.core.free_memory import free_memory
from wc.jobs.reading import Reading
from wc.jobs.spec import NAME, JobSpec
from wc.jobs.stream import Stream
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import Row

#: The version of the tokenizer rules used for new jobs (see wc/text/tokenizers.py).
#: Version 4 only affects CSV files, so other jobs can still run on hosts that do not have it.
WORD_RULES, CSV_RULES = 3, 4

MIB = 1 << 20
#: The size limits for "auto" splits, in bytes. Within these limits, the size is chosen to give each
#: worker about SPLITS_PER_WORKER splits.
SMALLEST_SPLIT, LARGEST_SPLIT = MIB // 4, 16 * MIB
SPLITS_PER_WORKER = 4
#: Workers claim small splits in batches. These are the target size of a batch in bytes, and its
#: maximum numbers of splits and files.
BATCH_BYTES, BATCH_SPLITS, BATCH_FILES = MIB, 256, 4096
#: Streams use smaller batches, because a batch is committed as a whole and per-file latency
#: matters.
STREAM_SPLITS = 8
#: Deltas are compressed if the input is at least this large.
COMPRESSED_BYTES = 64 * MIB
#: On one machine, deltas stay uncompressed until the input size times the number of replicas
#: reaches this many bytes, or this share of the free memory. Deltas are about 1/4 of the input.
LOCAL_BYTES, LOCAL_MEMORY_SHARE = 3072 * MIB, 0.25
#: The delay before a stream starts sending, in seconds: a fixed amount plus an amount per input.
START_DELAY, START_DELAY_PER_INPUT = 2.0, 20e-6


@dataclasses.dataclass(frozen=True)
class JobRequest:
    """The validated options for a job.

    - ``input``: newline-separated globs (see input_patterns.py). May be empty.
    - ``name``: the job name, or an empty string to generate one.
    - ``split_size``: a size in bytes, or "auto".
    - ``write_quorum``: the write quorum, or 0 to use the inventory setting.
    - ``workers``: how many workers to use, or 0 for all.
    - ``publish``: how many words to publish, 0 for all, or None for the default.
    - ``commit``: the commit variant (see commit_variants.py), or None for the default.
    - ``stream``: the stream options (see jobs/stream/options.py).
    - ``records``: the number of tweets per input, or 0 to use whole files.
    - ``tasks`` and ``rows``: the tasks and inputs of a map-reduce job.
    - ``is_new``: True if the name is known to be unused.
    - ``repair``: "auto", "manual", or None for the default.
    - ``encoding`` and ``column``: see wc/jobs/reading.py. None if the option was not given.
    - ``utf16``: True if planning found UTF-16 or UTF-32 files.
    - ``given``: which of tokenizer, encoding_errors, split_size and local the user specified.
    - ``usual_quorum`` and ``all_workers``: what a ``write_quorum`` or ``workers`` of 0 stands for.
    """

    input: str
    name: str
    tokenizer: str
    encoding_errors: str
    split_size: int | str
    shared: bool
    speculate: bool = True
    write_quorum: int = 0
    workers: int = 0
    publish: int | None = None
    commit: str | None = None
    stream: Stream | None = None
    records: int = 0
    tasks: Tasks | None = None
    rows: Sequence[Row] | None = None
    is_new: bool = False
    repair: str | None = None
    encoding: str | None = None
    column: str | None = None
    utf16: bool = False
    given: frozenset[str] = frozenset()
    usual_quorum: int = 0
    all_workers: int = 0

    @property
    def rules(self) -> int:
        return CSV_RULES if self.tokenizer == "tweets-csv" else WORD_RULES

    @property
    def reading(self) -> Reading:
        rule = f"{self.tokenizer}-{self.rules}"
        return Reading(rule, self.encoding_errors, self.encoding or "", self.column or "text")


def require_valid_name(name: str) -> None:
    """Raise JobError if a job name is invalid. An empty name is allowed."""
    if name and not NAME.fullmatch(name):
        raise JobError(
            f"Invalid job name {name!r}. Use 1 to 64 letters, digits, '.', '_' or '-', starting "
            "with a letter or digit."
        )


def _conflicts(request: JobRequest, spec: JobSpec) -> list[str]:
    """Return an existing job's settings that contradict the options given in the request."""

    def if_given(name: str) -> object:
        return getattr(request, name) if name in request.given else None

    shown: dict[object, str] = {
        "": "utf-8",
        0: "all",
        option_values.DEFAULT_PUBLISHED_WORDS: "auto",
    }
    options = (
        ("--tokenizer", if_given("tokenizer"), spec.tokenizer),
        ("--encoding-errors", if_given("encoding_errors"), spec.errors),
        ("--encoding", request.encoding, spec.encoding),
        ("--column", request.column, spec.column),
        ("--publish", request.publish, spec.publish),
        ("--commit", request.commit, spec.commit),
        ("--repair", request.repair, "manual" if spec.manual_repair else "auto"),
        ("--write-quorum", request.write_quorum or None, spec.write_quorum or request.usual_quorum),
    )
    conflicts = [
        f"{option} {shlex.quote(shown.get(existing, str(existing)))}"
        for option, requested, existing in options
        if requested not in (None, existing)
    ]
    if "local" in request.given and spec.shared:
        conflicts.append("shared files instead of --local")
    return conflicts


def _has_other_workers(request: JobRequest, spec: JobSpec) -> bool:
    return request.workers not in (0, len(spec.workers) or request.all_workers)


def require_same_options(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError if the request tries to change how an existing job counts or stores words."""
    conflicts = _conflicts(request, spec)
    if not conflicts and request.column and not spec.reading.is_csv:
        conflicts = [f"--tokenizer {spec.tokenizer} and no --column"]
    if conflicts:
        raise JobError(
            f"Job {spec.name!r} uses {' and '.join(conflicts)}, which cannot be changed. To "
            "recount from scratch with other options, use --replace with --name and --input."
        )


def warn_of_ignored(request: JobRequest, spec: JobSpec, warn: Callable[[str], None]) -> None:
    """Warn about the options that an existing job does not follow, but that only affect speed."""
    size = request.split_size if "split_size" in request.given else "auto"
    for option, differs in (
        ("--split-size", size not in ("auto", spec.split_bytes)),
        ("--no-speculation", spec.speculate and not request.speculate),
        ("--workers", _has_other_workers(request, spec)),
    ):
        if differs:
            warn(
                f"warning: {option} is ignored, because job {spec.name} keeps the settings that "
                "it started with."
            )


def require_same(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError if an existing job's settings conflict with the request."""
    if not request.input:
        require_same_options(request, spec)
        return
    differences = []
    if not input_patterns.is_same(spec.input, request.input):
        differences.append(f"input {input_patterns.format_globs(spec.input)!r}")
    # With --input, the request describes a whole job, so the defaults for reading apply too.
    reading, given = request.reading, request.given | {"tokenizer", "encoding_errors"}
    whole = dataclasses.replace(
        request, given=given, encoding=reading.encoding, column=reading.column
    )
    differences += _conflicts(whole, spec)
    if _has_other_workers(request, spec):
        differences.append(f"--workers {len(spec.workers) or 'all'}")
    # A reduce request may be checked before the name of its map job is known.
    if request.tasks and not (
        spec.tasks
        and spec.tasks == replace(request.tasks, maps=request.tasks.maps or spec.tasks.maps)
    ):
        differences.append("the app, its files or its map-reduce options")
    if differences:
        name = spec.name
        remedy = f"run `fab delete-job --job {name}` first" if request.tasks else "add --replace"
        raise JobError(
            f"Job {name!r} already exists with different settings ({', '.join(differences)}). "
            f"Choose another --name, or {remedy}."
        )


def specify(inventory: Inventory, request: JobRequest, shares: dict[str, list[Row]]) -> JobSpec:
    """Build a job specification from a request and the files assigned to each host."""
    sizes = [size_of(row) for share in shares.values() for row in share]
    total, reading = sum(sizes), request.reading
    workers = _workers(inventory, request.workers)
    split = request.split_size
    if not isinstance(split, int):
        even = math.ceil(total / (len(workers) * SPLITS_PER_WORKER))
        split = max(SMALLEST_SPLIT, min(LARGEST_SPLIT, even))
    encodings = {row[COMPRESSION] for share in shares.values() for row in share} - {"none", "gzip"}
    commit = request.commit or commit_variants.DELTA
    has_deltas = commit == commit_variants.DELTA
    mean = total // max(1, len(sizes))
    files_in_split = max((files_per_split(rows, reading) for rows in shares.values()), default=1)
    # Estimate the mean split size. A split with several files is at most SMALLEST_SPLIT bytes.
    mean = max(1, min(split, max(mean, min(SMALLEST_SPLIT, files_in_split * mean))))
    max_splits = STREAM_SPLITS if request.stream else BATCH_SPLITS
    publish = option_values.DEFAULT_PUBLISHED_WORDS if request.publish is None else request.publish
    # UTF-16 files can arrive in a watched directory later. Older hosts only reject them if strict.
    is_exposed = bool(request.stream and request.stream.watch) and reading.errors != "strict"
    return JobSpec(
        name=request.name or job_names.automatic("stream" if request.stream else "job"),
        input=request.input,
        tokenizer=request.tokenizer,
        errors=request.encoding_errors,
        split_bytes=split,
        # Do not batch tasks, which can be slow, or splits without deltas, which are committed one
        # at a time.
        batch=max(1, min(max_splits, BATCH_BYTES // mean, BATCH_FILES // files_in_split))
        if has_deltas and not request.tasks
        else 1,
        origins=tuple(sorted(shares)),
        shared=request.shared,
        created=time.time(),
        # Without atomic commits, a speculative copy would count the split twice.
        speculate=request.speculate and commit not in commit_variants.NOT_ATOMIC,
        write_quorum=request.write_quorum,
        # Without deltas every word is in the sorted set.
        publish=publish if has_deltas else 0,
        encodings=tuple(sorted(encodings)),
        workers=tuple(workers) if request.workers else (),
        commit=commit,
        stream=request.stream and _with_start_time(request.stream, len(sizes)),
        tasks=request.tasks,
        rules=1 if request.tasks else request.rules,
        manual_repair=request.repair == "manual",
        compressed=_is_worth_compressing(inventory, total)
        and has_deltas
        and not (request.tasks or request.stream),
        encoding=reading.encoding,
        column=reading.column,
        utf16=request.utf16 or is_exposed,
    )


def _is_worth_compressing(inventory: Inventory, input_bytes: int) -> bool:
    """Return True if a job needs to save memory or bandwidth, at the cost of 10% of its speed."""
    if input_bytes < COMPRESSED_BYTES:
        return False
    if inventory.cluster.connection == "ssh" or isinstance(inventory.redis.max_memory, int):
        return True
    limit = min(LOCAL_BYTES, LOCAL_MEMORY_SHARE * free_memory())
    return input_bytes * len(inventory.redis_hosts) >= limit


def _with_start_time(stream: Stream, inputs: int) -> Stream:
    """Set a stream's start time, leaving enough time for all hosts to receive the job."""
    begins = time.time() + START_DELAY + inputs * START_DELAY_PER_INPUT
    return replace(stream, schedule=replace(stream.schedule, begins=begins))


def _workers(inventory: Inventory, number: int) -> list[str]:
    """Pick ``number`` workers round-robin across the hosts, and return their names.

    If ``number`` is 0, the job uses all workers.
    """
    names = [
        f"{host.name}/worker-{index}"
        for index in range(inventory.workers.per_host)
        for host in inventory.hosts
    ]
    return names[:number] if number else names
