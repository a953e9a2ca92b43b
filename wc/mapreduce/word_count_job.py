"""The map and reduce tasks of `fab start-job --engine`, which count words with the kernel.

A map task counts its splits and divides the delta into one hash range per reduce task. A reduce
task adds up its range of every delta and writes the totals, so it only ever holds its own words.

This is a separate kind of job rather than an app, because an app's pairs pass through Python one at
a time. Its intermediate files contain deltas, which are already in hash order and have checksums.
"""

from __future__ import annotations

import math
import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from importlib import import_module
from itertools import chain
from pathlib import Path

import msgspec

from faultline_common.wording import plural
from wc.counts import delta, kernel
from wc.counts.tally import Tally, new_tally
from wc.errors import CannotRunJob
from wc.inputs import split_counts, storage
from wc.inputs.decompress import DECOMPRESSORS
from wc.jobs.input_findings import RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import FileSplit, Split
from wc.mapreduce import sorted_runs
from wc.mapreduce.base_job import WARNING_PREFIX, Counters, Job
from wc.mapreduce.formats.output_directory import PART

#: The counter name prefix for a map task's RecordNotes. The rest of the name is their JSON.
NOTES_PREFIX = "notes: "
#: The counter name prefix for a reduce task's most frequent words.
WORD_PREFIX = "word: "
#: By default, the input is divided into this many map tasks.
DEFAULT_MAPS = 16
#: The limits on the default size of a map task. The upper one bounds the memory that it needs.
MIN_TASK_BYTES = 4 << 20
MAX_TASK_BYTES = 128 << 20
#: The maximum number of map tasks.
MAX_MAPS = 100_000
#: The assumed compression ratio.
EXPANSION = 4
#: How much text can be counted in the time that it takes to open a remote file.
REMOTE_FILE_BYTES = 1 << 20
#: However small a local file is, it takes about as long to count as this much text.
MIN_FILE_BYTES = 8 << 10
#: The maximum number of small files in a split.
FILES_PER_SPLIT = 256
#: How many bytes of deltas a reduce task adds up at once.
BATCH_BYTES = 16 << 20
#: The C extension's path, relative to the directory that contains `wc`.
EXTENSION = "wc/counts/_kernel.abi3.so"


class Batch(tuple[Split, ...]):
    """The splits of one map task."""

    def describe(self) -> str:
        first = self[0].describe()
        if len(self) == 1:
            return first
        return f"{first} and {plural(len(self) - 1, 'other split')}"


@dataclass(frozen=True)
class WordCountJob(Job):
    """A word count. Each reduce task also reports its ``top`` most frequent words."""

    splits: Mapping[str, Batch]
    reduces: int
    folder: Path
    reading: Reading
    top: int = 0
    url: str = ""

    packages = ("xxhash",)
    crash_advice = (
        "It probably ran out of memory. Lower --split-size for map tasks, or raise --reduces for "
        "reduce tasks."
    )

    def all_splits(self) -> Iterator[Split]:
        return chain.from_iterable(self.splits.values())

    def shipped_files(self) -> dict[str, Path]:
        extension = Path(kernel.__file__).parents[2] / EXTENSION
        return {EXTENSION: extension} if extension.exists() else {}

    def map(self, name: str, *, again: bool = False) -> Counters:
        """Run a map task and return its counters. May raise BadInput or OSError."""
        splits = self.splits[name]
        with self._attempt(name, self.folder / name, again=again) as (file, _):
            packed, notes = _count(splits, self.reading)
            sorted_runs.write_parts(file, kernel.divide(packed, self.reduces))

        counters = Counter(bytes=sum(split.length for split in splits), shuffled=len(packed))
        # A task can only report counters, so we encode the notes in a counter's name.
        notes_json = msgspec.json.encode(notes).decode()
        counters[f"{NOTES_PREFIX}{notes_json}"] = 1
        return counters + _kernel_warning()

    def _reduce(self, number: int) -> Counters:
        """Write the totals of a reduce task's words, and return its top words as counters."""
        name = PART.format(number)
        # A tally is faster if it knows how many parts the map output was divided into.
        tally = new_tally(self.reduces)
        with self._attempt(name, self.output / name) as (file, _):
            self._add_map_outputs(number, tally)
            file.writelines(tally.tsv(0))  # A limit of 0 means all the words.

        counters: Counters = Counter()
        if self.top:
            for word, count in tally.top(self.top):
                counters[f"{WORD_PREFIX}{word}"] = count
        counters["distinct"] = len(tally)
        counters["tokens"] = tally.total
        return counters + _kernel_warning()

    def _add_map_outputs(self, number: int, tally: Tally) -> None:
        """Add a reduce task's share of every map task's delta to ``tally``, in large batches."""
        batch = []
        batch_bytes = 0
        for map_task in self.splits:
            packed = _read_delta(self.folder / map_task, number)
            batch.append(packed)
            batch_bytes += len(packed)
            if batch_bytes >= BATCH_BYTES:
                tally.add(*batch)
                batch = []
                batch_bytes = 0
        tally.add(*batch)

    def _is_intact(self, path: Path) -> bool:  # noqa: ARG002
        return False  # Every attempt produces the same bytes, so a file that differs is corrupt.


