"""Turn the options of a job into its specification, as hosts store it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from faultline.jobs import option_values
from faultline.jobs.planning import commit_variants, input_patterns
from faultline.jobs.planning.deal_files import COMPRESSION, Row, files_per_split, size_of
from faultline.jobs.state import job_names
from faultline.jobs.state.job_names import JobError
from provision.inventory.model import Inventory
from wc.jobs.spec import NAME, JobSpec
from wc.jobs.stream import Stream
from wc.jobs.tasks import Tasks

#: Number of the rules by which new jobs find words (wc/text/tokenizers.py).
WORD_RULES = 3

MIB = 1 << 20
#: Limits of an "auto" split, bytes; between them, every worker gets about SPLITS_PER_WORKER splits.
SMALLEST_SPLIT, LARGEST_SPLIT = MIB // 4, 16 * MIB
SPLITS_PER_WORKER = 4
#: A worker claims several small splits at a time: about this many bytes, at most this many splits,
#: and this many files.
BATCH_BYTES, BATCH_SPLITS, BATCH_FILES = MIB, 256, 4096
#: A worker claims fewer splits of a stream at a time: they are committed together, and the latency
#: of each file matters.
STREAM_SPLITS = 8
#: Bytes of input from which deltas are compressed.
COMPRESSED_BYTES = 64 * MIB
#: Seconds until the first input of a stream is due: a fixed part, and a part for each input.
BEGIN_SECONDS, BEGIN_SECONDS_EACH = 2.0, 20e-6


@dataclass(frozen=True)
class JobRequest:
    """The options of a job.

    ``input``: globs in the form of input_patterns.py, or "". ``name``: may be "". ``is_new``: no
    job has this name. ``split_size``: "auto" or bytes. ``publish``: a number of words, 0 for all,
    None for the default. ``write_quorum``: 0 for the inventory's. ``workers``: a number, 0 for all.
    ``commit``: a variant (commit_variants.py), None for the default. ``stream``: the options of a
    stream (jobs/stream/options.py). ``records``: the number of tweets in an input, 0 for whole
    files. ``tasks``: the map or reduce tasks of a map-reduce job, whose inputs are ``rows``.
    ``repair``: "auto" or "manual", None for the default.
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


def require_good_name(name: str) -> None:
    """Raise JobError unless a new job may have this name, or gets one because it is empty."""
    if name and not NAME.fullmatch(name):
        raise JobError(
            f"Invalid job name {name!r}. Use 1 to 64 letters, digits, '.', '_' or '-', starting "
            "with a letter or digit."
        )


def require_same(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError unless this existing job is the requested one."""
    if not request.input:
        return
    differences = [
        f"{key} {input_patterns.format_globs(existing)!r}"
        for key, requested, existing in (
            ("input", request.input, spec.input),
            ("tokenizer", request.tokenizer, spec.tokenizer),
            ("errors", request.encoding_errors, spec.errors),
        )
        if existing != requested
        and not (key == "input" and input_patterns.is_same(existing, requested))
    ]
    if request.workers not in (0, len(spec.workers)):
        differences.append(f"--workers {len(spec.workers) or 'all'}")
    if request.publish not in (None, spec.publish):
        words = {0: "all", option_values.FIRST_WORDS: "auto"}
        differences.append(f"publish {words.get(spec.publish, spec.publish)}")
    if request.commit not in (None, spec.commit):
        differences.append(f"--commit {spec.commit}")
    if request.repair not in (None, repair := "manual" if spec.manual_repair else "auto"):
        differences.append(f"--repair {repair}")
    # A request for reduce tasks may come before the job of its map tasks has a name.
    if request.tasks and not (
        spec.tasks
        and spec.tasks == replace(request.tasks, maps=request.tasks.maps or spec.tasks.maps)
    ):
        differences.append("the app or its map-reduce options")
    if differences:
        name = spec.name
        remedy = f"run `fab delete-job --job {name}` first" if request.tasks else "add --replace"
        raise JobError(
            f"Job {name!r} already exists with different settings ({', '.join(differences)}). "
            f"Choose another --name, or {remedy}."
        )


def specify(inventory: Inventory, request: JobRequest, shares: dict[str, list[Row]]) -> JobSpec:
    """Return the specification of a job with these files for each origin."""
    sizes = [size_of(row) for share in shares.values() for row in share]
    total = sum(sizes)
    workers = _workers(inventory, request.workers)
    split = request.split_size
    if not isinstance(split, int):
        split = max(SMALLEST_SPLIT, min(LARGEST_SPLIT, total // (len(workers) * SPLITS_PER_WORKER)))
    encodings = {row[COMPRESSION] for share in shares.values() for row in share} - {"none", "gzip"}
    commit = request.commit or commit_variants.DELTA
    has_deltas = commit == commit_variants.DELTA
    mean = total // max(1, len(sizes))
    files_in_split = max((files_per_split(rows) for rows in shares.values()), default=1)
    # The mean size of a split; a shared split is at most SMALLEST_SPLIT bytes.
    mean = max(1, min(split, max(mean, min(SMALLEST_SPLIT, files_in_split * mean))))
    max_splits = STREAM_SPLITS if request.stream else BATCH_SPLITS
    publish = option_values.FIRST_WORDS if request.publish is None else request.publish
    return JobSpec(
        name=request.name or job_names.automatic("stream" if request.stream else "job"),
        input=request.input,
        tokenizer=request.tokenizer,
        errors=request.encoding_errors,
        split_bytes=split,
        # Without deltas, splits are committed one after the other; and a task may take long.
        batch=max(1, min(max_splits, BATCH_BYTES // mean, BATCH_FILES // files_in_split))
        if has_deltas and not request.tasks
        else 1,
        origins=tuple(sorted(shares)),
        shared=request.shared,
        created=time.time(),
        # Without atomic commits a speculative copy would count as well.
        speculate=request.speculate and commit not in commit_variants.NOT_ATOMIC,
        write_quorum=request.write_quorum,
        # Without deltas every word is in the sorted set.
        publish=publish if has_deltas else 0,
        encodings=tuple(sorted(encodings)),
        workers=tuple(workers) if request.workers else (),
        commit=commit,
        stream=request.stream and _with_start_time(request.stream, len(sizes)),
        tasks=request.tasks,
        rules=1 if request.tasks else WORD_RULES,
        manual_repair=request.repair == "manual",
        compressed=total >= COMPRESSED_BYTES
        and has_deltas
        and not (request.tasks or request.stream),
    )


def _with_start_time(stream: Stream, inputs: int) -> Stream:
    """Return the stream with a start time by which all hosts have received it."""
    begins = time.time() + BEGIN_SECONDS + inputs * BEGIN_SECONDS_EACH
    return replace(stream, schedule=replace(stream.schedule, begins=begins))


def _workers(inventory: Inventory, number: int) -> list[str]:
    """Return the names of `number` workers, taken from all hosts in turn; of all workers for 0."""
    names = [
        f"{host.name}/worker-{index}"
        for index in range(inventory.workers.per_host)
        for host in inventory.hosts
    ]
    return names[:number] if number else names