def _read_delta(path: Path, number: int) -> bytes:
    """Return one reduce task's share of a map task's delta. May raise DamagedRun."""
    try:
        packed = sorted_runs.read_part(path, number)
        delta.verified(packed)
    except sorted_runs.READ_ERRORS as error:
        raise sorted_runs.DamagedRun(path) from error
    return packed


def _count(splits: Batch, reading: Reading) -> tuple[bytes, RecordNotes]:
    """Count several splits into one delta, and return it with the notes about their records."""
    # Counting them as one stream is faster, but tweets-csv needs each file's header.
    if len(splits) > 1 and not reading.is_csv:
        # If the input is bad, count it again below. Only then can the error say where it is.
        with suppress(*split_counts.FINAL):
            return _count_as_one_stream(splits, reading)
    return _count_separately(splits, reading)


def _count_as_one_stream(splits: Batch, reading: Reading) -> tuple[bytes, RecordNotes]:
    """Count the concatenated text of the splits, and return the delta and the notes."""
    notes = RecordNotes()

    def text() -> Iterator[bytes]:
        for split in splits:
            with closing(split_counts.open_pieces(split, reading)) as pieces:
                yield from pieces
                notes.add(split_counts.notes_of(pieces))
            yield b"\n"  # Keep this split's last word apart from the next split's first.

    packed = kernel.count(text(), reading.tokenizer, reading.errors)
    return packed, notes


def _count_separately(splits: Batch, reading: Reading) -> tuple[bytes, RecordNotes]:
    """Count each split, and return the sum of their deltas and of their notes."""
    notes = RecordNotes()
    if len(splits) == 1:  # There is nothing to add up, so avoid building a tally.
        packed, split_notes = split_counts.count(splits[0], reading)
        notes.add(split_notes)
        return packed, notes

    tally = new_tally()
    for split in splits:
        packed, split_notes = split_counts.count(split, reading)
        notes.add(split_notes)
        tally.add(packed)
    return tally.pack(), notes


def _kernel_warning() -> Counters:
    """Return a warning, as a counter, if this worker has to count without the C extension."""
    if kernel.KERNEL == "c":
        return Counter()

    message = (
        f"The workers on {socket.gethostname()} use the Python counter, because "
        f"{_reason_for_python_kernel()}. The counts are the same, but they take about ten times "
        "as long."
    )
    return Counter({f"{WARNING_PREFIX}{message}": 1})


def _reason_for_python_kernel() -> str:
    """Explain why this process does not use the C extension."""
    try:
        import_module("wc.counts._kernel")
    except ModuleNotFoundError:
        return "the C extension is not available"
    except ImportError as error:
        # Leave out the path at the start of the message, which differs between workers.
        _, _, detail = str(error).rpartition(".so: ")
        return f"they cannot load the C extension ({detail})"
    return "FAULTLINE_KERNEL is set to python"


def map_tasks(
    files: Sequence[InputFile], reading: Reading, task_bytes: int = 0
) -> dict[str, Batch]:
    """Divide the input into map tasks of up to ``task_bytes`` each, and return them by name.

    By default, the size of the tasks is chosen from the size of the input. Raises CannotRunJob if
    there would be too many tasks.
    """
    total_cost = _total_cost(files)
    if not task_bytes:
        task_bytes = _default_task_bytes(total_cost)

    files_per_split = 1 if reading.is_csv else FILES_PER_SPLIT
    manifest = Manifest(task_bytes, group_small_files(files, files_per_split, task_bytes))
    splits = (split for _, split in manifest.splits(1, manifest.total))

    tasks: dict[str, Batch] = {}
    for number, batch in enumerate(_batches(splits, task_bytes)):
        if number >= MAX_MAPS:
            # Tasks may be only half full, so double the size that would just be enough.
            suggested_bytes = 2 * total_cost // MAX_MAPS + 1
            raise CannotRunJob(
                f"The input would be divided into more than {MAX_MAPS:,} map tasks. Set "
                f"--split-size to {suggested_bytes} or more."
            )
        tasks[str(number)] = batch
    return tasks


def _total_cost(files: Sequence[InputFile]) -> int:
    """Estimate the work of counting all the files, in bytes of local text."""
    return sum(max(_cost(file, file.size), MIN_FILE_BYTES) for file in files)


def _default_task_bytes(total_cost: int) -> int:
    """Choose a task size that gives DEFAULT_MAPS tasks, within the limits on a task's size."""
    even_share = total_cost // DEFAULT_MAPS + 1
    return min(max(even_share, MIN_TASK_BYTES), MAX_TASK_BYTES)


def _batches(splits: Iterable[Split], task_bytes: int) -> Iterator[Batch]:
    """Group consecutive splits into batches, each with a cost of up to ``task_bytes``.

    A split's cost is the work of counting it, measured in bytes of local text.
    """
    # Even a tiny file has a minimum cost. Keep that cost low enough for many files to fit in one
    # batch, however small --split-size is.
    min_file_cost = min(MIN_FILE_BYTES, task_bytes // FILES_PER_SPLIT)

    batch: list[Split] = []
    batch_cost = 0
    for split in splits:
        if isinstance(split, FileSplit):
            cost = max(_cost(split, split.length), min_file_cost)
        else:  # The split consists of several small files.
            cost = max(split.length, min_file_cost * len(split.files))

        if batch and batch_cost + cost > task_bytes:
            yield Batch(batch)
            batch = []
            batch_cost = 0
        batch.append(split)
        batch_cost += cost

    if batch:
        yield Batch(batch)


def reduce_tasks(files: Sequence[InputFile]) -> int:
    """Choose the number of reduce tasks: 8 for 1 GB of text, and twice as many for 4 GB.

    The vocabulary of natural text grows roughly with the square root of its size (Heaps' law). The
    number depends only on the input, so that every engine and cluster writes the same parts.
    """
    gigabytes = sum(text_bytes(file, file.size) for file in files) / 1e9
    return max(1, math.ceil(8 * math.sqrt(gigabytes)))


def text_bytes(file: InputFile | FileSplit, size: int) -> int:
    """Estimate how much text there is in ``size`` bytes of a file, which may be compressed."""
    return size * EXPANSION if file.compression in DECOMPRESSORS else size


def _cost(file: InputFile | FileSplit, size: int) -> int:
    """Estimate the work of counting ``size`` bytes of a file, in bytes of local text."""
    opening_cost = REMOTE_FILE_BYTES if storage.is_url(file.path) else 0
    return text_bytes(file, size) + opening_cost
